"""Services in modes other than replicated, on real nodes."""

from __future__ import annotations

from collections.abc import AsyncIterator
from itertools import pairwise

import msgspec
import pytest
import pytest_asyncio

from swarmpy.errors import SwarmError
from swarmpy.model.spec.service_spec import Placement, ServiceMode, ServiceSpec
from swarmpy.model.states import Availability, ModeKind, NodeState
from swarmpy.model.workload.job import Run
from tests.support.heartbeats import fast_heartbeats
from tests.support.swarm import Swarm, process_spec

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.slow,
    pytest.mark.asyncio(loop_scope="module"),
]

MINUTE_S = 60.0


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def swarm() -> AsyncIterator[Swarm]:
    async with Swarm(3) as swarm:
        job = ("service", "create", "--process", "--name", "tick", "--mode", "replicated-job")
        # A test powers off the node `late`. A run that was assigned to it just then would block the schedule for the
        # five minutes that a job waits for a silent node.
        job += ("--constraint", "node.hostname!=late")
        made = await swarm.manager.cli(*job, "--schedule", "* * * * *", "-e", "PATH=/usr/bin:/bin", "true")
        assert "next run at " in made.out
        yield swarm


def everywhere(name: str, *constraints: str) -> ServiceSpec:
    """Return a global service whose tasks show where they are."""
    spec = process_spec(name, "sh", "-c", "echo at $SWARMPY_TASK_SLOT; exec sleep 1000", env=("PATH=/usr/bin:/bin",))
    task = msgspec.structs.replace(spec.task, placement=Placement(constraints=constraints))
    return msgspec.structs.replace(spec, task=task, mode=ServiceMode(kind=ModeKind.GLOBAL))


async def places(swarm: Swarm, service: str, count: int) -> set[str]:
    """Return the names of the nodes that have the service's task, once that are so many."""
    names = {node.id: node.name for node in await swarm.client.nodes.list()}
    return {names[task.node_id] for task in await swarm.running(service, count)}


async def test_a_global_service_follows_the_nodes(swarm: Swarm) -> None:
    first, second, third = (node.name for node in swarm.nodes)
    await swarm.create(everywhere("agent"))
    assert await places(swarm, "agent", 3) == {first, second, third}

    await swarm.set_availability(second, Availability.DRAIN)
    assert await places(swarm, "agent", 2) == {first, third}
    await swarm.set_availability(second, Availability.PAUSE)
    listed = await swarm.client.services.get("agent")
    assert (listed.status.running, listed.status.desired) == (2, 2)
    await swarm.set_availability(second, Availability.ACTIVE)
    assert await places(swarm, "agent", 3) == {first, second, third}

    late = await swarm.add("late")
    await swarm.join([late])
    assert await places(swarm, "agent", 4) == {first, second, third, "late"}
    async with fast_heartbeats(swarm):
        late.power_off()
        await swarm.wait_for_node_state("late", NodeState.DOWN)
    listed = await swarm.client.services.get("agent")
    assert listed.status.running == 3, "nobody knows what a silent node does"
    updated = await swarm.manager.cli("service", "update", "--env-add", "NEW=1", "agent")
    assert updated.status == 0, "an update does not wait for it"
    await swarm.remove("agent")


async def test_global_tasks_are_named_after_their_nodes(swarm: Swarm) -> None:
    await swarm.create(everywhere("named", "node.role==manager"))
    (task,) = await swarm.running("named", 1)
    shown = await swarm.manager.cli("service", "ps", "named", "--format", "{{.Name}} {{.Node}}")
    assert shown.out == f"named.{task.node_id} {swarm.manager.name}\n"
    of_own_node = await swarm.manager.cli(
        "service", "ps", "named", "-f", "node=self", "--format", "{{.Name}} {{.Node}}"
    )
    assert of_own_node.out == shown.out
    output = await swarm.manager.cli("service", "logs", "--raw", f"named.{task.node_id}")
    assert output.out == f"at {task.node_id}\n"
    await swarm.remove("named")


