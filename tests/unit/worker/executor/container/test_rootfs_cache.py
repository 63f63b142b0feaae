"""The executor's reads of container root file systems, and their caching."""

from __future__ import annotations

import asyncio
from pathlib import Path

from tests.support.container_tasks import task
from tests.support.executor_harness import ExecutorHarness


async def test_modified_accounts_affect_only_that_container(harness: ExecutorHarness) -> None:
    harness.rootfs.passwd["/snapshots/one"] = "root:x:0:0::/stolen:/bin/sh\n"
    harness.images.keys.add("one")  # it has run
    for task_id in ("one", "two"):
        await harness.executor.prepare(task(task_id), ())
    specs = {task_id: str(record.spec) for task_id, record in harness.containerd.records.items()}
    assert "HOME=/stolen" in specs["one"]
    assert "HOME=/root" in specs["two"]


async def test_image_accounts_are_read_once_for_new_containers(harness: ExecutorHarness) -> None:
    async with asyncio.TaskGroup() as group:
        for task_id in ("one", "two"):
            group.create_task(harness.executor.prepare(task(task_id), ()))
    (first,) = harness.rootfs.read  # threads decide which of the two comes first
    await harness.executor.prepare(task("three"), ())
    await harness.executor.prepare(task("three"), ())
    assert [Path(source).name for source in harness.rootfs.read] == [Path(first).name, "three"]


async def test_a_container_is_started_on_the_root_that_it_was_prepared_with(
    harness: ExecutorHarness, tmp_path: Path
) -> None:
    one = task("one")
    ports = await harness.executor.prepare(one, ())
    await harness.executor.start(one, ports)
    assert harness.images.requested == []
    later = ExecutorHarness(tmp_path)  # another worker, which did not prepare it
    later.images.keys.add("one")
    await later.executor.start(one, ports)
    assert later.images.requested == ["one"]
    later.logs.close()
