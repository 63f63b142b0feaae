"""Keeping the logs of many tasks that are removed together."""

from __future__ import annotations

import asyncio
import tracemalloc
from pathlib import Path

from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import TaskStatus
from swarmpy.worker.logs.catalog import LogCatalog
from swarmpy.worker.logs.store import LogStore
from tests.support.clock import FakeClock
from tests.support.container_tasks import task


async def peak_bytes(directory: Path, count: int) -> int:
    tasks = [(task(f"task{number}"), TaskStatus(state=TaskState.COMPLETE)) for number in range(count)]
    catalog = LogCatalog(LogStore(directory, FakeClock()), lambda: {one.id: (one, status) for one, status in tasks})
    tracemalloc.start()
    try:
        await asyncio.gather(*(catalog.keep(*entry) for entry in tasks))
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


async def test_memory_grows_linearly_with_the_number_of_removed_tasks(tmp_path: Path) -> None:
    assert await peak_bytes(tmp_path / "tasks", 300) < 2 * 6 * await peak_bytes(tmp_path / "tasks", 50)
