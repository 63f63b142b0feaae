"""The task runner's restarts in place, while no manager acknowledges an exit."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import msgspec
import pytest

from swarmpy.daemon.state import TASKS_STOPPED
from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.service_spec import RestartPolicy
from swarmpy.model.states import RestartCondition, TaskState
from swarmpy.model.workload.local_restart import ACKNOWLEDGEMENT_WAIT_S, LocalRestartPolicy
from swarmpy.reasons import Reason
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.executor.protocol import ExistingTaskProcess, StartedProcess, TaskExitResult
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind, TaskHealthChecks
from swarmpy.worker.health.probe import ProbeResult
from swarmpy.worker.task.journal import TaskRecord
from swarmpy.worker.task.manager_contact import FIRST_SESSION_WAIT_S, WAITS_AFTER_REBOOT
from swarmpy.worker.task.outcome import Eviction
from tests.support.clock import settle
from tests.unit.worker.task.test_runner import RunnerHarness, assignment, record, runner_harness

EXITED = ExistingTaskProcess(StartedProcess(9, 1), TaskExitResult(1, 1.0))
CHECK = HealthCheckConfig(HealthCheckKind.HTTP, path="/health", interval_s=1.0, retries=1)


def restartable(**policy: Any) -> Assignment:
    return msgspec.structs.replace(assignment(), restart=LocalRestartPolicy(RestartPolicy(**policy)))


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[RunnerHarness]:
    async with runner_harness(run_dir=tmp_path) as harness:
        harness.runner.set_connected(is_connected=True)
        await harness.clock.advance(FIRST_SESSION_WAIT_S)
        yield harness


async def lose_managers(node: RunnerHarness) -> None:
    await node.acknowledge_all()
    node.runner.set_connected(is_connected=False)
    await node.clock.advance(ACKNOWLEDGEMENT_WAIT_S)


async def crash(node: RunnerHarness, code: int | None = 1) -> None:
    node.executor.exit("a", code, node.clock.now())
    await settle()


def starts(node: RunnerHarness) -> int:
    return node.executor.calls.count("start a")


def saved(node: RunnerHarness) -> TaskRecord:
    return msgspec.msgpack.decode(msgspec.msgpack.encode(node.journal.records["a"]), type=TaskRecord)


async def test_acknowledged_exit_ends_the_task(node: RunnerHarness) -> None:
    await node.put(restartable())
    await crash(node)
    assert (node.status().state, node.status().ready) == (TaskState.RUNNING, False)
    await node.acknowledge_all()
    assert (node.status().state, node.status().error) == (TaskState.FAILED, "exited with code 1")
    await lose_managers(node)
    await node.clock.advance(3600)
    assert starts(node) == 1, "the managers may have stored its end, although they have not acknowledged that"


async def test_exit_that_an_open_session_does_not_acknowledge_is_restarted(node: RunnerHarness) -> None:
    await node.put(restartable())
    await crash(node)
    sequence, sent = node.runner.reports.next_batch() or (0, {})
    assert not sent["a"].state.is_stopped
    await node.clock.advance(ACKNOWLEDGEMENT_WAIT_S - 0.1)
    assert starts(node) == 1
    await node.clock.advance(0.2)
    assert node.executor.calls == ["prepare a", "start a", "reset a", "start a"]
    node.runner.reports.acknowledge(sequence)
    await node.acknowledge_all()
    status = node.status()
    assert (status.state, status.ready, status.exit_code) == (TaskState.RUNNING, True, None)
    assert status.local_restarts is not None
    assert (status.local_restarts.count, status.local_restarts.error) == (1, "exited with code 1")


async def test_node_without_managers_waits_only_for_the_backoff(node: RunnerHarness) -> None:
    await node.put(restartable())
    await lose_managers(node)
    await crash(node)
    assert starts(node) == 2
    await crash(node)
    assert starts(node) == 2
    await node.clock.advance(1.0)
    assert starts(node) == 3


async def test_managers_that_ask_for_rare_heartbeats_get_more_time_until_the_session_ends(node: RunnerHarness) -> None:
    node.runner.set_connected(is_connected=True, heartbeat_period_s=20.0)
    await node.put(restartable())
    await crash(node)
    await node.clock.advance(10.0)
    assert starts(node) == 1
    node.runner.set_connected(is_connected=False)
    await node.clock.advance(ACKNOWLEDGEMENT_WAIT_S)
    assert starts(node) == 2


async def test_data_plane_avoids_the_task_only_while_it_is_down(node: RunnerHarness) -> None:
    announced: list[frozenset[str]] = []
    node.runner.follow_down_tasks(lambda down, _: announced.append(down))
    await node.put(restartable(delay_s=5.0))
    await lose_managers(node)
    await crash(node)
    assert announced == [set(), {"a"}]
    await node.clock.advance(5.0)
    assert announced == [set(), {"a"}, set()]


async def test_managers_that_return_during_the_backoff_replace_the_task(node: RunnerHarness) -> None:
    await node.put(restartable(delay_s=20.0))
    await lose_managers(node)
    await crash(node)
    node.runner.set_connected(is_connected=True)
    await node.acknowledge_all()
    await node.clock.advance(60)
    assert (node.status().state, starts(node)) == (TaskState.FAILED, 1)


async def test_task_ends_when_its_attempts_are_used_up(node: RunnerHarness) -> None:
    await node.put(restartable(max_attempts=1))
    await lose_managers(node)
    await crash(node)
    await crash(node)
    assert (node.status().state, starts(node)) == (TaskState.FAILED, 2)
    assert "exited with code 1" in node.runner.describe_waiting_tasks()


async def test_unhealthy_task_is_restarted_and_is_not_ready_before_its_check_passes(node: RunnerHarness) -> None:
    node.executor.plan = TaskHealthChecks(CHECK)
    await node.put(restartable(condition=RestartCondition.ON_FAILURE))
    node.executor.exits_on_signal = False
    await node.clock.advance(2)
    await lose_managers(node)
    node.executor.probes["/health"] = ProbeResult(False, "broken")
    await node.clock.advance(2)
    node.executor.probes["/health"] = SwarmError(Code.UNAVAILABLE, "no result yet")
    await crash(node, 0)
    await node.clock.advance(6)
    history = node.status().local_restarts
    assert history is not None
    assert (history.reason, starts(node), node.status().ready) == (Reason.UNHEALTHY, 2, False)
    del node.executor.probes["/health"]
    await node.clock.advance(2)
    assert (node.status().ready, starts(node)) == (True, 2)


async def test_failed_start_is_tried_again_after_the_backoff(node: RunnerHarness) -> None:
    await node.put(restartable())
    await lose_managers(node)
    node.executor.errors["start"] = [SwarmError(Code.FAILED_PRECONDITION, "no such file")]
    await crash(node)
    assert not node.status().ready
    await node.clock.advance(1.0)
    assert (node.status().ready, starts(node)) == (True, 3)


async def test_evicted_task_is_restarted_as_a_run_that_the_reserve_can_evict_again(node: RunnerHarness) -> None:
    await node.put(restartable())
    await lose_managers(node)
    before = node.runner.run_number("a")
    node.runner.record_eviction("a", Eviction(Reason.OUT_OF_MEMORY, "evicted"))
    await crash(node, -9)
    assert (starts(node), node.runner.run_number("a")) == (2, before + 1)


@pytest.mark.parametrize("in_backoff", [False, True])
@pytest.mark.parametrize("stopped_by", ["managers", "user"])
async def test_task_that_was_told_to_stop_stays_down(node: RunnerHarness, stopped_by: str, in_backoff: bool) -> None:
    await node.put(restartable(delay_s=5.0))
    await lose_managers(node)
    if in_backoff:
        await crash(node)
    if stopped_by == "user":
        node.runner.record_interruption("a")
        await crash(node)
    else:
        await node.want(TaskState.SHUTDOWN)
    await node.clock.advance(60)
    assert (node.status().state.is_stopped, starts(node)) == (True, 1)


async def test_restart_by_a_user_overrides_the_policy(node: RunnerHarness) -> None:
    await node.put(restartable(condition=RestartCondition.NONE))
    await lose_managers(node)
    node.runner.record_interruption("a", restarts=True)
    await crash(node, 0)
    assert (node.status().ready, starts(node)) == (True, 2)
    await crash(node)
    assert node.status().state is TaskState.FAILED


async def test_task_without_a_policy_from_the_managers_ends_at_once(node: RunnerHarness) -> None:
    await node.put(assignment())
    await lose_managers(node)
    assert "job" in await node.runner.find_restart_obstacle("a")
    await crash(node)
    assert (node.status().state, starts(node)) == (TaskState.FAILED, 1)


async def test_writer_to_shared_storage_stays_down(node: RunnerHarness) -> None:
    node.executor.shared_storage = "it writes to NFS"
    await node.put(restartable())
    await lose_managers(node)
    await crash(node)
    assert (node.status().state, starts(node)) == (TaskState.FAILED, 1)
    assert "it writes to NFS" in node.runner.describe_waiting_tasks()


async def test_new_worker_continues_the_backoff_and_the_count(node: RunnerHarness, tmp_path: Path) -> None:
    await node.put(restartable(max_attempts=2))
    await lose_managers(node)
    await crash(node)
    await crash(node)
    async with runner_harness(saved(node), run_dir=tmp_path, a=EXITED) as successor:
        await successor.clock.advance(1.0)
        assert (successor.status().ready, starts(successor)) == (True, 1)
        await crash(successor)
        assert successor.status().state is TaskState.FAILED


async def test_new_worker_finishes_an_interrupted_restart(node: RunnerHarness, tmp_path: Path) -> None:
    await node.put(restartable())
    await lose_managers(node)
    node.executor.errors["start"] = [SwarmError(Code.UNAVAILABLE, "busy")]
    await crash(node)
    async with runner_harness(saved(node), run_dir=tmp_path) as successor:
        assert (successor.status().ready, starts(successor)) == (True, 1)


async def test_new_worker_remembers_the_stop_of_a_user(node: RunnerHarness, tmp_path: Path) -> None:
    await node.put(restartable())
    await lose_managers(node)
    node.runner.record_interruption("a")
    async with runner_harness(saved(node), run_dir=tmp_path, a=EXITED) as successor:
        assert successor.status().state is TaskState.FAILED


async def test_exit_while_the_worker_was_away_waits_for_its_first_session() -> None:
    async with runner_harness(record(TaskState.RUNNING, assignment=restartable()), a=EXITED) as node:
        await node.clock.advance(FIRST_SESSION_WAIT_S - 1)
        assert starts(node) == 0
        await node.clock.advance(2)
        assert (node.status().ready, starts(node)) == (True, 1)


@pytest.mark.parametrize("event", ["reboot", "shutdown"])
async def test_node_that_was_off_starts_nothing_and_says_so(tmp_path: Path, event: str) -> None:
    if event == "shutdown":
        (tmp_path / TASKS_STOPPED).touch()
    earlier = record(TaskState.RUNNING, assignment=restartable(), boot_id="earlier" if event == "reboot" else "boot")
    async with runner_harness(earlier, run_dir=tmp_path, a=EXITED) as node:
        node.runner.set_connected(is_connected=False)
        await node.clock.advance(3600)
        assert (node.status().state, starts(node)) == (TaskState.FAILED, 0)
        assert node.runner.describe_waiting_tasks() == WAITS_AFTER_REBOOT
        node.runner.set_connected(is_connected=True)
        assert node.runner.describe_waiting_tasks() == ""
        assert not (tmp_path / TASKS_STOPPED).exists()
