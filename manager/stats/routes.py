"""HTTP response counts for each route, summed over the nodes. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import TypeAlias

from swarmpy.manager.store.tables import SERVICES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.reports.stats import STATUS_CLASSES, RouteStats
from swarmpy.model.reports.stats_report import RouteSample
from swarmpy.model.workload.service import Service

_Key: TypeAlias = tuple[str, str]
"""A service's id and a route's address."""


@dataclass(slots=True)
class _Rate:
    responses: list[float] = field(default_factory=lambda: [0.0] * len(STATUS_CLASSES))
    weighted_latency_s: float = 0.0


class RouteRates:
    """The current HTTP response rates of each route, summed over the nodes."""

    def __init__(self) -> None:
        self.is_known = False
        self.by_route: dict[_Key, _Rate] = {}

    def add(self, sample: RouteSample) -> None:
        self.is_known = True
        for row in sample.rows:
            rate = self.by_route.setdefault((row.service_id, row.address), _Rate())
            for index, count in enumerate(row.responses):
                rate.responses[index] += count / sample.elapsed_s
            rate.weighted_latency_s += row.latency_s * sum(row.responses) / sample.elapsed_s


class RouteTotals:
    """The responses of each existing route since this leader was elected."""

    def __init__(self) -> None:
        self._totals: dict[_Key, list[int]] = {}

    def record(self, view: StoreView, sample: RouteSample) -> None:
        existing = _existing_routes(view, {row.service_id for row in sample.rows})
        for row in sample.rows:
            if (key := (row.service_id, row.address)) in existing:
                totals = self._totals.setdefault(key, [0] * len(STATUS_CLASSES))
                for index, count in enumerate(row.responses):
                    totals[index] += count

    def prune(self, view: StoreView) -> None:
        existing = _existing_routes(view, {service_id for service_id, _ in self._totals})
        self._totals = {key: totals for key, totals in self._totals.items() if key in existing}

    def route_stats(self, rates: RouteRates, service: Service) -> Iterator[RouteStats]:
        """Yield the stats of a service's routes."""
        for route in service.spec.routes:
            key = (service.id, route.address)
            totals = self._totals.get(key, [0] * len(STATUS_CLASSES) if rates.is_known else [])
            rate = rates.by_route.get(key) or _Rate()
            requests_per_s = sum(rate.responses)
            yield RouteStats(
                address=route.address,
                responses=dict(zip(STATUS_CLASSES, totals, strict=False)),
                responses_per_s=dict(zip(STATUS_CLASSES, rate.responses, strict=True)) if rates.is_known else {},
                latency_s=rate.weighted_latency_s / requests_per_s if requests_per_s else None,
            )


def _existing_routes(view: StoreView, service_ids: set[str]) -> set[_Key]:
    services = (view.get(SERVICES, service_id) for service_id in service_ids)
    return {(service.id, route.address) for service in services if service is not None for route in service.spec.routes}
