"""Retries of task operations, their status messages, and giving up."""

from __future__ import annotations

from collections.abc import AsyncIterator

import msgspec
import pytest
from structlog.testing import capture_logs

from scripts.cluster.simulated_worker import MemoryJournal
from swarmpy.errors import Code, SwarmError
from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import TaskStatus
from swarmpy.reasons import Reason
from swarmpy.worker.assignments import AssignmentChanges
from swarmpy.worker.task.journal import TaskRecord
from swarmpy.worker.task.operations import RETRY_TIMEOUT_S
from swarmpy.worker.task.tracked_task import recover_task
from tests.support.clock import settle
from tests.unit.worker.task.test_runner import FOUND, HERE, RunnerHarness, assignment, record, runner_harness


@pytest.fixture
async def harness() -> AsyncIterator[RunnerHarness]:
    async with runner_harness() as harness:
        yield harness


async def test_temporary_errors_are_retried_and_reported(harness: RunnerHarness) -> None:
    harness.executor.errors["start"] = [SwarmError(Code.UNAVAILABLE, "no task host")] * 3
    await harness.put(assignment())
    assert harness.status().not_ready_reason == "no task host"
    await harness.clock.advance(30.0)
    assert harness.status().state is TaskState.RUNNING
    assert harness.executor.calls.count("start a") == 4


@pytest.mark.parametrize(
    ("code", "failures", "warnings"),
    [(Code.UNAVAILABLE, 1, 0), (Code.UNAVAILABLE, 5, 1), (Code.INTERNAL, 1, 1), (Code.INTERNAL, 5, 1)],
)
async def test_single_transient_failure_logs_no_warning(
    harness: RunnerHarness, code: Code, failures: int, warnings: int
) -> None:
    await harness.put(assignment())
    harness.executor.errors["release"] = [SwarmError(code, "no task host")] * failures
    with capture_logs() as said:
        harness.executor.exit("a", 0)
        await harness.clock.advance(60.0)
    assert not harness.executor.errors["release"]
    assert len([entry for entry in said if entry["log_level"] == "warning"]) == warnings


async def test_process_started_despite_a_start_error_is_adopted(harness: RunnerHarness) -> None:
    """Its host may die between the two: what it says when it is back is all that the worker hears of the process."""
    harness.executor.errors["start"] = [SwarmError(Code.UNAVAILABLE, "no task host")] * 99
    await harness.put(assignment())
    harness.executor.report_inventory({"a": FOUND})
    await harness.clock.advance(1.0)
    assert (harness.status().state, harness.status().pid) == (TaskState.RUNNING, FOUND.started.pid)
    assert (harness.status().message, harness.status().not_ready_reason) == ("running", "")


@pytest.mark.parametrize(("call", "state"), [("prepare", TaskState.PREPARING), ("start", TaskState.STARTING)])
async def test_retry_status_has_the_reason_and_start_time(harness: RunnerHarness, call: str, state: TaskState) -> None:
    harness.executor.errors[call] = [SwarmError(Code.UNAVAILABLE, "registry: too many requests")] * 3
    began = harness.clock.now()
    await harness.put(assignment())
    told = harness.status()
    assert (told.state, told.at, told.not_ready_reason) == (state, began, "registry: too many requests")
    harness.executor.errors[call][0] = SwarmError(Code.UNAVAILABLE, "registry: no answer")
    while harness.executor.calls.count(f"{call} a") < 2:
        await harness.clock.advance(0.1)
    assert (harness.status().at, harness.status().not_ready_reason) == (began, "registry: no answer")
    await harness.clock.advance(30.0)
    assert (harness.status().state, harness.status().ready, harness.status().not_ready_reason) == (
        TaskState.RUNNING,
        True,
        "",
    )
    assert harness.status().at > began


async def test_persistent_failure_gives_up_for_rescheduling(harness: RunnerHarness) -> None:
    harness.executor.errors["prepare"] = [SwarmError(Code.UNAVAILABLE, "no answer")] * 99
    await harness.put(assignment())
    await harness.clock.advance(RETRY_TIMEOUT_S - 1)
    assert harness.status().state is TaskState.PREPARING
    await harness.clock.advance(10)
    told = harness.status()
    assert (told.state, told.error, told.not_ready_reason) == (TaskState.REJECTED, "no answer", "no answer")


