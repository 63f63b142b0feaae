"""Calls to another node through a manager: the `--node` flag, a leader change and a lost node."""

from __future__ import annotations

import json

import pytest
import pytest_asyncio

from swarmpy.client.sessions import Output
from swarmpy.errors import Code, SwarmError
from swarmpy.model.states import NodeRole
from tests.support.overlay_swarm import IMAGE, SLEEP, OverlaySwarm

pytestmark = [pytest.mark.e2e, pytest.mark.needs("containers", "ip", "nft"), pytest.mark.asyncio(loop_scope="module")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def swarm():
    """Three managers, and the worker node2, which runs the service `web`."""
    async with OverlaySwarm(2) as started:
        await started.join([await started.add("node3"), await started.add("node4")], NodeRole.MANAGER)
        options = ("--detach", "--no-resolve-image", "--constraint", "node.role==worker")
        await started.manager.cli("service", "create", "--name", "web", *options, IMAGE, *SLEEP)
        await started.running("web", 1)
        yield started


async def follower_of(swarm):
    leader = await swarm.leader()
    return next(node for node in swarm.managers if node is not leader)


async def test_node_flag_acts_on_that_node_only(swarm):
    manager, worker = await follower_of(swarm), swarm[1]

    async def remote(line, **options):
        return await manager.cli(*line.split(), "--node", "node2", **options)

    await manager.cli("volume", "create", "local")
    await remote("volume create remote")
    await worker.cli("create", "--name", "stopped", IMAGE, "true")
    await worker.cli("network", "create", "--scope", "local", "unused")
    await manager.cli("network", "create", "--driver", "overlay", "shared")
    for line in ("ps -a --format {{.Names}}", "image ls -q", f"image inspect {IMAGE}", "volume inspect remote"):
        assert (await remote(line)).out == (await worker.cli(*line.split())).out != ""
    assert json.loads((await remote("system df --format json")).out.splitlines()[1])["TotalCount"] == 2
    assert "remote" in (await remote("system df -v")).out

    pruned = (await remote("system prune", stdin=b"y\n")).out
    assert pruned.startswith("On node node2:")
    assert "Deleted Networks:\nunused\n" in pruned
    assert "shared" not in pruned
    assert "stopped" not in (await remote("ps -a")).out
    assert "remote" in (await remote("volume prune -af")).out
    assert (await manager.cli("volume", "ls", "-q")).out == "local\n"


@pytest.mark.parametrize(("node", "status", "message"), [("", 2, "--node is empty"), ("nöde", 1, "no such node: nöde")])
async def test_bad_node_is_an_error_even_if_missing_objects_are_not(swarm, node, status, message):
    output = await swarm.manager.cli("image", "rm", "--force", "--node", node, IMAGE, check=False)
    assert output.status == status
    assert message in output.err


async def test_standalone_containers_cannot_be_entered(swarm):
    await swarm[1].cli("run", "--detach", "--name", "private", IMAGE, *SLEEP)
    with pytest.raises(SwarmError, match="standalone container") as raised:
        await swarm.client.on_node("node2").containers.stat("private", "/")
    assert raised.value.code is Code.PERMISSION_DENIED
    await swarm[1].cli("rm", "--force", "private")


async def test_session_survives_a_leader_change_and_ends_with_its_worker(swarm):
    (task,) = await swarm.running("web", 1)
    leader, node = await swarm.leader(), (await follower_of(swarm)).client.on_node("node2")
    async with await node.containers.exec(task.id, ["cat"], stdin=True) as session:
        events = session.events()
        await anext(events)
        leader.kill("manager")
        assert [container.id for container in await node.containers.list()] == [task.id]  # waits for the new leader
        await session.send_input(b"still here")
        assert await anext(events) == Output(data=b"still here")
        swarm[1].kill("worker")
        with pytest.raises(SwarmError, match="lost the connection to node node2"):
            await anext(events)
    await swarm[1].ready()
