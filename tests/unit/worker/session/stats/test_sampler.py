"""From readings to reports: counter resets, new tasks, the traffic interval and the sampling period."""

from __future__ import annotations

import asyncio
import errno
import threading
from types import SimpleNamespace

import msgspec

from swarmpy.model.reports.stats_report import MAX_ROWS, ResourceSample, StatsReport, Traffic
from swarmpy.worker.session.stats.counters import UNKNOWN, ResourceCounters
from swarmpy.worker.session.stats.machine import HostUsageSample
from swarmpy.worker.session.stats.sampler import (
    NodeUsageReader,
    NodeUsageSample,
    StatsSampler,
    build_report,
    limit_traffic,
)
from tests.support.clock import FakeClock, settle


def reading(at_s, cost_s=0.0, **tasks):
    return NodeUsageSample(at_s, HostUsageSample(UNKNOWN, None, None), None, tasks, cost_s)


def test_rates_across_resets_and_task_changes():
    before = reading(
        100, steady=ResourceCounters(10), reset=ResourceCounters(10), unread=UNKNOWN, ended=ResourceCounters(1)
    )
    now = reading(
        105,
        steady=ResourceCounters(15, 64),
        reset=ResourceCounters(1, 64),
        unread=ResourceCounters(9999, 64),
        new=ResourceCounters(2.5, 64),
        ended=UNKNOWN,
    )

    assert build_report(before, now, 5.0).tasks == {
        "steady": ResourceSample(cpu_cores=1.0, memory_bytes=64),
        "reset": ResourceSample(memory_bytes=64),
        "unread": ResourceSample(memory_bytes=64),
        "new": ResourceSample(cpu_cores=0.5, memory_bytes=64),
    }


def test_too_much_traffic_keeps_services_and_failing_tasks():
    failing, service = Traffic(service_id="s", task_id="bad", errors=1), Traffic(service_id="s")
    kept = limit_traffic([*[Traffic(service_id="s", task_id="good", requests=9)] * MAX_ROWS, failing, service])
    assert (len(kept), kept[:2]) == (MAX_ROWS, (service, failing))


async def test_a_hung_reading_blocks_later_ones_instead_of_more_threads():
    released, loop, entered = threading.Event(), asyncio.get_running_loop(), asyncio.Queue()

    class HungDirectories:
        def __iter__(self):
            loop.call_soon_threadsafe(entered.put_nowait, None)
            released.wait(30)
            return iter(())

    reader = NodeUsageReader(SimpleNamespace(assignments={}), lambda _: (), HungDirectories(), FakeClock())
    for number in range(3):
        attempt = asyncio.create_task(reader.read())
        await (settle() if number else entered.get())
        attempt.cancel()
        await asyncio.wait([attempt])
    released.set()

    assert (await reader.read()).machine.cpu_count
    assert entered.qsize() == 1


async def collect_reports(count, *, traffic, requested_s=5.0, cost_s=0.0, errors=()):
    clock, reports, responses, errors = FakeClock(), [], iter(traffic), list(errors)

    async def read():
        if errors:
            raise errors.pop()
        return reading(clock.monotonic(), cost_s)

    async def take_traffic():
        return next(responses)

    async def send(data):
        reports.append(msgspec.msgpack.decode(data, type=StatsReport))
        if len(reports) == count:
            sampling.cancel()

    sampling = asyncio.create_task(StatsSampler(read, take_traffic, clock).run(lambda: requested_s, send))
    await clock.run_until_complete(asyncio.wait([sampling]))
    return reports


async def test_traffic_is_reported_with_the_time_in_which_it_was_counted():
    backlog, rows = [Traffic(service_id="s", requests=9999)], (Traffic(service_id="s", requests=7),)
    first, unavailable, late = await collect_reports(3, traffic=[backlog, (), None, rows])

    assert (first.traffic, first.traffic_s) == ((), 5.0)
    assert unavailable.traffic is None
    assert (late.traffic, late.traffic_s) == (rows, 10.0)


async def test_the_period_follows_the_leader_and_the_cost_of_sampling():
    for requested_s, cost_s, period_s in ((0.0, 0.0, 5), (20.0, 0.0, 20), (5.0, 0.12, 15), (1e9, 9.0, 60)):
        (report,) = await collect_reports(1, traffic=[(), ()], requested_s=requested_s, cost_s=cost_s)
        assert report.period_s == period_s


async def test_sampling_continues_after_a_failed_reading():
    reports = await collect_reports(1, traffic=[(), (), ()], errors=[OSError(errno.EMFILE, "too many open files")])
    assert len(reports) == 1
