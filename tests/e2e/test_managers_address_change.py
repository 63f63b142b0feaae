"""Managers that restart at new addresses are found by other managers, workers and the CLI."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from scripts.cluster import Cluster, Namespaces, Node, until
from swarmpy.model.states import NodeRole, NodeState
from swarmpy.util.addresses import CONTROL_PORT
from tests.support.heartbeats import SLOW_HEARTBEAT_SPEC
from tests.support.managers import other_managers, wait_for_managers, wait_for_tasks
from tests.support.mesh import run_on_host
from tests.support.swarm import WHOAMI

pytestmark = [pytest.mark.e2e, pytest.mark.asyncio(loop_scope="module")]

FRESH = itertools.count(100)  # places that no node of the cluster has


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster() -> AsyncIterator[Cluster]:
    """Three managers and a worker, node4; each test leaves as many, all well."""
    async with Cluster(managers=3, workers=1, spec=SLOW_HEARTBEAT_SPEC) as cluster:
        yield cluster


async def move(cluster: Cluster, *nodes: Node) -> None:
    """Stop nodes, then start all of them at addresses that nobody knows."""
    for node in nodes:
        node.terminate()
    for node in nodes:
        assert await asyncio.to_thread(node.wait_stopped) == []
    for node in nodes:
        node.location = cluster.network.locate(next(FRESH))
        node.start()
    await asyncio.gather(*(node.ready() for node in nodes))


async def found(cluster: Cluster) -> None:
    """Wait until all managers agree, every node is there, and the rows and the workers say where the managers are.

    A worker pauses for seconds while there is no leader, and is lost if all the managers that it knows move meanwhile.
    """
    expected = {node.name: f"{node.address}:{CONTROL_PORT}" for node in cluster.managers}

    async def ask() -> bool:
        rows = await wait_for_managers(cluster, *cluster.managers)
        said = {name: row.manager.addr for name, row in rows.items() if row.manager is not None}
        return said == expected and all(row.state is NodeState.READY for row in await cluster.list_nodes())

    async def workers_know() -> bool:
        infos = [await worker.client.node.info() for worker in cluster.workers]
        return all(set(expected.values()) <= set(info.managers) for info in infos)

    await until(ask, what=f"the managers are at {expected}")
    await until(workers_know, what=f"the workers know of {expected}")


async def test_follower_and_then_leader_change_address(cluster: Cluster) -> None:
    leader = await cluster.leader()
    await move(cluster, other_managers(cluster, leader)[0])
    await found(cluster)
    await move(cluster, await cluster.leader())
    await found(cluster)


async def test_two_of_three_managers_change_address_at_once(cluster: Cluster) -> None:
    leader = await cluster.leader()
    await move(cluster, leader, other_managers(cluster, leader)[0])
    await found(cluster)


async def test_all_managers_change_address_in_turn_and_keep_quorum(cluster: Cluster) -> None:
    for node in cluster.managers:
        await move(cluster, node)
        await found(cluster)
    last = cluster.managers[-1]
    last.terminate()
    assert await asyncio.to_thread(last.wait_stopped) == []
    said = await cluster.manager.cli("service", "create", "--name", "web", "--detach", "--process", "sleep", "999")
    assert said.err == ""
    await cluster.manager.cli("service", "rm", "web")
    last.start()
    await last.ready()
    await found(cluster)


async def test_task_bound_to_the_old_node_address_is_replaced(cluster: Cluster) -> None:
    worker = cluster.workers[0]
    where = ("--constraint", f"node.hostname=={worker.name}", "--publish", "18080:8000")
    await cluster.manager.cli("service", "create", "--name", "web", *where, "--process", *WHOAMI)
    before = await wait_for_tasks(cluster, "web", 1)
    worker.kill("swarmpyd")  # the tasks live on, as they do when it is stopped without --stop-tasks
    worker.location = cluster.network.locate(next(FRESH))
    worker.start()
    await worker.ready()

    async def answers() -> bool:
        after = await wait_for_tasks(cluster, "web", 1)
        return not before.keys() & after.keys() and "web" in await get(cluster.manager.address, 18080)

    await until(answers, what="another task answers", deadline_s=60.0)
    await cluster.manager.cli("service", "rm", "web")


async def get(host: str, port: int) -> str:
    """Return what an HTTP server answers; empty if it does not."""
    try:
        async with asyncio.timeout(2.0):
            reader, writer = await asyncio.open_connection(host, port)
            writer.write(b"GET / HTTP/1.0\r\n\r\n")
            answer = await reader.read()
            writer.close()
            await writer.wait_closed()
    except OSError:
        return ""
    return answer.decode()


async def test_new_manager_can_reuse_the_address_of_a_moved_one(cluster: Cluster) -> None:
    moved = cluster.managers[0]
    place = moved.location
    await move(cluster, moved)
    late = cluster.new_node(name="late")
    late.location = place
    late.start()
    await cluster.join([late], NodeRole.MANAGER)
    await found(cluster)
    await cluster.manager.cli("node", "demote", "late")
    await wait_for_managers(cluster, *(node for node in cluster.managers if node is not late))


async def test_nodes_that_all_move_at_once_are_reconnected_to_one_manager(cluster: Cluster) -> None:
    first = cluster.managers[0]
    await move(cluster, *cluster.nodes)
    worker = cluster.workers[0]
    refused = await worker.cli("swarm", "reconnect", worker.address, check=False)
    assert f"no manager of this swarm responds at {worker.address}:{CONTROL_PORT}" in refused.err
    assert "run `swarmpy swarm reconnect MANAGER` here" in (await worker.cli("info")).out
    for node in cluster.nodes:
        await node.cli("swarm", "reconnect", first.address)
    await found(cluster)


async def test_sole_manager_is_found_by_its_worker_and_accepts_joins_at_its_new_address() -> None:
    async with Cluster(managers=1, workers=1, spec=SLOW_HEARTBEAT_SPEC) as alone:
        await move(alone, alone.manager)
        await found(alone)
        second = alone.new_node()
        second.start()
        await alone.join([second], NodeRole.MANAGER)
        await found(alone)


@pytest.mark.needs("netns")
async def test_running_node_follows_its_interface_and_keeps_the_address_after_a_restart() -> None:
    hosts = Namespaces()
    async with Cluster(network=hosts, spec=SLOW_HEARTBEAT_SPEC) as alone:
        node, new = alone.manager, hosts.address(50)
        run_on_host(node, "ip", "address", "delete", f"{node.address}/24", "dev", "eth0")
        run_on_host(node, "ip", "address", "add", f"{new}/24", "dev", "eth0")

        async def has_moved() -> bool:
            return (await node.cli("node", "inspect", "self", check=False)).out.count(f'"{new}') == 3

        await until(has_moved, what="the node has its new address")
        await node.restart()  # with the old --addr
        assert (await node.client.node.info()).addr == new
