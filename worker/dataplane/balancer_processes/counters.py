"""Aggregation of the counters of several load balancer processes. Pure."""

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
    """Sums counter rows across load balancers so that totals never decrease.

    If one load balancer drops a row or exits, its last values still count while any other reports that row.
    """

    def __init__(self) -> None:
        self._shares: dict[Hashable, dict[Hashable, CounterRow]] = {}

    def of(self, rows: Mapping[Hashable, Iterable[CounterRow]]) -> list[CounterRow]:
        """Return the totals, given each load balancer's current rows."""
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