async def test_process_starts_and_local_tasks_never_give_up(harness: RunnerHarness) -> None:
    """A process whose host is away may run: nobody else is to begin it. What a user started is his to give up."""
    harness.executor.errors["start"] = [SwarmError(Code.UNAVAILABLE, "no task host")] * 99
    await harness.put(assignment())
    harness.executor.errors["prepare"] = [
        SwarmError(Code.UNAVAILABLE, "port 80 is busy", reason=Reason.HELD_BY_OTHER_TASK)
    ] * 99
    await harness.put(assignment("c"))
    local = msgspec.structs.replace(assignment("b"), local=True)
    await harness.put(local)
    await harness.clock.advance(RETRY_TIMEOUT_S + 10)
    assert harness.status().state is TaskState.STARTING
    assert harness.runner.status("b").state is TaskState.PREPARING
    assert harness.status("c").state is TaskState.PREPARING, "it has the port once the one before it has ended"


@pytest.mark.parametrize("operation", ["prepare", "start"])
async def test_a_program_fault_rejects_a_service_task_and_delays_a_local_one(harness, operation):
    fault = SwarmError(Code.FAILED_PRECONDITION, "runc is missing", reason=Reason.PROGRAM_FAULT)
    harness.executor.errors[operation] = [fault] * 99
    await harness.put(assignment(), msgspec.structs.replace(assignment("b"), local=True))
    status = harness.status()
    assert (status.state, status.not_ready_reason, status.reason) == (TaskState.REJECTED, fault.message, fault.reason)
    await harness.clock.advance(RETRY_TIMEOUT_S + 10)
    harness.executor.errors.clear()
    await harness.clock.advance(10)
    assert harness.runner.status("b").state is TaskState.RUNNING


async def test_running_preparation_reports_its_retries(harness: RunnerHarness) -> None:
    harness.executor.pulled.clear()
    await harness.put(assignment())
    listener = harness.executor.listener
    assert listener is not None
    listener.delayed("a", "no answer")
    assert (harness.status().state, harness.status().not_ready_reason) == (TaskState.PREPARING, "no answer")
    listener.delayed("a", "")
    assert harness.status().not_ready_reason == ""
    harness.executor.pulled.set()
    await settle()
    assert harness.status().state is TaskState.RUNNING
    listener.delayed("a", "said too late")
    assert harness.status().not_ready_reason == ""


async def test_stalled_preparation_gives_up(harness: RunnerHarness) -> None:
    harness.executor.pulled.clear()
    await harness.put(assignment(), assignment("b"))
    listener = harness.executor.listener
    assert listener is not None
    listener.delayed("a", "wait an hour")
    listener.delayed("b", "wait an hour")
    await harness.clock.advance(RETRY_TIMEOUT_S / 2)
    listener.delayed("b", "")
    await harness.clock.advance(RETRY_TIMEOUT_S / 2)
    assert (harness.status().state, harness.status().error) == (TaskState.REJECTED, "wait an hour")
    assert harness.status("b").state is TaskState.PREPARING


@pytest.mark.parametrize("removed", [True, False])
async def test_preparation_is_cancelled_when_the_task_is_withdrawn(harness: RunnerHarness, *, removed: bool) -> None:
    harness.executor.pulled.clear()
    await harness.put(assignment())
    if removed:
        harness.runner.apply(AssignmentChanges(removed=("a",)))
        await settle()
    else:
        await harness.want(TaskState.SHUTDOWN)
    assert harness.status().state is TaskState.SHUTDOWN
    assert harness.executor.calls == ["prepare a", "release a"]


def test_recovered_start_delay_is_not_used_as_check_output() -> None:
    waited = TaskStatus(state=TaskState.STARTING, not_ready_reason="no task host")
    held = recover_task(record(TaskState.STARTING, status=waited), boot_id="boot", data_addr=HERE, now_s=0.0)
    assert held.health.not_ready_reason == ""


