"""The harness that the other tests rely on: roles, commands, killing, freezing, restarting, and links that are cut."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest
import pytest_asyncio

from scripts.cluster import Cluster, Localhost, Namespaces, Node, until
from scripts.cluster.processes import is_running
from swarmpy.linux import proc
from swarmpy.model.cluster.node import Node as NodeRow
from swarmpy.model.states import NodeState
from tests.support.heartbeats import SLOW_HEARTBEAT_SPEC, fast_heartbeats

pytestmark = [pytest.mark.e2e, pytest.mark.asyncio(loop_scope="module")]

OWN = {"swarmpyd", "taskhost", "dataplane", "worker"}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster() -> AsyncIterator[Cluster]:
    async with Cluster(workers=1, spec=SLOW_HEARTBEAT_SPEC) as cluster:
        yield cluster


async def row(cluster: Cluster, node: Node, state: NodeState) -> NodeRow:
    """Return the row of a node once it is in a state."""

    async def ask() -> NodeRow | None:
        rows = [r for r in await cluster.list_nodes() if r.name == node.name and r.state is state]
        return rows[0] if rows else None

    return await until(ask, what=f"{node.name} is {state.name}")


async def test_roles_and_processes(cluster: Cluster) -> None:
    first, second = cluster.nodes
    assert (cluster.managers, cluster.workers) == ([first], [second])
    assert await cluster.leader() is first
    assert set(first.pids()) == {*OWN, "manager"}
    assert set(second.pids()) == OWN
    assert set(second.pids().values()) == set(second.processes())
    with pytest.raises(RuntimeError, match="manager of node2 is not running"):
        second.manager_pid()


async def test_forked_process_has_the_expected_command_line(cluster: Cluster) -> None:
    node = cluster.workers[0]
    words, environ = (
        [*proc.read(node.pid("worker"), name).rstrip(b"\0").split(b"\0")] for name in ("cmdline", "environ")
    )
    assert words[:6] == [sys.executable.encode(), b"-E", b"-P", b"-m", b"swarmpy.worker", b"--state-dir"]
    assert b"SWARMPY_HOSTNAME=node2" in environ
    assert not [word for word in environ if word.startswith(b"ROOM=")]


async def test_commands(cluster: Cluster) -> None:
    listed = await cluster.manager.cli("node", "ls", "--format", "{{.Hostname}}")
    assert sorted(listed.out.split()) == ["node1", "node2"]
    with pytest.raises(RuntimeError, match="on node2 failed: Error: This node is not a swarm manager"):
        await cluster.workers[0].cli("node", "ls")
    refused = await cluster.workers[0].cli("node", "ls", check=False)
    assert (refused.status, refused.out) == (1, "")


async def test_killed_process_is_restarted(cluster: Cluster) -> None:
    node = cluster.workers[0]
    killed = node.kill("worker")
    assert not is_running(killed)

    async def back() -> bool:
        return node.pids().get("worker", killed) != killed

    await until(back, what="the worker runs again")
    await row(cluster, node, NodeState.READY)


async def test_a_frozen_node_is_down_until_it_thaws(cluster: Cluster) -> None:
    node = cluster.workers[0]
    async with fast_heartbeats(cluster):
        node.freeze()
        await row(cluster, node, NodeState.DOWN)
    node.thaw()
    await row(cluster, node, NodeState.READY)


async def test_restarted_node_keeps_its_id(cluster: Cluster) -> None:
    node = cluster.workers[0]
    before, pids = await row(cluster, node, NodeState.READY), node.pids()
    await node.restart()
    assert (await row(cluster, node, NodeState.READY)).id == before.id
    assert not set(pids.values()) & set(node.pids().values())


@pytest.fixture
def sleeper(tmp_path: Path) -> Iterator[subprocess.Popen[bytes]]:
    """A process that works below the test's directory."""
    with subprocess.Popen(["sleep", "1000"], cwd=tmp_path) as process:
        yield process
        process.kill()


async def test_leftover_processes_are_reported(tmp_path: Path, sleeper: subprocess.Popen[bytes]) -> None:
    node = Node("alone", Localhost().locate(1), tmp_path)
    assert node.wait_stopped() == [f"alone: process {sleeper.pid}: sleep 1000 "]
    assert sleeper.wait(10) == -9
    assert node.wait_stopped() == []


@pytest.mark.needs("netns")
async def test_links_are_cut_and_restored() -> None:
    network = Namespaces()
    async with Cluster(workers=2, spec=SLOW_HEARTBEAT_SPEC, network=network) as cluster:
        assert [node.address for node in cluster.nodes] == ["10.83.0.1", "10.83.0.2", "10.83.0.3"]
        second, third = cluster.workers
        assert reaches(second, third)
        async with fast_heartbeats(cluster):
            network.cut(1, 2)
            await row(cluster, second, NodeState.DOWN)
        await row(cluster, third, NodeState.READY)
        assert reaches(second, third)
        network.isolate(2)
        assert not reaches(second, third)
        network.restore_all()
        await row(cluster, second, NodeState.READY)
        assert reaches(second, third)
    assert not any(is_entered(node) for node in cluster.nodes)


def is_entered(node: Node) -> bool:
    """Tell whether a program can be started at the node's place."""
    return subprocess.run([*node.location.nsenter, "true"], capture_output=True, check=False).returncode == 0


def reaches(node: Node, other: Node) -> bool:
    """Tell whether a connection from one node's place to the other's DNS succeeds."""
    connect = f"import socket; socket.create_connection(('{other.address}', 53), 1).close()"
    done = subprocess.run([*node.location.nsenter, sys.executable, "-c", connect], capture_output=True, check=False)
    return done.returncode == 0
