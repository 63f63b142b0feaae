"""Aggregation of the counters and the traffic that several load balancer processes report. Pure."""

from __future__ import annotations

import dataclasses
from collections.abc import Collection, Hashable, Iterable, Mapping, Sequence
from operator import attrgetter
from typing import Final

import msgspec

from swarmpy.model.reports.stats_report import MAX_ROWS, Traffic
from swarmpy.worker.dataplane.proxy.api import TrafficCounterRow

_KEY_FIELDS: Final = ("service_id", "port", "transport", "task_id")
_COUNT_FIELDS: Final = tuple(
    field.name for field in dataclasses.fields(TrafficCounterRow) if field.name not in _KEY_FIELDS
)
_key: Final = attrgetter(*_KEY_FIELDS)


class CounterTotals:
    """Sums counter rows across load balancers so that totals never decrease.

    If a load balancer stops reporting a row, or exits, its last values stay in that row's total. The row is dropped
    once no load balancer reports it.
    """

    def __init__(self) -> None:
        self._rows_by_balancer: dict[Hashable, dict[Hashable, TrafficCounterRow]] = {}

    def aggregate(self, rows: Mapping[Hashable, Iterable[TrafficCounterRow]]) -> list[TrafficCounterRow]:
        """Return the totals, given each load balancer's current rows."""
        rows_by_balancer: dict[Hashable, dict[Hashable, TrafficCounterRow]] = {}
        for balancer, balancer_rows in rows.items():
            for row in balancer_rows:
                rows_by_balancer.setdefault(_key(row), {})[balancer] = row
        for key, present in rows_by_balancer.items():
            for balancer, row in self._rows_by_balancer.get(key, {}).items():
                if balancer not in present:
                    present[balancer] = dataclasses.replace(row, active=0)
        self._rows_by_balancer = rows_by_balancer
        return [_sum(present.values()) for present in rows_by_balancer.values()]


def _sum(rows: Collection[TrafficCounterRow]) -> TrafficCounterRow:
    first, *others = rows
    if not others:
        return first
    return dataclasses.replace(first, **{name: sum(getattr(row, name) for row in rows) for name in _COUNT_FIELDS})


def merge_traffic(rows: Iterable[Traffic]) -> list[Traffic]:
    """Return one row for each service and task, with the sums of its rows from several ports or processes."""
    merged: dict[tuple[str, str], Traffic] = {}
    for row in rows:
        old = merged.get((row.service_id, row.task_id))
        merged[row.service_id, row.task_id] = row if old is None else _add(old, row)
    return list(merged.values())


def _add(old: Traffic, new: Traffic) -> Traffic:
    return Traffic(
        service_id=new.service_id,
        task_id=new.task_id,
        active=old.active + new.active,
        connections=old.connections + new.connections,
        requests=old.requests + new.requests,
        errors=old.errors + new.errors,
    )


class TrafficBuffer:
    """Accumulates one process's traffic reports.

    Counter increments are summed. The number of open connections is taken from the latest report.
    """

    def __init__(self) -> None:
        self._increments: list[Traffic] = []
        self._open: list[Traffic] = []

    def add(self, rows: Sequence[Traffic]) -> None:
        self._open = [Traffic(service_id=r.service_id, task_id=r.task_id, active=r.active) for r in rows if r.active]
        closed = (msgspec.structs.replace(row, active=0) for row in rows)
        # Limit the number of rows, because `take` is called only while a leader requests traffic reports.
        self._increments = merge_traffic((*self._increments, *closed))[:MAX_ROWS]

    def take(self) -> list[Traffic]:
        """Return the traffic counted since the previous call, followed by the numbers of open connections.

        A task may appear in both parts, and then has two rows.
        """
        increments, self._increments = self._increments, []
        return increments + self._open
