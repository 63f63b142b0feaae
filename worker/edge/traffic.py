"""Conversion of HAProxy's counters into the increments that a node reports to the leader."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from typing import NamedTuple

from swarmpy.model.reports.stats_report import RouteCounts, Traffic
from swarmpy.worker.edge.plan import Server
from swarmpy.worker.edge.runtime_api import ServerStats


class RouteTraffic(NamedTuple):
    """HAProxy's counters for one task that serves a route. `route` is the route's host and path."""

    route: str
    service_id: str
    task_id: str
    stats: ServerStats


def traffic_between(before: Mapping[Server, ServerStats], now: Mapping[Server, ServerStats]) -> tuple[Traffic, ...]:
    """Return the traffic between two readings, with a row for each task and for each service."""
    rows: defaultdict[tuple[str, str], list[tuple[int, ...]]] = defaultdict(list)
    for server, stats in _changed(before, now):
        increments = _increments(_totals(before.get(server, ServerStats())), _totals(stats))
        if stats.active or any(increments):
            for task_id in ("", server.task_id):
                rows[server.service_id, task_id].append((stats.active, *increments))
    return tuple(Traffic(*key, *map(sum, zip(*counts, strict=True))) for key, counts in rows.items())


def route_counts_between(
    before: Mapping[Server, ServerStats], now: Mapping[Server, ServerStats], addresses: Mapping[str, str]
) -> tuple[RouteCounts, ...]:
    """Return each route's response counts, failures and mean latency between two readings of HAProxy's counters.

    `addresses` maps the ID of each current route to its host and path.
    """
    responses: defaultdict[tuple[str, str], list[tuple[int, ...]]] = defaultdict(list)
    total_latency_s: defaultdict[tuple[str, str], float] = defaultdict(float)
    for server, stats in _changed(before, now):
        earlier = before.get(server, ServerStats())
        increments = _increments((*earlier.responses, earlier.failures), (*stats.responses, stats.failures))
        if any(increments) and server.route_id in addresses:
            key = (server.service_id, addresses[server.route_id])
            responses[key].append(increments)
            total_latency_s[key] += stats.latency_s * sum(increments[:-1])
    rows = []
    for key, counts in responses.items():
        informational, success, redirect, client_error, server_error, failures = map(sum, zip(*counts, strict=True))
        by_class = (informational, success, redirect, client_error, server_error)
        rows.append(RouteCounts(*key, by_class, total_latency_s[key] / max(sum(by_class), 1), failures))
    return tuple(rows)


def _changed(
    before: Mapping[Server, ServerStats], now: Mapping[Server, ServerStats]
) -> list[tuple[Server, ServerStats]]:
    """Return the servers that have had requests since `before`, or have active requests. Most servers are idle."""
    return [(server, stats) for server, stats in now.items() if stats.active or stats != before.get(server)]


def _increments(earlier: tuple[int, ...], totals: tuple[int, ...]) -> tuple[int, ...]:
    increments = tuple(new - old for new, old in zip(totals, earlier, strict=True))
    return totals if min(increments) < 0 else increments  # counters go back when HAProxy is restarted


def _totals(stats: ServerStats) -> tuple[int, int, int]:
    """Return connections, requests and errors."""
    return stats.connections, sum(stats.responses), stats.responses[-1] + stats.failures
