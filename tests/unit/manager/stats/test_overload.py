"""The verdict on whether a service is failing its requests."""

from __future__ import annotations

import pytest

from swarmpy.manager.stats.overload import is_failing
from swarmpy.model.reports.stats import StatsPoint, Usage


def http(requests_per_s, errors_per_s=0.0, connections=2.0):
    return Usage(connections=connections, connections_per_s=1, requests_per_s=requests_per_s, errors_per_s=errors_per_s)


def tcp(connections_per_s, errors_per_s=0.0, connections=2.0):
    return Usage(connections=connections, connections_per_s=connections_per_s, errors_per_s=errors_per_s)


def history(phases):
    """Return a point every 5 s, for phases of a duration in seconds and a usage."""
    usages = [usage for duration_s, usage in phases for _ in range(duration_s // 5)]
    return [StatsPoint(at=5.0 * index, usage=usage) for index, usage in enumerate(usages)]


FAILING = {
    "errors": [(300, http(100)), (30, http(100, 10))],
    "errors that began long ago": [(300, http(100)), (500, http(100, 40))],
    "errors without any response": [(300, http(100)), (10, http(0, 1))],
    "more errors than normal": [(300, http(100, 3)), (30, http(100, 20))],
    "errors since before this leader": [(15, http(100, 40))],
    "refused connections": [(300, tcp(50)), (30, tcp(50, 10))],
    "a queue": [(300, http(100)), (30, http(60, connections=200))],
    "a queue of clients that give up": [(300, http(20)), (30, http(0, connections=40))],
    "a queue in a young service": [(10, http(100)), (30, http(60, connections=200))],
    "a queue of connections": [(300, tcp(50)), (30, tcp(50, connections=200))],
}
HEALTHY = {
    "no history": [],
    "no counters": [(300, Usage())],
    "idle": [(300, http(0, connections=0))],
    "stray errors": [(300, http(0)), (10, http(0.2, 0.2))],
    "one burst": [(300, http(100)), (5, http(100, 50))],
    "errors that have stopped": [(300, http(100)), (10, http(50, 50, connections=200)), (5, http(100))],
    "a steady small share of errors": [(300, http(100, 8)), (30, http(40, 4))],
    "the same under a new leader": [(15, http(100, 8))],
    "long-lived connections": [(300, http(1, connections=500)), (30, http(0, connections=600))],
    "long-lived connections under a new leader": [(15, http(1, connections=500))],
    "slower, but keeping up": [(300, http(1000)), (30, http(1000, connections=100))],
    "most nodes no longer report": [(300, http(100, connections=50)), (30, http(10, connections=5))],
}


@pytest.mark.parametrize("name", FAILING)
def test_service_is_failing(name):
    assert is_failing(history(FAILING[name]))


@pytest.mark.parametrize("name", HEALTHY)
def test_service_is_not_failing(name):
    assert not is_failing(history(HEALTHY[name]))
