"""The task runner on a disk that is read-only or stalled."""

import pytest

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.states import RestartCondition, TaskState
from swarmpy.reasons import Reason
from tests.unit.worker.task.test_local_restarts import crash, restartable
from tests.unit.worker.task.test_runner import assignment, runner_harness

READ_ONLY = precondition("the disk is read-only", Reason.PROGRAM_FAULT)
STALLED = SwarmError(Code.UNAVAILABLE, "waiting for this node's disk", reason=Reason.PROGRAM_FAULT)


class Disk:
    error: SwarmError | None = None

    async def wait_for_write(self) -> SwarmError | None:
        if self.error is STALLED:
            raise STALLED
        return self.error


@pytest.mark.parametrize(
    ("task", "error", "is_excused"),
    [
        (restartable(), READ_ONLY, True),
        (restartable(), STALLED, True),
        (restartable(), None, False),
        (restartable(condition=RestartCondition.NONE), READ_ONLY, False),
        (assignment(), READ_ONLY, False),
    ],
    ids=["read-only", "stalled", "working disk", "never restarted", "job"],
)
async def test_a_crash_is_blamed_on_a_failed_disk_only_if_the_task_may_run_again(task, error, is_excused):
    disk = Disk()
    async with runner_harness(wait_for_disk=disk.wait_for_write) as node:
        await node.put(task)
        disk.error = error
        await crash(node)
        await node.acknowledge_all()
        assert node.status().state is TaskState.FAILED
        assert (node.status().reason == Reason.PROGRAM_FAULT) is is_excused


async def test_a_new_task_waits_for_a_stalled_disk_and_then_starts_once():
    disk = Disk()
    disk.error = STALLED
    async with runner_harness(wait_for_disk=disk.wait_for_write) as node:
        await node.put(assignment())
        await node.clock.advance(600)
        assert (node.status().reason, node.executor.calls) == (Reason.PROGRAM_FAULT, [])
        disk.error = None
        await node.clock.advance(10)
        assert (node.status().state, node.status().reason) == (TaskState.RUNNING, "")
        assert node.executor.calls == ["prepare a", "start a"]
