"""The usage history: time limit, memory limit and unknown values."""

from __future__ import annotations

import tracemalloc

import pytest

from swarmpy.manager.stats.history import UsageHistory
from swarmpy.model.reports.stats import HISTORY_S, StatsPoint, Usage


def points(history, key, after_s=-1.0):
    return history.points(key, after_s=after_s, unix_offset_s=0.0)


def test_unknown_values_stay_unknown_and_series_come_and_go():
    history = UsageHistory(1 << 20)
    history.add(0, {"a": (Usage(cpu_cores=0.0), False)})
    history.add(5, {"b": (Usage(memory_bytes=64), True), "a": (Usage(), False)})
    history.add(10, {"a": (Usage(cpu_cores=2.0), False), "b": (Usage(memory_bytes=32), False)})
    history.add(15, {"b": (Usage(), False)})

    assert [(point.at, point.usage.cpu_cores) for point in points(history, "a")] == [(0, 0.0), (5, None), (10, 2.0)]
    assert points(history, "b")[0] == StatsPoint(at=5, usage=Usage(memory_bytes=64), partial=True)
    assert [point.at for point in points(history, "b", after_s=5)] == [10, 15]


def test_points_older_than_an_hour_are_dropped():
    history = UsageHistory(1 << 20)
    for now_s in range(0, 7200, 5):
        history.add(now_s, {"a": (Usage(), False)})

    assert [point.at for point in points(history, "a")] == list(range(3600, 7200, 5))


@pytest.mark.parametrize("has_churn", [False, True])
def test_memory_is_bounded_by_averaging_samples(has_churn):
    limit_bytes = 100_000
    tracemalloc.start()
    history = UsageHistory(limit_bytes)
    for step in range(800):
        series = {f"service-{n}": (Usage(errors_per_s=step % 2 * 2.0), False) for n in range(8)}
        history.add(step * 5, series | ({f"job-{step}": (Usage(), False)} if has_churn else {}))
    size_bytes, _ = tracemalloc.get_traced_memory()
    tracemalloc.stop()

    found = points(history, "service-0")
    assert size_bytes < 2 * limit_bytes
    assert found[-1].at - found[0].at > 0.95 * HISTORY_S
    assert all(0.6 < point.usage.errors_per_s < 1.4 for point in found)
