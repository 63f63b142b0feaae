"""Tests of when the tasks' pending connects are swept."""

from __future__ import annotations

import asyncio

from swarmpy.errors import precondition
from swarmpy.worker.network.pending_connects import SWEEP_DELAYS_S, ConnectionSweeper
from swarmpy.worker.network.view import TaskAddress
from tests.support.clock import FakeClock, settle

FIRST, SECOND = TaskAddress("t1", "10.0.1.11"), TaskAddress("t2", "10.0.1.12")


async def test_each_newly_avoided_task_starts_a_bounded_series_of_sweeps_despite_errors() -> None:
    clock, avoided, sweeps = FakeClock(), set(), []

    async def redirect(addresses) -> int:
        sweeps.append(addresses)
        raise precondition("the kernel cannot abort sockets")

    async def sweeps_after_change() -> list[frozenset[TaskAddress]]:
        sweeps.clear()
        sweeper.wake()
        for _ in range(2 * len(SWEEP_DELAYS_S)):
            await settle()
            await clock.advance(1.0)
        return sweeps

    sweeper = ConnectionSweeper(lambda: frozenset(avoided), redirect, clock, "pending connects")
    async with asyncio.TaskGroup() as group:
        running = group.create_task(sweeper.run())
        assert await sweeps_after_change() == []
        avoided.add(FIRST)
        assert await sweeps_after_change() == [{FIRST}] * len(SWEEP_DELAYS_S)
        assert await sweeps_after_change() == []
        avoided.add(SECOND)
        assert await sweeps_after_change() == [{SECOND}] * len(SWEEP_DELAYS_S)
        avoided.remove(FIRST)
        assert await sweeps_after_change() == []
        running.cancel()
