"""Machine-readable reasons of stored tasks, and the fallback for tasks that have only a message."""

from __future__ import annotations

import asyncio

import pytest
from msgspec.structs import replace

from swarmpy.manager.dispatcher.statuses import TaskStatusBatch, TaskStatusReport, TaskStatusWriter
from swarmpy.manager.policy.pending_reasons import (
    HOST_PORT,
    MAX_REPLICAS,
    RESOURCES,
    anti_affinity,
    has_same_causes,
    is_blocked_by_predecessor,
    with_pending_reason,
)
from swarmpy.manager.scheduler.placement import format_pending_reason
from swarmpy.manager.store.tables import TASKS
from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import Task, TaskStatus
from swarmpy.reasons import Reason
from tests.support.clock import FakeClock, settle
from tests.support.store import put, running_store

TASK = Task(id="a", service_id="s", spec_version=1, slot=1, node_id="n")


async def test_status_reason_is_stored():
    async with running_store() as store, asyncio.TaskGroup() as group:
        await put(store, TASKS, TASK)
        writer = TaskStatusWriter(store, FakeClock())
        status = TaskStatus(state=TaskState.FAILED, reason="from_the_future")
        await writer.put(TaskStatusBatch("n", (TaskStatusReport("a", status),), lambda: None))
        running = group.create_task(writer.run())
        await settle()
        running.cancel()
        task = store.view().get(TASKS, "a")
    assert (task.state, task.status_reason) == (TaskState.FAILED, "from_the_future")


@pytest.mark.parametrize("cause", [RESOURCES, HOST_PORT, MAX_REPLICAS, anti_affinity("web")], ids=str)
def test_pending_causes_are_stored_and_compared(cause):
    task = with_pending_reason(TASK, format_pending_reason({cause: 1}))
    assert task.pending_causes == cause.causes
    assert is_blocked_by_predecessor(task, was_offered=False)
    assert not is_blocked_by_predecessor(task, was_offered=True)
    assert has_same_causes(task, format_pending_reason({cause: 7}))
    assert not has_same_causes(task, format_pending_reason({cause: 1, HOST_PORT: 1, RESOURCES: 1}))


def test_only_the_causes_count_and_not_the_message():
    other_cause = replace(TASK, pending_reason="no address is free", pending_causes=(Reason.UNMET_CONSTRAINT,))
    assert not is_blocked_by_predecessor(other_cause, was_offered=True)
    reworded = replace(TASK, pending_reason="subnet exhausted", pending_causes=(Reason.NO_FREE_ADDRESS,))
    assert is_blocked_by_predecessor(reworded, was_offered=True)
