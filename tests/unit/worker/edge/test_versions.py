"""Requests by version, from readings of HAProxy's counters."""

import pytest

from swarmpy.model.networking.endpoints import Backend
from swarmpy.model.reports.version_counts import VersionCounts
from swarmpy.worker.edge.plan import Server
from swarmpy.worker.edge.runtime_api import ServerStats
from swarmpy.worker.edge.versions import ResponseCounts, VersionCounter

SERVER = Server(0, False, "route", "web", "task", "10.0.0.1", 80)


def timed_and_slow(*readings):
    """Return the counts after each reading of (latency limit, started, answered, fast), one second apart."""
    counter, counts = VersionCounter(), []
    for now_s, (limit_s, started, answered, fast) in enumerate(readings):
        backend = Backend("task", "web", 1, "node", "10.0.0.1", analyzed_version=2, max_latency_s=limit_s)
        stats = ServerStats(requests=started, responses=(0, answered, 0, 0, 0))
        rows = counter.take({SERVER: backend}, {SERVER: stats}, ResponseCounts({SERVER.path: fast}, {}, {}), now_s)
        counts.append((sum(row.timed for row in rows), sum(row.slow for row in rows)))
    return counts[1:]


def test_requests_that_were_abandoned_before_the_analysis_are_not_slow():
    assert timed_and_slow((0.5, 1000, 900, 0), (0.5, 1010, 910, 10), (0.5, 1020, 920, 17)) == [(10, 0), (10, 3)]


def test_requests_from_before_a_limit_was_set_are_not_slow():
    readings = ((0, 0, 0, 0), (0, 50, 50, 0), (0.5, 60, 60, 5), (0.5, 70, 70, 15))
    assert timed_and_slow(*readings) == [(0, 0), (0, 0), (10, 0)]


def test_counting_starts_again_after_a_restart_of_haproxy():
    assert timed_and_slow((0.5, 90, 90, 90), (0.5, 5, 5, 5), (0.5, 15, 15, 13)) == [(0, 0), (10, 2)]


@pytest.mark.parametrize(
    ("stats", "errors"),
    [
        pytest.param(ServerStats(requests=10, responses=(10, 10, 0, 0, 0)), 0, id="early hints"),
        pytest.param(ServerStats(requests=10, responses=(10, 0, 0, 0, 0)), 0, id="upgrades"),
        pytest.param(
            ServerStats(requests=12, responses=(0, 10, 0, 0, 0), failures=4, broken_off=4), 4, id="broken off"
        ),
    ],
)
def test_a_request_with_a_timely_response_counts_once_and_is_not_slow(stats, errors):
    counter = VersionCounter()
    backends = {SERVER: Backend("task", "web", 1, "node", "10.0.0.1", analyzed_version=2, max_latency_s=5)}
    counter.take(backends, {SERVER: ServerStats()}, ResponseCounts({}, {}, {}), 0)
    rows = counter.take(backends, {SERVER: stats}, ResponseCounts({SERVER.path: 10}, {}, {}), 1)
    assert rows == (VersionCounts("web", 2, requests=10, errors=errors, timed=10),)
