"""Upgrades: managers one by one, and nodes while their tasks run."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
from functools import partial
from pathlib import Path
from typing import Final

import aiohttp
import pytest

from scripts.cluster import ROOT, Cluster, Node, until
from scripts.cluster.node import STOP_TIMEOUT_S
from scripts.cluster.release import RELEASES, backport_syscalls, export_sources
from swarmpy.daemon import haproxy
from swarmpy.errors import SwarmError
from swarmpy.model import features
from swarmpy.model.config import ConfigSpec
from swarmpy.model.states import NodeRole
from tests.support.heartbeats import SLOW_HEARTBEAT_SPEC
from tests.support.managers import wait_for_tasks
from tests.support.ports import free_port

pytestmark = [pytest.mark.e2e, pytest.mark.needs("git-history")]
OLDER = {features.LEVEL_ENV_VAR: "1"}
LAST_LEVEL: Final = max(RELEASES)
TUNNELS_LEVEL: Final = 7
"""The first release whose nodes serve `--node`."""


SPEC = ConfigSpec(name="site", data=b"x")


async def test_feature_level_rises_when_the_last_manager_is_upgraded() -> None:
    async with Cluster(managers=3, environ={**os.environ, **OLDER}) as cluster:
        with pytest.raises(SwarmError, match="cannot store configs yet"):
            await cluster.client.configs.create(SPEC)
        for place, node in enumerate(cluster.managers):
            del node.environ[features.LEVEL_ENV_VAR]
            await node.restart()
            await until(partial(_is_reachable, cluster, node.name), what=f"{node.name} is back")
            if place < 2:
                with pytest.raises(SwarmError, match="cannot store configs yet"):
                    await cluster.client.configs.create(SPEC)
        await until(lambda: _is_at(cluster, features.LEVEL), what="the cluster is at its level")
        assert (await cluster.client.configs.create(SPEC)).name == "site"

        late = cluster.new_node()  # as old as all were at first
        late.start()
        await late.ready()
        tokens = await cluster.join_tokens()
        output = await late.cli("swarm", "join", "--token", tokens.manager, cluster.join_address, check=False)
        assert (output.status, output.err) == (
            1,
            f"Error: this manager's release has feature level 1, the cluster is at {features.LEVEL}: "
            "install a newer release of swarmpy on this node\n",
        )
        await cluster.join([late], NodeRole.WORKER)


async def _is_reachable(cluster: Cluster, name: str) -> bool:
    rows = await cluster.list_nodes()
    return any(row.name == name and row.manager is not None and row.manager.reachable for row in rows)


async def _is_at(cluster: Cluster, level: int) -> bool:
    return (await cluster.client.cluster.get()).cluster.feature_level == level


@pytest.fixture
def release(level: int, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """The sources of the release with this feature level. Tests share them, so that they are compiled only once."""
    directory = tmp_path_factory.getbasetemp() / f"release-{level}"
    if not directory.exists():
        directory.mkdir()
        export_sources(RELEASES[level], directory, "swarmpy", "manager", "worker")
        backport_syscalls(directory)
    return directory


@pytest.mark.parametrize(
    ("level", "order"),
    # From the last release, `swarm upgrade` takes the worker first: see test_swarm_upgrade.py. The tests of routes
    # below start from levels 8 and 10.
    [(LAST_LEVEL, (0, 1)), (9, (0, 1)), (7, (1, 0)), (5, (0, 1))],
    ids=["manager-first", "from-level-9", "from-level-7-worker-first", "from-level-5"],
)
async def test_tasks_keep_running_while_their_nodes_are_upgraded(
    release: Path, level: int, order: tuple[int, int]
) -> None:
    """The first node is stopped without its tasks, the other's swarmpyd is killed: the new one adopts the rest."""
    async with Cluster(workers=1, spec=SLOW_HEARTBEAT_SPEC, sources=release) as cluster:
        assert await _is_at(cluster, level), "the manager does not run the release's code"
        words = ["service", "create", "--name", "web", "--replicas", "4", "--detach", "--process", "sleep", "9999"]
        await cluster.manager.cli(*words)
        tasks = await wait_for_tasks(cluster, "web", 4)
        for replicas, place in enumerate(order, 5):
            node = cluster[place]
            if place == order[0]:
                await asyncio.to_thread(stop_without_tasks, node)
            else:
                node.kill("swarmpyd")
            await node.close()
            node.sources = ROOT
            node.start()
            await node.ready()
            await until(partial(_scales, cluster, f"web={replicas}"), what="the node's own processes are the new ones")
            after = await wait_for_tasks(cluster, "web", replicas)
            assert tasks.items() <= after.items()  # the same processes
            tasks = after
            if replicas == 5 and node is cluster.manager:
                await until(lambda: _is_at(cluster, features.LEVEL), what="the cluster is at its level")
                if level < TUNNELS_LEVEL:
                    await until(partial(_is_reported_as_too_old, cluster, cluster[1]), what="--node explains why")
                await cluster.manager.cli("swarm", "ca", "--rotate", "--detach")
                if level < features.ROOT_ROTATION:  # the rotation waits until the other node is upgraded
                    assert (await cluster.client.cluster.get()).cluster.root_ca.next is not None
        for node in cluster.nodes:
            node.restart_process("taskhost")  # the old one was adopted
            await node.ready()
        assert await wait_for_tasks(cluster, "web", 6) == tasks
        await until(lambda: _is_at(cluster, features.LEVEL), what="the cluster is at its level")
        await until(partial(_has_one_root, cluster), what="all nodes have followed another root certificate")


