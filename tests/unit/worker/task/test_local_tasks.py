"""Local tasks (standalone containers): invisible to the cluster, and restartable."""

from __future__ import annotations

import msgspec

from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import TaskStatus
from swarmpy.worker.assignments import Assignment, AssignmentChanges
from tests.support.clock import settle
from tests.unit.worker.task.test_runner import FOUND, PORTS, RunnerHarness, assignment, record, runner_harness


def local(task_id: str = "a", *, run: int = 1, desired: TaskState = TaskState.RUNNING) -> Assignment:
    return msgspec.structs.replace(assignment(task_id), local=True, run=run, desired_state=desired)


def listen(harness: RunnerHarness) -> list[tuple[str, TaskState]]:
    heard: list[tuple[str, TaskState]] = []

    class Listener:
        def on_task_status(self, task_id: str, status: TaskStatus) -> None:
            heard.append((task_id, status.state))

        def on_task_released(self, task_id: str) -> None: ...

    harness.runner.subscribe(Listener())
    return heard


async def test_local_task_is_not_reported_to_the_cluster() -> None:
    async with runner_harness() as harness:
        heard = listen(harness)
        await harness.put(local("a"), assignment("b"))
        assert heard[-1] == ("a", TaskState.RUNNING)
        assert set(harness.runner.assignments) == set(harness.runner.statuses) == {"b"}
        assert (harness.runner.local_run("a"), harness.runner.local_run("b")) == (1, 0)
        batch = harness.runner.reports.next_batch()
        assert batch is not None
        assert set(batch[1]) == {"b"}


async def test_local_task_can_run_again_after_stopping() -> None:
    async with runner_harness() as harness:
        heard = listen(harness)
        await harness.put(local(run=1))
        assert not harness.runner.is_released("a")
        harness.executor.exit("a", 3)
        await settle()
        assert heard[-1] == ("a", TaskState.FAILED)
        assert harness.runner.is_released("a")
        await harness.put(local(run=2))
        assert [state for _, state in heard if state >= TaskState.RUNNING] == [
            TaskState.RUNNING,
            TaskState.FAILED,
            TaskState.RUNNING,
        ]


async def test_local_task_is_removed_without_acknowledgement() -> None:
    async with runner_harness() as harness:
        await harness.put(local())
        harness.executor.exit("a", 0)
        await settle()
        harness.runner.apply(AssignmentChanges(removed=("a",)))
        await settle()
        assert harness.runner.status("a") is None
        assert harness.journal.records == {}
        assert harness.runner.is_released("a")


async def test_next_worker_recovers_and_removes_a_stopped_task() -> None:
    async with runner_harness() as harness:
        await harness.put(local())
        harness.executor.exit("a", 0)
        await settle()
        journal = harness.journal
    async with runner_harness(journal=journal) as harness:
        assert harness.runner.status("a").state is TaskState.COMPLETE
        assert harness.runner.reports.next_batch() is None
        harness.runner.apply(AssignmentChanges(removed=("a",)))
        await settle()
        assert harness.journal.records == {}


async def test_release_does_not_free_a_port_reused_by_another_task() -> None:
    ended = TaskStatus(state=TaskState.COMPLETE, host_ports=PORTS)
    running = TaskStatus(state=TaskState.RUNNING, pid=9, host_ports=PORTS)
    former, present = record(ended.state, status=ended), record(running.state, status=running, assignment=local("b"))
    async with runner_harness(former, present, b=FOUND) as harness:
        assert harness.executor.calls == ["reattach b", "release a"]
        assert harness.executor.ports == set(PORTS)
