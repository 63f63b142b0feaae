"""The task runner with a scripted executor and a fake clock: operation order, retries and recovery."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import msgspec
import pytest

from scripts.cluster.simulated_worker import MemoryJournal
from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import HostPort
from swarmpy.model.spec.service_spec import Mount
from swarmpy.model.states import Runtime, TaskState
from swarmpy.model.workload.task import TaskStatus
from swarmpy.reasons import Reason
from swarmpy.worker.assignments import Assignment, AssignmentChanges
from swarmpy.worker.concurrency.timers import Timers
from swarmpy.worker.executor.protocol import ExistingTaskProcess, StartedProcess, TaskExitResult
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind, TaskHealthChecks
from swarmpy.worker.health.probe import ProbeResult
from swarmpy.worker.task.journal import TaskRecord
from swarmpy.worker.task.manager_contact import ManagerContact
from swarmpy.worker.task.oom_watcher import INTERVAL_S, watch_oom_kills
from swarmpy.worker.task.operations import OOM_BLAME_S, WaitForDisk
from swarmpy.worker.task.runner import TaskEvents, TaskRunner
from swarmpy.worker.task.start_monitor import StartMonitor
from tests.support.clock import FakeClock, settle
from tests.support.dispatcher import service_version
from tests.support.task_executor import ScriptedExecutor


@dataclass
class RunnerHarness:
    clock: FakeClock
    executor: ScriptedExecutor
    journal: MemoryJournal
    runner: TaskRunner

    def status(self, task_id: str = "a") -> TaskStatus:
        return self.runner.statuses[task_id]

    async def put(self, *assignments: Assignment) -> None:
        self.runner.apply(AssignmentChanges(put=assignments))
        await settle()

    async def want(self, desired: TaskState, task_id: str = "a", withdrawn_at: int = 0) -> None:
        held = self.runner.assignments[task_id]
        changed = msgspec.structs.replace(held, desired_state=desired, withdrawn_at=withdrawn_at)
        await self.put(changed)

    async def acknowledge_all(self) -> None:
        while (batch := self.runner.reports.next_batch()) is not None:
            self.runner.reports.acknowledge(batch[0])
        await settle()


HERE = "10.0.0.9"
PORTS = (HostPort(target=80, port=20_001),)


def assignment(task_id: str = "a", *, row_state: TaskState = TaskState.ASSIGNED, **template: Any) -> Assignment:
    version = service_version(command=("x",), **template)
    return Assignment(id=task_id, service_id=version.service_id, slot=1, version=version, row_state=row_state)


@asynccontextmanager
async def runner_harness(
    *records: TaskRecord,
    journal: MemoryJournal | None = None,
    events: TaskEvents | None = None,
    is_kept: Callable[[str], bool] | None = None,
    run_dir: Path | None = None,
    checks: TaskHealthChecks | None = None,
    wait_for_disk: WaitForDisk | None = None,
    probes: dict[str, ProbeResult] | None = None,
    starts: Callable[[FakeClock], StartMonitor] | None = None,
    **found: ExistingTaskProcess,
) -> AsyncIterator[RunnerHarness]:
    clock, executor = FakeClock(), ScriptedExecutor()
    journal = MemoryJournal() if journal is None else journal
    for record in records:
        journal.save(record)
    executor.found, executor.plan = found, checks or executor.plan
    executor.probes.update(probes or {})
    timers = Timers(clock)
    runner = TaskRunner(
        executors={Runtime.CONTAINER if starts else Runtime.PROCESS: executor},
        starts=starts(clock) if starts else None,
        journal=journal,
        timers=timers,
        clock=clock,
        rng=random.Random(1),
        boot_id="boot",
        data_addr=HERE,
        events=events,
        is_kept=is_kept,
        contact=ManagerContact(clock, run_dir),
        wait_for_disk=wait_for_disk,
    )
    async with asyncio.TaskGroup() as group:
        running = [group.create_task(timers.run()), group.create_task(runner.run())]
        await settle()
        yield RunnerHarness(clock, executor, journal, runner)
        for task in running:
            task.cancel()


@pytest.fixture
async def harness() -> AsyncIterator[RunnerHarness]:
    async with runner_harness() as harness:
        yield harness


def record(state: TaskState, **more: Any) -> TaskRecord:
    status = TaskStatus(state=state, pid=9, ready=state == TaskState.RUNNING)
    return TaskRecord(**{"assignment": assignment(), "status": status, "boot_id": "boot", **more})


FOUND = ExistingTaskProcess(StartedProcess(9, 1))


async def test_task_advances_one_operation_at_a_time(harness: RunnerHarness) -> None:
    await harness.put(assignment())
    assert harness.executor.calls == ["prepare a", "start a"]
    assert (harness.status().state, harness.status().pid, harness.status().ready) == (TaskState.RUNNING, 42, True)
    assert harness.journal.records["a"].status == harness.status()
    harness.executor.exit("a", 0)
    await settle()
    assert (harness.status().state, harness.status().ready) == (TaskState.COMPLETE, False)
    assert harness.executor.calls[2:] == ["release a"]


async def test_the_manager_sees_one_status_of_a_quick_start(harness: RunnerHarness) -> None:
    await harness.put(assignment())
    batch = harness.runner.reports.next_batch()
    assert batch is not None
    assert [s.state for s in batch[1].values()] == [TaskState.RUNNING]


async def test_fatal_errors_end_the_task(harness: RunnerHarness) -> None:
    harness.executor.errors["prepare"] = [SwarmError(Code.INVALID_ARGUMENT, "no such user")]
    await harness.put(assignment())
    assert (harness.status().state, harness.status().error) == (TaskState.REJECTED, "no such user")
    harness.executor.errors["start"] = [SwarmError(Code.PERMISSION_DENIED, "may not")]
    await harness.put(assignment("b"))
    assert (harness.status("b").state, harness.status("b").error) == (TaskState.FAILED, "may not")


async def test_an_operating_system_error_ends_its_task_only(harness: RunnerHarness) -> None:
    harness.executor.errors["prepare"] = [OSError(5, "Input/output error")]
    await harness.put(assignment())
    assert "Input/output error" in harness.status().error
    await harness.put(assignment("b"))
    assert harness.status("b").state is TaskState.RUNNING


async def test_a_stop_signals_waits_and_kills(harness: RunnerHarness) -> None:
    harness.executor.exits_on_signal = False
    await harness.put(assignment(stop_grace_period_s=3.0))
    await harness.want(TaskState.SHUTDOWN)
    assert harness.executor.calls[-1] == "signal-15 a"
    await harness.clock.advance(2.9)
    assert harness.executor.calls[-1] == "signal-15 a"
    await harness.clock.advance(0.2)
    assert harness.executor.calls[-1] == "signal-9 a"
    harness.executor.exit("a", -9)
    await settle()
    assert (harness.status().state, harness.status().exit_code) == (TaskState.SHUTDOWN, -9)


async def test_the_pause_of_a_backup_delays_a_stop_and_extends_its_grace_period(harness: RunnerHarness) -> None:
    harness.executor.exits_on_signal = False
    await harness.put(assignment(stop_grace_period_s=3.0))
    with harness.runner.frozen("a"):
        await harness.want(TaskState.SHUTDOWN)
        await harness.clock.advance(10)
        assert "signal-15 a" not in harness.executor.calls
    await settle()
    await harness.clock.advance(1)
    with harness.runner.frozen("a"):
        await harness.clock.advance(10)
    await harness.clock.advance(1.9)
    assert harness.executor.calls[-1] == "signal-15 a"
    await harness.clock.advance(0.2)
    assert harness.executor.calls[-1] == "signal-9 a"


async def test_a_ready_task_with_ports_is_drained_first(harness: RunnerHarness) -> None:
    await harness.put(assignment(ports=(80,), drain_timeout_s=5.0), assignment("b", ports=(80,), drain_timeout_s=5.0))
    await harness.want(TaskState.SHUTDOWN, withdrawn_at=7)
    await harness.want(TaskState.SHUTDOWN, "b", withdrawn_at=9)
    harness.runner.drain(7, ["a"])
    await settle()
    assert harness.status().state is TaskState.RUNNING
    harness.runner.drain(8, [])
    await settle()
    assert (harness.status().state, harness.status("b").state) == (TaskState.SHUTDOWN, TaskState.RUNNING)
    await harness.clock.advance(5.0)
    assert harness.status("b").state is TaskState.SHUTDOWN


async def test_removed_task_is_deleted_once_acknowledged(harness: RunnerHarness) -> None:
    await harness.put(assignment())
    harness.runner.apply(AssignmentChanges(removed=("a",)))
    await settle()
    assert harness.status().state is TaskState.SHUTDOWN
    assert "remove a" not in harness.executor.calls
    assert "a" not in harness.runner.assignments
    assert harness.runner.has_tasks.is_set()
    await harness.acknowledge_all()
    assert harness.executor.calls[-1] == "remove a"
    assert not harness.runner.statuses
    assert not harness.journal.records
    assert not harness.runner.has_tasks.is_set()


async def test_removed_task_is_deleted_after_leaving_the_cluster(harness: RunnerHarness) -> None:
    """The node has left a cluster whose managers it could not reach."""
    await harness.put(assignment())
    assert harness.runner.reports.next_batch() is not None  # what is under way does not arrive
    harness.runner.apply(AssignmentChanges(removed=("a",)))
    await settle()
    harness.executor.exit("a", 0)
    await settle()
    assert "a" in harness.journal.records
    harness.runner.reports.acknowledge_all()
    await settle()
    assert (harness.executor.calls[-1], harness.journal.records) == ("remove a", {})


HEALTH = HealthCheckConfig(HealthCheckKind.HTTP, path="/health", interval_s=10.0, retries=2)
READY = HealthCheckConfig(HealthCheckKind.HTTP, path="/ready", interval_s=10.0, retries=1)


async def test_running_waits_for_the_first_pass_of_the_health_check(harness: RunnerHarness) -> None:
    harness.executor.plan = TaskHealthChecks(health=HEALTH)
    harness.executor.probes["/health"] = ProbeResult(False, "warming up")
    await harness.put(assignment())
    assert (harness.status().state, harness.status().ready) == (TaskState.STARTING, False)
    harness.executor.probes["/health"] = ProbeResult(True)
    await harness.clock.advance(1.0)
    assert (harness.status().state, harness.status().ready) == (TaskState.RUNNING, True)
    harness.executor.probes["/health"] = ProbeResult(False, "status 500")
    await harness.clock.advance(10.0)
    assert harness.status().state is TaskState.RUNNING
    await harness.clock.advance(10.0)
    assert (harness.status().state, harness.status().error) == (TaskState.FAILED, "unhealthy: status 500")


async def test_readiness_check_affects_only_readiness(harness: RunnerHarness) -> None:
    harness.executor.plan = TaskHealthChecks(readiness=READY)
    harness.executor.probes["/ready"] = ProbeResult(False, "loading")
    await harness.put(assignment())
    status = harness.status()
    assert (status.state, status.ready, status.not_ready_reason) == (TaskState.RUNNING, False, "loading")
    harness.executor.probes["/ready"] = ProbeResult(True)
    await harness.clock.advance(10.0)
    assert (harness.status().ready, harness.status().not_ready_reason) == (True, "")
    harness.executor.probes["/ready"] = ProbeResult(False, "busy")
    await harness.clock.advance(100.0)
    status = harness.status()
    assert (status.state, status.ready, status.not_ready_reason) == (TaskState.RUNNING, False, "busy")
    assert not any(c.startswith("signal") for c in harness.executor.calls)


async def test_exit_before_the_start_response_is_handled(harness: RunnerHarness) -> None:
    start = harness.executor.start

    async def quick(*args: Any) -> StartedProcess:
        started = await start(*args)
        harness.executor.exit("a", 3)
        return started

    harness.executor.start = quick  # type: ignore[method-assign, assignment]  # this one call answers late
    await harness.put(assignment())
    assert (harness.status().state, harness.status().exit_code) == (TaskState.FAILED, 3)


async def test_running_task_is_reattached() -> None:
    async with runner_harness(record(TaskState.RUNNING), a=FOUND) as harness:
        assert harness.executor.calls == ["reattach a"]
        assert (harness.status().state, harness.status().ready, harness.status().pid) == (TaskState.RUNNING, True, 9)


async def test_naming_of_volumes_is_repeated_after_a_restart() -> None:
    reporting = msgspec.structs.replace(assignment(), reports_image_volumes=True)
    async with runner_harness(record(TaskState.RUNNING, assignment=reporting), a=FOUND) as harness:
        assert harness.executor.calls == ["reattach a", "name the volumes of a"]


async def test_naming_of_volumes_is_repeated_when_an_upgrade_is_finalized() -> None:  # COMPAT(0.11.0)
    reporting = msgspec.structs.replace(assignment(), reports_image_volumes=True)
    async with runner_harness(record(TaskState.RUNNING, assignment=reporting), a=FOUND) as harness:
        await harness.put(msgspec.structs.replace(reporting, keeps_logs_and_caches=True))
        assert harness.executor.calls == ["reattach a", "name the volumes of a", "name the volumes of a"]


async def test_naming_of_volumes_is_repeated_after_an_error() -> None:
    async with runner_harness(record(TaskState.RUNNING), a=FOUND) as harness:
        harness.executor.errors["name the volumes of"] = [SwarmError(Code.UNAVAILABLE, "containerd is restarting")]
        await harness.put(msgspec.structs.replace(assignment(), reports_image_volumes=True))
        await harness.clock.advance(60.0)
        assert harness.executor.calls.count("name the volumes of a") == 2


async def test_nothing_happens_to_a_recovered_task_before_the_inventory() -> None:
    async with runner_harness(record(TaskState.READY), a=FOUND) as harness:
        assert harness.executor.calls == ["reattach a"]
        assert harness.status().state is TaskState.RUNNING


async def test_a_task_that_was_never_started_is_started_now() -> None:
    async with runner_harness(record(TaskState.READY)) as harness:
        assert harness.executor.calls == ["reattach a", "start a"]


async def test_exit_while_the_worker_was_down_is_reported() -> None:
    async with runner_harness(
        record(TaskState.RUNNING), a=ExistingTaskProcess(StartedProcess(9, 1), TaskExitResult(4, 1.0))
    ) as harness:
        assert (harness.status().state, harness.status().exit_code) == (TaskState.FAILED, 4)


async def test_running_task_missing_from_the_inventory_is_lost() -> None:
    async with runner_harness(record(TaskState.RUNNING)) as harness:
        assert harness.status().state is TaskState.FAILED
        assert harness.status().error.startswith("exit status lost")
        assert harness.status().reason == Reason.TASK_LOST


async def test_interrupted_stop_is_resumed() -> None:
    stopping = msgspec.structs.replace(assignment(), desired_state=TaskState.SHUTDOWN)
    async with runner_harness(record(TaskState.RUNNING, assignment=stopping), a=FOUND) as harness:
        assert harness.status().state is TaskState.SHUTDOWN


async def test_task_with_an_unsupported_runtime_fails_on_recovery() -> None:
    """It may have lost containerd since. What a user started waits until that is back."""
    ours = assignment(runtime=Runtime.CONTAINER)
    users = msgspec.structs.replace(ours, id="b", local=True)
    records = (record(TaskState.RUNNING, assignment=one) for one in (ours, users))
    async with runner_harness(*records) as harness:
        assert harness.status().state is TaskState.FAILED
        assert "no longer runs container tasks" in harness.status().error
        assert harness.runner.status("b").state is TaskState.RUNNING


async def test_tasks_from_an_earlier_boot_are_failed() -> None:
    async with runner_harness(record(TaskState.RUNNING, boot_id="before")) as harness:
        assert (harness.status().state, harness.status().error) == (TaskState.FAILED, "node rebooted")
        assert harness.status().reason == Reason.TASK_LOST


@pytest.mark.parametrize(
    ("ports", "data_addr", "lives"),
    [
        pytest.param(PORTS, "10.0.0.1", False, id="it listens where the node was"),
        pytest.param(PORTS, HERE, True, id="it listens where the node is"),
        pytest.param(PORTS, "", True, id="an earlier release did not say where"),
        pytest.param((), "10.0.0.1", True, id="it listens nowhere"),
    ],
)
async def test_task_fails_when_the_node_address_changes(
    ports: tuple[HostPort, ...], data_addr: str, lives: bool
) -> None:
    status = TaskStatus(state=TaskState.RUNNING, pid=9, ready=True, host_ports=ports)
    async with runner_harness(record(TaskState.RUNNING, status=status, data_addr=data_addr), a=FOUND) as harness:
        assert harness.executor.calls[1:2] == ([] if lives else ["signal-15 a"])
        found = harness.status()
        assert (found.state, found.ready) == ((TaskState.RUNNING, True) if lives else (TaskState.FAILED, False))
        reason = f"unhealthy: it listens on {data_addr}, but the node's address is now {HERE}"
        assert found.error == ("" if lives else reason)
        assert harness.journal.records["a"].data_addr == data_addr


async def test_data_address_is_journaled(harness: RunnerHarness) -> None:
    await harness.put(assignment())
    assert harness.journal.records["a"].data_addr == HERE


async def test_orphan_process_is_stopped_and_removed() -> None:
    async with runner_harness(stray=FOUND) as harness:
        assert harness.executor.calls == ["signal-15 stray", "remove stray"]
    async with runner_harness(gone=ExistingTaskProcess(StartedProcess(9, 1), TaskExitResult(0, 1.0))) as harness:
        assert harness.executor.calls == ["remove gone"]


async def test_orphan_is_stopped_after_a_failed_request(harness: RunnerHarness) -> None:
    harness.executor.errors["signal-15"] = [SwarmError(Code.UNAVAILABLE, "no response")]
    harness.executor.report_inventory({"stray": FOUND})
    await harness.clock.advance(10.0)
    assert harness.executor.calls[1:] == ["signal-15 stray", "remove stray"]


async def lose_start_response(harness: RunnerHarness) -> None:
    """The task host is killed after it has started the process, and the task is withdrawn before it is back."""
    harness.executor.errors["start"] = [SwarmError(Code.UNAVAILABLE, "the connection is closed")]
    harness.executor.unreported.add("a")
    harness.executor.exits_on_signal = False
    await harness.put(assignment(stop_grace_period_s=3.0))
    await harness.want(TaskState.SHUTDOWN)


async def test_process_of_a_start_without_response_is_stopped_before_the_task_ends(harness: RunnerHarness) -> None:
    await lose_start_response(harness)
    assert (harness.executor.calls[-1], harness.status().state) == ("signal-15 a", TaskState.STARTING)
    harness.executor.exit("a", 0)
    await settle()
    assert harness.status().state is TaskState.SHUTDOWN


async def test_task_ends_if_a_start_without_response_fails_later(harness: RunnerHarness) -> None:
    await lose_start_response(harness)
    harness.executor.unreported.clear()
    harness.executor.errors["signal-9"] = [SwarmError(Code.NOT_FOUND, "there is no task a here")]
    await harness.clock.advance(4.0)
    assert harness.status().state is TaskState.SHUTDOWN


async def test_process_that_was_still_starting_at_the_inventory_is_stopped() -> None:
    held = msgspec.structs.replace(assignment(), desired_state=TaskState.READY)
    async with runner_harness(record(TaskState.READY, assignment=held)) as harness:
        harness.executor.unreported.add("a")
        await harness.want(TaskState.SHUTDOWN)
        assert harness.executor.calls == ["reattach a", "signal-15 a", "release a"]


async def test_kept_container_is_not_an_orphan() -> None:
    """A standalone container keeps running, and keeps its files, even if its task record is unreadable."""
    async with runner_harness(is_kept=lambda task_id: task_id == "his") as harness:
        harness.executor.report_inventory({"his": FOUND, "stray": FOUND})
        await settle()
        assert harness.executor.calls == ["signal-15 stray", "remove stray"]


async def test_sweep_removes_leftovers_but_not_known_tasks(harness: RunnerHarness) -> None:
    await harness.put(assignment())
    harness.executor.leftovers = ("a", "old")
    harness.executor.report_inventory({"a": FOUND})
    await settle()
    assert harness.executor.swept == ["old"]


async def test_started_task_without_a_record_is_lost(harness: RunnerHarness) -> None:
    await harness.put(assignment(row_state=TaskState.RUNNING))
    assert harness.status().state is TaskState.FAILED
    assert harness.status().error.startswith("lost: this node has no record")
    assert harness.executor.calls == ["release a"]


async def test_stopped_task_without_a_record_is_ignored(harness: RunnerHarness) -> None:
    await harness.put(assignment(row_state=TaskState.FAILED))
    assert not harness.runner.statuses


async def test_task_missing_after_task_host_restart_is_lost(harness: RunnerHarness) -> None:
    await harness.put(assignment())
    harness.executor.report_inventory({})
    await settle()
    assert harness.status().error == "exit status lost: this node no longer has a record of its process"


async def test_malformed_check_does_not_leak_ports(harness: RunnerHarness) -> None:
    refused = SwarmError(Code.INVALID_ARGUMENT, "the image's health check has no command")
    harness.executor.errors["health-plan"] = [refused]
    await harness.put(assignment(ports=(80,)))
    assert (harness.status().state, harness.status().error) == (TaskState.REJECTED, refused.message)
    assert harness.executor.calls[-1] == "release a"
    assert harness.executor.ports == set()


@pytest.mark.parametrize(("read_only", "state"), [(False, TaskState.READY), (True, TaskState.RUNNING)])
async def test_a_task_that_writes_data_waits_for_its_stopping_predecessor(harness, read_only, state):
    mounts = (Mount(source="/srv/db", target="/data", read_only=read_only),)
    harness.executor.exits_on_signal = False
    await harness.put(assignment("old", mounts=mounts))
    await harness.want(TaskState.SHUTDOWN, "old")
    await harness.put(assignment("new", mounts=mounts))
    await harness.clock.advance(5)
    assert harness.status("new").state is state
    harness.executor.exit("old", 0)
    await harness.clock.advance(1)
    assert harness.status("new").state is TaskState.RUNNING


@pytest.mark.parametrize(
    ("delay_s", "kills_at_exit", "is_blamed"), [(1, 2, True), (OOM_BLAME_S, 2, False), (OOM_BLAME_S, 3, True)]
)
async def test_an_oom_kill_of_a_child_is_reported_and_explains_only_a_prompt_exit(
    harness: RunnerHarness, delay_s: float, kills_at_exit: int, is_blamed: bool
) -> None:
    await harness.put(assignment())
    harness.runner.report_oom_kills(lambda _: 2)
    assert (harness.status().oom_kills, harness.status().ready) == (2, True)
    await harness.clock.advance(delay_s)
    harness.executor.exit("a", 1, oom_limit_bytes=1 << 20, oom_kills=kills_at_exit)
    await settle()
    assert (harness.status().error.startswith("out of memory"), harness.status().oom_kills) == (
        is_blamed,
        kills_at_exit,
    )


async def test_tasks_are_scanned_only_after_an_oom_kill_on_the_machine() -> None:
    clock, scans, totals = FakeClock(), [], iter([5, 5, 5, 5, 6, 6, 6, None])
    async with asyncio.TaskGroup() as group:
        has_tasks = asyncio.Event()
        watching = watch_oom_kills(clock, has_tasks, lambda: scans.append(clock.monotonic()), totals.__next__)
        watcher = group.create_task(watching)
        await clock.advance(10 * INTERVAL_S)
        has_tasks.set()
        started_s = clock.monotonic()
        await settle()
        await clock.advance(8 * INTERVAL_S)
        watcher.cancel()
    assert [(at - started_s) / INTERVAL_S for at in scans] == [1, 2, 5, 6, 8]