@pytest.mark.needs("haproxy")
@pytest.mark.parametrize("level", [features.HEADER_LIMITS - 1])  # the first release whose rules are kept
async def test_an_upgrade_cuts_no_connection_to_a_route_and_a_reboot_brings_the_new_rules(release: Path) -> None:
    async with Cluster(spec=SLOW_HEARTBEAT_SPEC, sources=release) as cluster, aiohttp.ClientSession() as session:
        node, port = cluster.manager, free_port()
        await node.cli("swarm", "update", "--route-http-port", str(port), "--route-https-port", str(free_port()))

        async def serves(host: str) -> bool:
            try:
                async with session.get(f"http://{node.address}:{port}/", headers={"Host": host}) as response:
                    return response.status == 200
            except aiohttp.ClientConnectionError:
                return False

        async def add_service(host: str) -> None:
            program = f"exec {sys.executable} -m http.server --bind {node.address} $PORT"
            options = ("--name", host.partition(".")[0], "--route", f"{host}:8000", "--tls", "off", "--detach")
            await node.cli("service", "create", *options, "--process", "--", "/bin/sh", "-c", program)
            await until(partial(serves, host), what=f"{host} is served")

        async def restart() -> None:
            await node.close()
            node.sources = ROOT
            node.start()
            await node.ready()
            await until(lambda: _is_at(cluster, features.LEVEL), what="the cluster is at its level")

        await add_service("old.test")
        config, pid = node.state_dir / "run" / haproxy.CONFIG, node.pid("haproxy")
        old_rules = config.read_text()
        await asyncio.to_thread(stop_without_tasks, node)
        await restart()
        await add_service("new.test")
        assert (node.pid("haproxy"), config.read_text()) == (pid, old_rules)

        await asyncio.to_thread(stop_without_tasks, node)
        os.kill(pid, signal.SIGKILL)
        await restart()
        await until(lambda: config.read_text() != old_rules, what="the rules are replaced")
        await until(partial(serves, "old.test"), what="the new rules serve the route")
        assert "tune.bufsize 73728" in config.read_text(), "an upgraded swarm keeps its large headers"


