"""Restarts in place: the policy that workers are sent, and what is stored of their reports."""

from __future__ import annotations

import asyncio

from msgspec.structs import replace

from swarmpy.manager.dispatcher.statuses import TaskStatusBatch, TaskStatusReport, TaskStatusWriter
from swarmpy.manager.store.tables import SERVICES, TASKS
from swarmpy.model.spec.service_spec import RestartPolicy, ServiceMode, ServiceSpec, TaskSpec
from swarmpy.model.states import ModeKind, TaskState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import LocalRestarts, Task
from tests.support.clock import FakeClock, settle
from tests.support.dispatcher_harness import run_dispatcher
from tests.support.store import put, running_store


async def test_restarts_are_stored():
    task = Task(id="a", service_id="web", spec_version=1, slot=1, node_id="n", state=TaskState.RUNNING)
    status = replace(task.status, pid=7, local_restarts=LocalRestarts(count=2))
    async with running_store() as store, asyncio.TaskGroup() as group:
        await put(store, TASKS, task)
        writer = TaskStatusWriter(store, FakeClock())
        await writer.put(TaskStatusBatch("n", (TaskStatusReport("a", status),), lambda: None))
        running = group.create_task(writer.run())
        await settle()
        running.cancel()
        stored = store.view().get(TASKS, "a")
    assert (stored.pid, stored.total_restarts, stored.local_restarts is not None) == (7, 2, True)


async def test_policy_is_sent_with_the_task_and_again_when_it_changes(tmp_path):
    async with run_dispatcher(tmp_path) as harness:
        service = Service(id="s", spec=ServiceSpec(name="web"), spec_version=1)
        await put(harness.store, SERVICES, service)
        async with harness.worker() as worker:
            (first,) = (await worker.next("assignments")).tasks
            spec = ServiceSpec(name="web", task=TaskSpec(restart=RestartPolicy(max_attempts=3)))
            await put(harness.store, SERVICES, replace(harness.store.view().get(SERVICES, "s"), spec=spec))
            (second,) = (await worker.next("assignments")).tasks
    assert first.HasField("restart")
    assert [task.restart.policy.max_attempts for task in (first, second)] == [0, 3]


async def test_task_of_a_job_is_sent_no_policy(tmp_path):
    async with run_dispatcher(tmp_path) as harness:
        spec = ServiceSpec(name="job", mode=ServiceMode(kind=ModeKind.REPLICATED_JOB))
        await put(harness.store, SERVICES, Service(id="s", spec=spec, spec_version=1))
        async with harness.worker() as worker:
            (task,) = (await worker.next("assignments")).tasks
    assert not task.HasField("restart")