async def test_node_labels_constrain_global_tasks(swarm: Swarm) -> None:
    await swarm.create(everywhere("edge", "node.labels.edge==yes"))
    row = await swarm.client.nodes.get(swarm.nodes[1].name)
    await swarm.client.nodes.update(row, msgspec.structs.replace(row.spec, labels={"edge": "yes"}))
    assert await places(swarm, "edge", 1) == {swarm.nodes[1].name}
    row = await swarm.client.nodes.get(swarm.nodes[1].name)
    await swarm.client.nodes.update(row, msgspec.structs.replace(row.spec, labels={}))
    await swarm.running("edge", 0)
    await swarm.remove("edge")


async def test_cli_waits_until_a_job_completes_or_fails(swarm: Swarm) -> None:
    cli = swarm.manager.cli
    job = ("service", "create", "--process", "-e", "PATH=/usr/bin:/bin", "--mode", "replicated-job")
    made = await cli(*job, "--name", "count", "--replicas", "5", "--max-concurrent", "2", "sh", "-c", "sleep 0.2")
    assert made.out.endswith("job complete\n")
    listed = await cli("service", "ls", "-f", "name=count", "--format", "{{.Mode}} {{.Replicas}}")
    assert listed.out == "replicated job 0/2 (5/5 completed)\n"
    again = await cli("service", "update", "--force", "count")
    assert "5 out of 5 tasks completed, 0 active (run 2)" in again.out

    failed = await cli(*job, "--name", "broken", "--restart-max-attempts", "1", "sh", "-c", "exit 3", check=False)
    assert failed.status == 1
    assert "job broken, run 1: 1 of 1 tasks failed; task 1: exited with code 3" in failed.err
    for name in ("count", "broken"):
        await swarm.remove(name)


async def test_a_timeout_stops_a_job_that_hangs(swarm: Swarm) -> None:
    cli = swarm.manager.cli
    job = ("service", "create", "--process", "-e", "PATH=/usr/bin:/bin", "--mode", "replicated-job", "--name", "hangs")
    failed = await cli(*job, "--job-timeout", "2s", "sleep", "86400", check=False)
    assert failed.status == 1 and "job hangs, run 1: did not finish within its timeout of 2s" in failed.err

    async def has_stopped() -> bool:
        return all(task.state.is_stopped for task in await swarm.tasks("hangs"))

    await swarm.until(has_stopped, what="its task has stopped")
    assert "service hangs failed in run 1" in (await cli("alert", "issues", check=False)).out
    await swarm.remove("hangs")


async def test_schedule_continues_after_a_manager_restart(swarm: Swarm) -> None:
    before = (await swarm.client.services.get("tick")).service.runs
    swarm.manager.kill("manager")

    async def ran() -> tuple[Run, ...] | None:
        try:
            runs = (await swarm.client.services.get("tick")).service.runs
        except SwarmError:
            return None
        return runs if len(runs) > len(before) and not runs[-1].is_active else None

    runs = await swarm.until(ran, what="it has run again", deadline_s=1.5 * MINUTE_S)
    assert not runs[0].due_at % MINUTE_S
    assert {later.due_at - run.due_at for run, later in pairwise(runs)} <= {MINUTE_S}, "none is lost, none is double"


async def test_a_global_job_runs_once_on_each_node(swarm: Swarm) -> None:
    once = everywhere("once")
    task = msgspec.structs.replace(once.task, container=msgspec.structs.replace(once.task.container, command=("true",)))
    await swarm.create(msgspec.structs.replace(once, task=task, mode=ServiceMode(kind=ModeKind.GLOBAL_JOB)))

    async def done() -> bool:
        status = (await swarm.client.services.get("once")).status
        return (status.completed, status.desired) == (3, 0)

    await swarm.until(done, what="it has run on each node")
    assert len({task.node_id for task in await swarm.tasks("once")}) == 3
    await swarm.remove("once")