@pytest.mark.needs("haproxy")
@pytest.mark.parametrize("level", [features.PROXY_PROTOCOL - 1])
async def test_an_upgraded_swarm_gets_the_proxy_protocol_without_a_restart_of_haproxy(release: Path) -> None:
    async with Cluster(workers=1, spec=SLOW_HEARTBEAT_SPEC, sources=release) as cluster:
        node, older = cluster.nodes
        http, https, proxy_http, proxy_https = (free_port() for _ in range(4))
        await node.cli("swarm", "update", f"--route-http-port={http}", f"--route-https-port={https}")
        route = ("--name=web", "--route=web.test:8000,tls=off", "--replicas=0", "--detach")
        await node.cli("service", "create", *route, "--process", "--", "/bin/sleep", "1000")

        async def problems() -> list[str] | None:
            nodes = (await node.client.routes.list()).nodes
            is_current = len(nodes) == 2 and all(status.is_current for status in nodes)
            return [problem for status in nodes for problem in status.problems] or ["none"] if is_current else None

        await until(problems, what="both nodes serve the route")
        config, pid = node.state_dir / "run" / haproxy.CONFIG, node.pid("haproxy")
        old_rules = config.read_text()
        await asyncio.to_thread(stop_without_tasks, node)
        await node.close()
        node.sources = ROOT
        node.start()
        await node.ready()
        await until(lambda: _is_at(cluster, features.LEVEL), what="the cluster is at its level")

        async def has_addresses() -> bool:
            return sum(bool(row.description.addresses) for row in await node.client.nodes.list()) == 1

        await until(has_addresses, what="the upgraded node's addresses are stored")
        ports = (f"--route-proxy-protocol-http-port={proxy_http}", f"--route-proxy-protocol-https-port={proxy_https}")
        refused = await node.cli("swarm", "update", "--route-proxy-protocol-from=192.0.2.0/24", *ports, check=False)
        assert "does not report its addresses" in refused.err
        await node.cli("swarm", "update", "--route-proxy-protocol-from=192.0.2.7", *ports)
        (problem,) = await until(problems, what="both nodes have the setting")
        assert "too old for the PROXY protocol" in problem
        assert ["haproxy-proxy-protocol" in each.pids() for each in (node, older)] == [True, False]
        assert (node.pid("haproxy"), config.read_text()) == (pid, old_rules)

        await node.cli("system", "restart-haproxy")
        await until(lambda: config.read_text() != old_rules, what="a restart brings the new rules")


NEWER_COMMANDS: Final = {
    6: (
        "swarm update --autolock",
        "swarm ca --rotate --detach",
        "service create --detach --no-resolve-image --name a --runtime crun alpine",
        "service create --detach --name a --mode global --process sleep 9",
        f"config create --template-driver golang a {__file__}",
        f"secret create a {__file__}",
    ),
    7: ("service create --detach --no-resolve-image --name a --volume-affinity require alpine", "service release b"),
    8: (
        "service proceed b",
        "service acknowledge b",
        "service create --detach --no-resolve-image --name a --mount src=a,dst=/a --backup-keep 1d alpine",
        "backup target add main /nonexistent",
    ),
    9: ("swarm update --defaults safe", "swarm update --route-large-headers=false"),
    11: ("swarm update --route-proxy-protocol-from 192.0.2.7",),
}
"""Commands by the feature level that they need."""


@pytest.mark.parametrize("level", [level for level in RELEASES if level < max(NEWER_COMMANDS)])
async def test_upgraded_follower_rejects_features_its_leader_lacks(release: Path, level: int) -> None:
    async with Cluster(spec=SLOW_HEARTBEAT_SPEC, sources=release) as cluster:
        follower = cluster.new_node()
        follower.sources = ROOT
        follower.start()
        await follower.ready()
        await cluster.join([follower], NodeRole.MANAGER)
        assert await cluster.leader() is cluster.manager
        await follower.cli("service", "create", "--detach", "--name", "b", "--process", "sleep", "999")
        for command in (one for needed, some in NEWER_COMMANDS.items() if needed > level for one in some):
            output = await follower.cli(*command.split(), check=False)
            assert output.status == 1, command
            assert "upgrade all managers first" in output.err, command
        await follower.cli("swarm", "update", "--task-history-limit", "3")
        output = await follower.cli("ps", "--node", follower.name, check=False)
        reached_the_node = "containers are disabled on this node"
        assert (reached_the_node if level >= TUNNELS_LEVEL else "the leader runs an older release") in output.err


async def _is_reported_as_too_old(cluster: Cluster, node: Node) -> bool:
    output = await cluster.manager.cli("ps", "--node", node.name, check=False)
    return f"node {node.name} runs an older release" in output.err


async def _has_one_root(cluster: Cluster) -> bool:
    root_ca = (await cluster.client.cluster.get()).cluster.root_ca
    has = {
        (row.security.issuer, row.security.trusted) for row in await cluster.list_nodes() if row.security is not None
    }
    return root_ca.next is None and has == {(root_ca.digest, root_ca.digest)}


async def _scales(cluster: Cluster, wanted: str) -> bool:
    """Scale a service; what was adopted of another release is replaced, so the node may be away once more."""
    return (await cluster.manager.cli("service", "scale", "--detach", wanted, check=False)).status == 0


def stop_without_tasks(node: Node) -> None:
    with node.supervisor() as client:
        client.call("shutdown", tasks=False)
    assert node.daemon is not None
    node.daemon.wait(STOP_TIMEOUT_S)
