"""When a node searches for what fills its disk."""

import asyncio

from swarmpy.model.reports.stats_report import DiskConsumer, DiskSample
from swarmpy.worker.session.stats.disk_consumers import DiskConsumerFinder
from tests.support.clock import FakeClock, settle


async def test_a_slow_search_is_repeated_early_only_if_the_disk_keeps_filling():
    clock, searches = FakeClock(), []

    async def measure():
        searches.append(percent)
        await clock.sleep(10)
        yield DiskConsumer("web.1", percent, 1)

    finder = DiskConsumerFinder(measure, clock)
    running = asyncio.create_task(finder.run())
    for percent in (50, 85, 85, 85, 95, 95):
        sample = finder.with_consumers(DiskSample("/", percent, 100))
        await settle()
        await clock.advance(30)
    running.cancel()

    assert searches == [85, 95]
    assert sample.consumers == (DiskConsumer("web.1", 95, 1),)
    assert finder.with_consumers(DiskSample("/", 50, 100)).consumers == ()