async def test_a_task_that_is_retried_can_be_stopped(harness: RunnerHarness) -> None:
    harness.executor.errors["start"] = [SwarmError(Code.UNAVAILABLE, "no task host")] * 100
    await harness.put(assignment())
    await harness.want(TaskState.SHUTDOWN)
    assert harness.status().state is TaskState.SHUTDOWN


async def test_cleanup_is_retried(harness: RunnerHarness) -> None:
    harness.executor.errors["release"] = [SwarmError(Code.UNAVAILABLE, "busy"), OSError(16, "busy")]
    await harness.put(assignment())
    harness.executor.exit("a", 0)
    await harness.clock.advance(10.0)
    assert harness.executor.calls.count("release a") == 3


class FullJournal(MemoryJournal):
    """A journal whose disk can be full."""

    full: SwarmError | None = None

    def save(self, record: TaskRecord) -> None:
        if self.full is not None:
            raise self.full
        super().save(record)


async def test_full_disk_rejects_before_start_and_delays_release() -> None:
    journal = FullJournal()
    async with runner_harness(journal=journal) as harness:
        await harness.put(assignment("ran"))
        journal.full = SwarmError(Code.RESOURCE_EXHAUSTED, "cannot write the task journal: no space left")
        await harness.put(assignment("late"))
        assert (harness.status("late").state, harness.status("late").error) == (
            TaskState.REJECTED,
            journal.full.message,
        )
        harness.executor.exit("ran", 0)
        await settle()
        assert harness.status("ran").state is TaskState.COMPLETE
        assert "release ran" not in harness.executor.calls  # the exit status is in the task host only
        journal.full = None
        await harness.clock.advance(20.0)
        assert "release ran" in harness.executor.calls
        assert journal.records["ran"].status.state is TaskState.COMPLETE


async def test_full_disk_delays_a_release_only_until_the_manager_has_the_status() -> None:
    journal = FullJournal()
    async with runner_harness(journal=journal) as harness:
        await harness.put(assignment("ran"))
        journal.full = SwarmError(Code.RESOURCE_EXHAUSTED, "cannot write the task journal: no space left")
        harness.executor.exit("ran", 0)
        await settle()
        await harness.acknowledge_all()
        await harness.clock.advance(20.0)
        assert "release ran" in harness.executor.calls
        assert "ran" not in journal.records, "the next worker must not take the task for unfinished"


async def test_full_disk_does_not_block_a_removed_task() -> None:
    journal = FullJournal()
    async with runner_harness(journal=journal) as harness:
        await harness.put(assignment("ran"))
        journal.full = SwarmError(Code.RESOURCE_EXHAUSTED, "cannot write the task journal: no space left")
        harness.executor.exit("ran", 0)
        await settle()
        assert "release ran" not in harness.executor.calls
        harness.runner.apply(AssignmentChanges(removed=("ran",)))
        await harness.clock.advance(20.0)
        assert harness.executor.calls[-1] == "release ran"
        await harness.acknowledge_all()
        assert harness.executor.calls[-1] == "remove ran"
        assert "ran" not in journal.records


@pytest.mark.parametrize(
    ("texts", "reason"),
    [
        ({"error": "out of memory: killed at limit 8 MiB"}, Reason.OUT_OF_MEMORY),
        ({"error": "command not found: the image has no 'x'"}, Reason.COMMAND_NOT_FOUND),
        ({"error": "command 'x' of the image is not executable; set its x bit"}, Reason.COMMAND_NOT_EXECUTABLE),
        ({"not_ready_reason": "unhealthy: exit 1"}, Reason.UNHEALTHY),
        ({"not_ready_reason": "gpu=1 is reserved, and another task here still has it"}, Reason.HELD_BY_OTHER_TASK),
        ({"error": "exited with code 1"}, Reason.NONE),
    ],
)
def test_journal_record_of_a_released_worker_gets_its_reason(texts, reason) -> None:
    status = TaskStatus(state=TaskState.RUNNING, **texts)
    held = recover_task(record(TaskState.RUNNING, status=status), boot_id="boot", data_addr=HERE, now_s=0.0)
    assert held.status.reason == reason
