"""The counters of several balancers as those of one. Pure."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable
from typing import Final

from swarmpy.worker.dataplane.proxy.api import CounterRow

_KEY: Final = ("service_id", "port", "transport", "task_id")
_COUNTS: Final = tuple(field.name for field in dataclasses.fields(CounterRow) if field.name not in _KEY)


def summed(own: Iterable[CounterRow], others: Iterable[CounterRow]) -> list[CounterRow]:
    """Return the data plane's own rows with the counts of others added.

    Of rows that only others have, those with open connections are kept: withdrawn backends that are busy there.
    """
    rows = {_key(row): row for row in own}
    for row in others:
        key = _key(row)
        if (before := rows.get(key)) is not None:
            sums = {name: getattr(row, name) + getattr(before, name) for name in _COUNTS}
            rows[key] = dataclasses.replace(row, **sums)
        elif row.active:
            rows[key] = row
    return list(rows.values())


def remains(own: Iterable[CounterRow], ended: Iterable[CounterRow]) -> list[CounterRow]:
    """Return what is to be added from now on for balancers that have ended, so that no count goes back."""
    nothing = (CounterRow(row.service_id, row.port, row.task_id, transport=row.transport) for row in own)
    return summed(nothing, (dataclasses.replace(row, active=0) for row in ended))


def _key(row: CounterRow) -> tuple[object, ...]:
    return tuple(getattr(row, name) for name in _KEY)
