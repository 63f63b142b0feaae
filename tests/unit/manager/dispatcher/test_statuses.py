"""Tests of the status report queue."""

from __future__ import annotations

import asyncio

import pytest

from swarmpy.manager.dispatcher import statuses
from swarmpy.manager.dispatcher.statuses import TaskStatusBatch, TaskStatusReport, TaskStatusWriter
from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import TaskStatus
from tests.support.clock import FakeClock, settle
from tests.support.store import running_store


async def test_full_queue_applies_backpressure_to_workers(monkeypatch: pytest.MonkeyPatch) -> None:
    committed: list[str] = []

    def batch(node_id: str) -> TaskStatusBatch:
        failed = TaskStatus(state=TaskState.FAILED, error="x" * 1000)
        return TaskStatusBatch(node_id, (TaskStatusReport("task", failed),), lambda: committed.append(node_id))

    monkeypatch.setattr(statuses, "MAX_QUEUED_BYTES", 2 * batch("a").size_bytes)
    async with running_store() as store, asyncio.TaskGroup() as group:
        writer = TaskStatusWriter(store, FakeClock())
        await writer.put(batch("a"))
        await writer.put(batch("b"))
        third = group.create_task(writer.put(batch("c")))
        await settle()
        assert not third.done()
        running = group.create_task(writer.run())
        await settle()
        assert committed == ["a", "b", "c"]
        running.cancel()
