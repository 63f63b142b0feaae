"""Pausing containers for `commit`, and recovery of pauses left by a crashed worker."""

from __future__ import annotations

import asyncio
from pathlib import Path

import msgspec
import pytest

from scripts.cluster.simulated_worker import MemoryJournal
from swarmpy.errors import Code, SwarmError
from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import TaskStatus
from swarmpy.worker.standalone import exec_process, lifecycle
from swarmpy.worker.standalone.commit import paused
from swarmpy.worker.standalone.recovery import recover_execs_and_pauses
from swarmpy.worker.task.journal import TaskRecord
from tests.support.clock import settle
from tests.support.container_api import ContainerApiHarness, FakeTasks, container_api
from tests.support.task_executor import ScriptedExecutor
from tests.unit.worker.standalone.test_lifecycle import record, running
from tests.unit.worker.task.test_runner import FOUND

AWAY = SwarmError(Code.UNAVAILABLE, "containerd does not answer")


async def started(node: ContainerApiHarness) -> None:
    await node.api.start("one")
    await recover_execs_and_pauses(node.api)


async def test_container_is_resumed_even_if_commit_fails(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("swarmpy.worker.standalone.exec_process._RETRY_DELAY_S", 0.0)
    async with container_api(tmp_path, record()) as node:
        await started(node)
        with pytest.raises(SwarmError, match="disk is full"):
            async with paused(node.api, "c1"):
                assert node.tasks.frozen == {"c1"}
                node.tasks.errors = [AWAY, AWAY]
                raise SwarmError(Code.RESOURCE_EXHAUSTED, "the disk is full")
        assert node.tasks.frozen == set()
        assert node.tasks.calls == ["pause c1", *["resume c1"] * 3]


async def test_container_paused_by_the_user_stays_paused(tmp_path: Path) -> None:
    async with container_api(tmp_path, record()) as node:
        await started(node)
        await node.api.pause("one")
        async with paused(node.api, "c1"):
            pass
        assert (node.tasks.frozen, node.tasks.calls) == ({"c1"}, ["pause c1"])


async def test_container_frozen_by_a_killed_worker_is_resumed(tmp_path: Path) -> None:
    paused, not_yet = (msgspec.structs.replace(running(id=one, name=one), paused=True) for one in ("c1", "c2"))
    records = (paused, not_yet, running(id="c3", name="c3"))
    journal, executor = MemoryJournal(), ScriptedExecutor()
    for one in records:
        status = TaskStatus(state=TaskState.RUNNING, pid=one.pid)
        journal.save(TaskRecord(assignment=lifecycle.to_assignment(one), status=status, boot_id="boot"))
        executor.found[one.id] = FOUND
    tasks = FakeTasks(frozen={"c1", "c3", "task-of-a-service"}, running={"c2"})
    async with container_api(tmp_path, *records, journal=journal, executor=executor, tasks=tasks) as node:
        await recover_execs_and_pauses(node.api)
        assert tasks.frozen == {"c1"}
        assert [one.id for one in node.manager.records.values() if one.paused] == ["c1"]


async def test_commit_waits_for_pause_recovery(tmp_path: Path) -> None:
    async with container_api(tmp_path, record()) as node, asyncio.TaskGroup() as group:
        await node.api.start("one")

        async def commit() -> None:
            async with paused(node.api, "c1"):
                assert node.tasks.frozen == {"c1"}

        group.create_task(commit())
        await settle()
        assert node.tasks.calls == []
        await recover_execs_and_pauses(node.api)


async def test_pause_is_persisted_before_it_is_applied(tmp_path: Path) -> None:
    async with container_api(tmp_path, record()) as node:
        await started(node)
        node.records.full = SwarmError(Code.RESOURCE_EXHAUSTED, "the disk is full")
        with pytest.raises(SwarmError, match="disk is full"):
            await node.api.pause("one")
        assert node.tasks.calls == []
        node.records.full = None
        node.tasks.errors = [AWAY]
        with pytest.raises(SwarmError, match="does not answer"):
            await node.api.pause("one")
        assert not node.manager.get("c1").paused


async def test_a_users_pause_waits_for_the_end_of_a_commit(tmp_path: Path) -> None:
    async with container_api(tmp_path, record()) as node:
        await started(node)
        async with asyncio.TaskGroup() as group, paused(node.api, "c1"):
            group.create_task(node.api.pause("one"))
            await settle()
        assert node.tasks.calls == ["pause c1", "resume c1", "pause c1"]


async def test_an_exec_waits_for_the_end_of_a_commit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def empty_spec(*_arguments):
        return {}

    async def start(*_arguments):
        raise SwarmError(Code.NOT_FOUND, f"started with {len(node.tasks.frozen)} containers paused")

    monkeypatch.setattr(exec_process, "_build_process_spec", empty_spec)
    monkeypatch.setattr(exec_process.ExecProcess, "start", start)
    async with container_api(tmp_path, record()) as node:
        await started(node)
        params = exec_process.ExecParams("one", ("true",), detach=True)
        async with asyncio.TaskGroup() as group, paused(node.api, "c1"):
            command = group.create_task(exec_process.execute(node.api, params, None, None, None))
            await settle()
        assert command.result().error == "started with 0 containers paused"
