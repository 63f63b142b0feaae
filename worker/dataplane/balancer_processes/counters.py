"""The counters of several balancers as those of one. Pure."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Hashable, Iterable, Mapping
from operator import attrgetter
from typing import Final

from swarmpy.worker.dataplane.proxy.api import CounterRow

_NAMES: Final = ("service_id", "port", "transport", "task_id")
_COUNTS: Final = tuple(field.name for field in dataclasses.fields(CounterRow) if field.name not in _NAMES)
_key: Final = attrgetter(*_NAMES)


class Totals:
    """No sum goes back: a row that one balancer has dropped, or has ended with, counts as long as another has it."""

    def __init__(self) -> None:
        self._shares: dict[Hashable, dict[Hashable, CounterRow]] = {}

    def of(self, rows: Mapping[Hashable, Iterable[CounterRow]]) -> list[CounterRow]:
        """Return the sums of the rows that the balancers have now."""
        shares: dict[Hashable, dict[Hashable, CounterRow]] = {}
        for balancer, its_rows in rows.items():
            for row in its_rows:
                shares.setdefault(_key(row), {})[balancer] = row
        for key, present in shares.items():
            for balancer, row in self._shares.get(key, {}).items():
                if balancer not in present:
                    present[balancer] = dataclasses.replace(row, active=0)
        self._shares = shares
        return [_sum(present.values()) for present in shares.values()]


def _sum(rows: Collection[CounterRow]) -> CounterRow:
    first, *others = rows
    if not others:
        return first
    return dataclasses.replace(first, **{name: sum(getattr(row, name) for row in rows) for name in _COUNTS})
