"""Recovery of containers after a worker was killed in the middle of an operation."""

from __future__ import annotations

import asyncio
from pathlib import Path

import msgspec
import pytest

from scripts.cluster.simulated_worker import MemoryJournal
from swarmpy.errors import SwarmError, precondition
from swarmpy.model.spec.container import RestartKind, RestartRule
from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import TaskStatus
from swarmpy.worker.standalone import lifecycle
from swarmpy.worker.standalone.record import ContainerRecord
from swarmpy.worker.task.journal import TaskRecord
from tests.support.clock import settle
from tests.support.container_api import container_api
from tests.support.task_executor import ScriptedExecutor
from tests.unit.worker.standalone.test_lifecycle import ended, record, running


def begun_again() -> tuple[ContainerRecord, MemoryJournal]:
    """A container whose second run was written down, and not yet given to the runner, when the worker was killed."""
    before = ended(running(), 0, 105.0)
    journal = MemoryJournal()
    status = TaskStatus(state=TaskState.COMPLETE, exit_code=0, at=105.0)
    journal.save(TaskRecord(assignment=lifecycle.to_assignment(before), status=status, boot_id="boot"))
    return lifecycle.with_next_run(before, by_user=True), journal


async def test_recorded_run_starts_after_the_previous_one_is_released(tmp_path: Path) -> None:
    begun, journal = begun_again()
    async with container_api(tmp_path, begun, journal=journal) as api:
        await settle()
        assert api.executor.calls == ["release c1", "prepare c1", "start c1"]
        assert api.manager.get("c1").is_running


async def test_half_created_container_is_removed(tmp_path: Path) -> None:
    async with container_api(tmp_path, record(image_id="")) as node:
        await settle()
        assert node.executor.calls == ["remove c1"]
        assert not node.manager.records
    async with container_api(tmp_path, record()) as node:
        await settle()
        assert list(node.manager.records) == ["c1"]


@pytest.mark.parametrize("error", ["", "its port is taken"])
async def test_repeated_start_waits_for_the_interrupted_one(tmp_path: Path, error: str) -> None:
    executor = ScriptedExecutor()
    executor.pulled.clear()
    executor.errors["start"] = [precondition(error)] if error else []
    async with container_api(tmp_path, lifecycle.with_next_run(record(), by_user=True), executor=executor) as node:
        asked = asyncio.ensure_future(node.api.start("one"))
        await settle()
        assert not asked.done(), "it does not run yet"
        executor.pulled.set()
        if error:
            with pytest.raises(SwarmError, match=error):
                await asked
        else:
            assert (await asked).state.pid == 42


@pytest.mark.parametrize(("kind", "runs"), [(RestartKind.NO, 1), (RestartKind.ALWAYS, 2)])
async def test_run_is_marked_exited_after_node_restart(tmp_path: Path, kind: RestartKind, runs: int) -> None:
    async with container_api(tmp_path, running(RestartRule(kind)), node_restarted=True) as api:
        await api.clock.advance(0.0)
        now = api.manager.get("c1")
        assert (now.run, now.is_running, now.pid) == (runs, runs == 2, 42 if runs == 2 else 0)
        assert (now.exit_code, api.executor.calls.count("start c1")) == (lifecycle.EXIT_UNKNOWN, runs - 1)


async def test_run_is_marked_exited_when_only_the_previous_is_journaled(tmp_path: Path) -> None:
    begun, journal = begun_again()
    started = lifecycle.apply_status(begun, TaskStatus(state=TaskState.RUNNING, pid=7, at=110.0), now=110.0)
    async with container_api(tmp_path, started, journal=journal, node_restarted=True) as api:
        await settle()
        assert api.executor.calls == ["release c1", "release c1"]
        assert (api.manager.get("c1").is_live, api.manager.get("c1").exit_code) == (False, lifecycle.EXIT_UNKNOWN)


async def test_pending_run_can_be_stopped(tmp_path: Path) -> None:
    begun, journal = begun_again()
    async with container_api(tmp_path, begun, journal=journal) as api:
        api.manager.request_stop("c1")
        await settle()
        assert api.executor.calls[0] == "release c1"
        assert "start c1" not in api.executor.calls
        assert not api.manager.get("c1").is_live


async def test_container_with_a_pending_run_can_be_removed(tmp_path: Path) -> None:
    begun, journal = begun_again()
    async with container_api(tmp_path, begun, journal=journal) as api:
        async with asyncio.timeout(20):
            await api.manager.remove("c1")
        assert "start c1" not in api.executor.calls
        assert not api.manager.records


async def test_container_data_survives_an_unreadable_record(tmp_path: Path) -> None:
    place = tmp_path / "containers"
    place.mkdir()
    (place / "lost.msgpack").write_bytes(b"of a later release")
    async with container_api(tmp_path) as api:
        api.executor.leftovers = ("lost", "old")
        api.executor.report_inventory({})
        await settle()
        assert "lost" not in api.executor.swept
        assert "old" in api.executor.swept


async def test_restart_is_not_delayed_when_the_clock_is_set_back(tmp_path: Path) -> None:
    failed = ended(running(RestartRule(RestartKind.ALWAYS)), 1, 101.0)
    due = msgspec.structs.replace(failed, next_run_at=9e9)
    async with container_api(tmp_path, due) as api:
        await api.clock.advance(31.0)
        assert api.manager.get("c1").is_running


async def test_container_starts_after_the_one_whose_namespace_it_shares(tmp_path: Path) -> None:
    side = record(id="c2", name="side")
    side = msgspec.structs.replace(side, config=side.config.beside("c1"))
    executor = ScriptedExecutor()
    async with container_api(tmp_path, record(), side, executor=executor) as node:
        with pytest.raises(SwarmError, match="is not running"):
            await node.api.start("side")
        executor.pulled.clear()
        first = asyncio.ensure_future(node.api.start("one"))
        await settle()
        second = asyncio.ensure_future(node.api.start("side"))
        await settle()
        assert executor.calls[-1] == "prepare c1"
        executor.pulled.set()
        await first
        await second
        assert [call for call in executor.calls if call.startswith("start")] == ["start c1", "start c2"]
