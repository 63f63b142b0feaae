"""A backup interrupts a prune, but not forever."""

import asyncio

from swarmpy.backup.restic.lock import MAX_INTERRUPTIONS, RepositoryLock
from tests.support.clock import settle


async def test_a_prune_gives_way_to_backups_until_it_has_done_so_too_often():
    lock, may_end, events = RepositoryLock(), asyncio.Event(), []

    async def prune():
        events.append("prune")
        await may_end.wait()

    async def back_up():
        async with lock.hold():
            events.append("backup")

    async with asyncio.TaskGroup() as group:
        group.create_task(lock.run_when_idle(prune))
        for _ in range(MAX_INTERRUPTIONS + 1):
            await settle()
            group.create_task(back_up())
        await settle()
        assert events == [*["prune", "backup"] * MAX_INTERRUPTIONS, "prune"]
        may_end.set()
    assert events[-2:] == ["prune", "backup"]
