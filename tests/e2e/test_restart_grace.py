"""A swarmpyd that stays stopped for longer than the heartbeat timeout keeps its tasks, and they keep serving."""

from __future__ import annotations

import asyncio

import pytest

from scripts.cluster import Node, until
from swarmpy.model.states import NodeState
from tests.e2e.test_service_discovery import addresses
from tests.support.swarm import Swarm, query_whoami, whoami_spec

pytestmark = pytest.mark.e2e

PORT = 8080
HEARTBEAT_S = 0.5


async def stop_without_tasks(node: Node) -> None:
    await node.close()
    with node.supervisor() as supervisor:
        supervisor.shutdown(tasks=False)
    await asyncio.to_thread(node.daemon.wait, 30)


async def test_tasks_survive_a_slow_restart_of_a_worker_and_of_the_only_manager() -> None:
    async with Swarm(2) as swarm:
        manager, worker = swarm.nodes
        await swarm.create(whoami_spec("web", PORT, replicas=2))
        before = {task.id for task in await swarm.running("web", 2)}

        async def knows_both_tasks() -> bool:
            return len(await addresses(worker, "tasks.web.swarm")) == 2

        await until(knows_both_tasks, what="the worker has the endpoints")
        await manager.cli("swarm", "update", "--dispatcher-heartbeat", f"{HEARTBEAT_S}s")
        data_plane = worker.pid("dataplane")
        await stop_without_tasks(worker)
        await asyncio.sleep(4 * HEARTBEAT_S)
        assert "Restarting" in (await manager.cli("node", "ls")).out
        for node in swarm.nodes * 2:
            assert await query_whoami(node.address, PORT)

        await stop_without_tasks(manager)
        assert "restart_announced" in manager.log()
        manager.start()
        await manager.ready()
        await swarm.wait_for_node_state(manager.name, NodeState.READY)
        await asyncio.sleep(7 * HEARTBEAT_S)
        assert "Restarting" in (await manager.cli("node", "ls")).out

        worker.start()
        await worker.ready()
        await swarm.wait_for_node_state(worker.name, NodeState.READY)
        assert {task.id for task in await swarm.tasks("web") if task.is_wanted} == before
        assert await query_whoami(worker.address, PORT)

        async def has_new_data_plane() -> bool:
            return worker.pids().get("dataplane", data_plane) != data_plane

        await until(has_new_data_plane, what="the data plane is replaced")
        await stop_without_tasks(worker)  # once more, so that the next swarmpyd reattaches to the task host
        worker.start()
        await worker.ready()
        await swarm.wait_for_node_state(worker.name, NodeState.READY)
        await worker.close()
        worker.terminate()
        assert await asyncio.to_thread(worker.wait_stopped) == []
        await swarm.wait_for_node_state(worker.name, NodeState.DOWN)  # it took its tasks with it: no grace period
        assert worker.log().count("started taskhost") == 1
