"""Root CA rotation and autolock on a running swarm."""

from __future__ import annotations

import asyncio

import pytest

from scripts.cluster import Node
from swarmpy.errors import Code, SwarmError
from swarmpy.security import identity as identities
from tests.support.swarm import Swarm, process_spec

pytestmark = [pytest.mark.e2e]


async def start_anew(node: Node) -> None:
    """Stop and start everything of a node but its tasks."""
    await node.close()
    with node.supervisor() as supervisor:
        supervisor.shutdown(tasks=False)
    assert node.daemon is not None
    await asyncio.to_thread(node.daemon.wait, 60)
    node.start()
    await node.ready()


async def test_nodes_and_tasks_survive_ca_rotation_and_autolock() -> None:
    async with Swarm(2) as swarm:
        manager, worker = swarm.nodes
        await swarm.create(process_spec("web", "sleep", "1000", replicas=2))
        before = {task.id: task.pid for task in await swarm.running("web", 2)}
        old = (await swarm.join_tokens()).worker

        output = await manager.cli("swarm", "ca", "--rotate")
        assert "rotated CA certificates:   2/2 nodes" in output.out
        assert output.out.endswith((await manager.cli("swarm", "ca")).out)
        roots = {
            found.trusted_root_digest for node in swarm.nodes if (found := identities.load(node.state_dir)) is not None
        }
        assert roots == {(await swarm.client.cluster.get()).cluster.root_ca.digest}
        assert "session_ended" not in manager.log() + worker.log()
        new = await swarm.add("node3")
        refused = await new.cli("swarm", "join", "--token", old, swarm.join_address, check=False)
        assert "predates the rotation of its root certificate" in refused.err
        await swarm.join([new])

        shown = await manager.cli("swarm", "update", "--autolock")
        key = (await manager.cli("swarm", "unlock-key", "-q")).out.strip()
        assert key in shown.out

        async def is_locked() -> bool:
            row = next(one for one in await swarm.list_nodes() if one.manager is not None)
            return row.security is not None and bool(row.security.unlock_key)

        await swarm.until(is_locked, what="the manager's keys are locked")
        await start_anew(manager)
        refused = await manager.cli("node", "ls", check=False)
        assert (refused.status, "needs to be unlocked before it can be used" in refused.err) == (1, True)
        assert "Session: locked" in (await manager.cli("info")).out
        with pytest.raises(SwarmError) as caught:
            await manager.client.node.unlock("SWMKEY-1-" + "A" * 43)
        assert caught.value.code is Code.PERMISSION_DENIED
        await manager.client.node.unlock(key)
        assert {task.id: task.pid for task in await swarm.running("web", 2)} == before

        # What dies by itself finds the key where swarmpyd keeps it.
        for name in ("manager", "worker"):
            manager.kill(name)
        await manager.ready()
        assert {task.id: task.pid for task in await swarm.running("web", 2)} == before
