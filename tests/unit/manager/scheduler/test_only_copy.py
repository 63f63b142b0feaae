"""A service with `at_most_one` under the real orchestrator, scheduler and reaper."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from swarmpy.manager.api.service_writes import remove_service
from swarmpy.manager.store.tables import NODES, TASKS
from swarmpy.model.cluster.node import AbsenceCause
from swarmpy.model.states import NodeState
from tests.support.cluster import service_spec
from tests.support.store import put
from tests.support.volume_swarm import start_on_c, three_nodes

CLOCK = replace(service_spec("clock", replicas=1), at_most_one=True)


def copies(swarm):
    """Return the nodes of the tasks that may be running."""
    tasks = swarm.store.view().all(TASKS)
    return sorted(task.node_id for task in tasks if task.occupies_node and task.ready_since)


async def confirm_off(swarm, name):
    node = swarm.store.view().get(NODES, name)
    await put(swarm.store, NODES, replace(node, absence=replace(node.absence, cause=AbsenceCause.OFF)))
    await swarm.settle()


async def reconnect(swarm, name):
    await swarm.set_node(name, state=NodeState.READY)


@pytest.mark.parametrize("end_wait", [confirm_off, reconnect])
@pytest.mark.parametrize("is_removed_first", [True, False], ids=["before the node is down", "afterwards"])
async def test_a_service_that_is_created_again_waits_for_the_removed_one(end_wait, is_removed_first):
    async with three_nodes() as swarm:
        await start_on_c(swarm, CLOCK)
        if not is_removed_first:
            await swarm.set_node("c", state=NodeState.DOWN)
        await swarm.store.update(lambda tx: remove_service(tx, swarm.service("clock"), "", swarm.clock.now()))
        await swarm.set_node("c", state=NodeState.DOWN)
        await swarm.deploy(CLOCK, "second")
        assert copies(swarm) == ["c"]
        assert swarm.newest("second").pending_reason.endswith("run `swarmpy node confirm-off c`")

        await end_wait(swarm, "c")
        assert copies(swarm) == swarm.nodes("second") == ["a"]


@pytest.mark.parametrize("end_wait", [confirm_off, reconnect])
async def test_a_replica_that_is_scaled_away_on_a_silent_node_is_waited_for(end_wait):
    async with three_nodes() as swarm:
        await swarm.deploy(service_spec("clock", replicas=3))
        await swarm.change_node("c", state=NodeState.DOWN)
        await swarm.deploy(replace(service_spec("clock", replicas=0), at_most_one=True))
        await swarm.deploy(CLOCK)
        assert copies(swarm) == ["c"]

        await end_wait(swarm, "c")
        assert copies(swarm) == swarm.nodes("clock") == ["a"]


async def test_the_row_of_an_ordinary_service_is_not_kept():
    async with three_nodes() as swarm:
        await start_on_c(swarm, service_spec("clock", replicas=1))
        await swarm.set_node("c", state=NodeState.DOWN)
        await swarm.store.update(lambda tx: remove_service(tx, swarm.service("clock"), "", swarm.clock.now()))
        await swarm.settle()
        assert not swarm.store.view().all(TASKS)
