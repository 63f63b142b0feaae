"""Exclusive allocation of a node's named resources to tasks."""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.model.cluster.node import Platform
from swarmpy.model.spec.service_spec import Resources
from swarmpy.model.states import TaskState
from swarmpy.reasons import Reason
from swarmpy.worker.assignments import Assignment, AssignmentChanges
from swarmpy.worker.executor.plan import identity_env
from swarmpy.worker.machine.node import NodeInfoForTasks
from tests.support.clock import settle
from tests.unit.worker.task.test_runner import FOUND, RunnerHarness, assignment, runner_harness

NODE = NodeInfoForTasks("n1", "host-a", Platform(), "127.0.0.2")
NAMES: dict[str, int | tuple[str, ...]] = {"gpu": ("GPU-1", "GPU-2", "GPU-3"), "seat": 9}


def wants(task_id: str, amount: int, slot: int = 0, **fields: object) -> Assignment:
    asked = assignment(task_id)
    task = replace(asked.version.task, reservations=Resources(generic={"gpu": amount, "seat": 4}))
    return replace(asked, version=replace(asked.version, task=task), slot=slot or ord(task_id), **fields)


def seen(harness: RunnerHarness, task_id: str) -> str:
    return identity_env(harness.runner.assignments[task_id], NODE)["DOCKER_RESOURCE_GPU"]


async def test_each_name_is_allocated_to_one_task() -> None:
    async with runner_harness() as harness:
        harness.runner.operations.resources.set_available(NAMES)
        await harness.put(wants("a", 1), wants("b", 2))
        assert (seen(harness, "a"), seen(harness, "b")) == ("GPU-1", "GPU-2,GPU-3")
        assert identity_env(harness.runner.assignments["a"], NODE)["DOCKER_RESOURCE_SEAT"] == "4"
        await harness.put(wants("c", 1), wants("d", 0))
        assert seen(harness, "d") == "GPU-1,GPU-2,GPU-3", "it shares them"
        assert harness.status("c").not_ready_reason == "gpu=1 is reserved, and another task here still has it"
        assert harness.status("c").reason == Reason.HELD_BY_OTHER_TASK
        harness.executor.exit("a", 0)
        await harness.clock.advance(10.0)
        assert seen(harness, "c") == "GPU-1"


async def test_stop_first_successor_reuses_its_predecessors_resources() -> None:
    async with runner_harness() as harness:
        harness.runner.operations.resources.set_available(NAMES)
        await harness.put(wants("a", 3, slot=1), wants("b", 3, slot=1, desired_state=TaskState.READY))
        assert harness.status("b").state is TaskState.READY
        assert seen(harness, "a") == seen(harness, "b")


async def test_allocations_survive_a_worker_restart() -> None:
    async with runner_harness() as harness:
        harness.runner.operations.resources.set_available(NAMES)
        await harness.put(wants("a", 2))
        journal = harness.journal
    async with runner_harness(journal=journal, a=FOUND) as harness:
        harness.runner.operations.resources.set_available(NAMES)
        harness.runner.apply(AssignmentChanges(put=(wants("b", 1),)))
        await settle()
        assert (seen(harness, "a"), seen(harness, "b")) == ("GPU-1,GPU-2", "GPU-3")
