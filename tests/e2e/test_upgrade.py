"""Upgrades by hand: from the last release node by node, and from older releases once their managers are stopped."""

from __future__ import annotations

import asyncio
import os
import sys
from functools import partial
from pathlib import Path
from typing import Final

import aiohttp
import pytest

from scripts.cluster import ROOT, Cluster, Node, until
from scripts.cluster.command_line import Output
from scripts.cluster.node import COMMAND_TIMEOUT_S, STOP_TIMEOUT_S
from scripts.cluster.release import RELEASES, export_sources, python_for
from swarmpy import __version__
from swarmpy.daemon import haproxy
from swarmpy.linux.json_lines import is_listening
from swarmpy.model import features
from swarmpy.model.alerts.issues import ClusterIssue, Condition
from swarmpy.model.states import NodeRole
from swarmpy.util.aio.processes import run_process
from tests.support.heartbeats import SLOW_HEARTBEAT_SPEC
from tests.support.managers import wait_for_tasks
from tests.support.ports import free_port

pytestmark = [pytest.mark.e2e, pytest.mark.needs("git-history")]
OLDER = {features.LEVEL_ENV_VAR: str(features.LAST_LEVEL)}
LEVELS: Final = {"0.1.0": 5, "0.3.0": 7, "0.4.0": 8, "0.5.0": 9, "0.6.0": 10, "0.7.0": 11, "0.8.0": 12, "0.9.0": 13}
SLEEP: Final = ("--detach", "--process", "sleep", "9999")


@pytest.fixture
def release(version: str, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return sources_of(version, tmp_path_factory)


def sources_of(version: str, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the sources of a release. Tests share them, so that they are compiled only once."""
    directory = tmp_path_factory.getbasetemp() / f"release-{version}"
    if not directory.exists():
        directory.mkdir()
        export_sources(RELEASES[LEVELS[version]], directory, "swarmpy", "manager", "worker")
    return directory


async def start_on(node: Node, sources: Path) -> None:
    """Start a node on a release. If it is running, it is first stopped without its tasks."""
    if "swarmpyd" in node.pids():
        await asyncio.to_thread(stop_without_tasks, node)
    await node.close()
    node.sources = sources
    node.start()
    await node.ready()


async def outdated_issues(cluster: Cluster) -> list[ClusterIssue]:
    return [issue for issue in await cluster.client.cluster.issues() if issue.condition == Condition.NODE_OUTDATED]


async def test_feature_level_rises_when_the_last_manager_is_upgraded() -> None:
    async with Cluster(managers=3, environ={**os.environ, **OLDER}) as cluster:
        for node in cluster.managers:
            await until(lambda: _is_at(cluster, features.LAST_LEVEL), what="an older manager holds the level")
            del node.environ[features.LEVEL_ENV_VAR]
            await node.restart()
            await until(partial(_is_reachable, cluster, node.name), what=f"{node.name} is back")
        await until(lambda: _is_at(cluster, features.LEVEL), what="the cluster is at its level")

        late = cluster.new_node()  # as old as all were at first
        late.start()
        await late.ready()
        tokens = await cluster.join_tokens()
        output = await late.cli("swarm", "join", "--token", tokens.manager, cluster.join_address, check=False)
        assert (output.status, output.err) == (
            1,
            f"Error: this manager's release has feature level {features.LAST_LEVEL}, the cluster is at "
            f"{features.LEVEL}: install a newer release of swarmpy on this node\n",
        )
        await cluster.join([late], NodeRole.WORKER)


async def _is_reachable(cluster: Cluster, name: str) -> bool:
    rows = await cluster.list_nodes()
    return any(row.name == name and row.manager is not None and row.manager.reachable for row in rows)


async def _is_at(cluster: Cluster, level: int) -> bool:
    return (await cluster.client.cluster.get()).cluster.feature_level == level


@pytest.mark.parametrize(
    "version",
    [
        features.LAST_RELEASE,
        "0.5.0",
        pytest.param("0.1.0", marks=pytest.mark.needs("pidfd")),
    ],
)
async def test_tasks_and_task_hosts_of_a_release_are_taken_over(release: Path, version: str) -> None:
    """The only manager is stopped without its tasks, and the worker's swarmpyd is killed."""
    async with Cluster(workers=1, spec=SLOW_HEARTBEAT_SPEC, sources=release) as cluster:
        manager, worker = cluster.nodes
        assert await _is_at(cluster, LEVELS[version]), "the manager does not run the release's code"
        await old_cli(manager, "service", "create", "--name", "web", "--replicas", "4", *SLEEP)
        tasks = await wait_for_tasks(cluster, "web", 4)
        steps = (await manager.cli("swarm", "upgrade")).out
        assert ("pip install git+URL@" in steps) is (version != features.LAST_RELEASE), steps
        for replicas, node in ((6, manager), (8, worker)):
            if node is worker:
                node.kill("swarmpyd")
            await start_on(node, ROOT)
            await until(partial(_is_upgraded, cluster, node), what="the node's own processes are the new ones")
            await until(partial(_is_ready, cluster, worker), what="the worker is connected")
            await until(partial(_scales, cluster, f"web={replicas}"), what="the service is scaled")
            after = await wait_for_tasks(cluster, "web", replicas)
            assert tasks.items() <= after.items()  # the same processes
            tasks = after
            if node is manager:
                is_outdated = version != features.LAST_RELEASE
                assert [issue.name for issue in await outdated_issues(cluster)] == [worker.name] * is_outdated
                assert await _count_tasks(cluster, worker) == (2 if is_outdated else 3)
                await until(lambda: _is_at(cluster, features.LEVEL), what="the cluster is at its level")
                await manager.cli("swarm", "ca", "--rotate", "--detach")
        assert (await _count_tasks(cluster, worker), await outdated_issues(cluster)) == (4, [])
        for node in cluster.nodes:
            node.restart_process("taskhost")  # the old one was adopted
            await node.ready()
        assert await wait_for_tasks(cluster, "web", 8) == tasks
        await until(partial(_has_one_root, cluster), what="all nodes have followed another root certificate")


@pytest.mark.parametrize("version", ["0.8.0"])
async def test_manager_stays_out_of_a_running_old_swarm_but_opens_a_stopped_one(release: Path, version: str) -> None:
    async with Cluster(managers=3, spec=SLOW_HEARTBEAT_SPEC, sources=release) as cluster:
        first, second, third = cluster.nodes
        await old_cli(first, "service", "create", "--name", "web", "--mode", "global", *SLEEP)
        tasks = await wait_for_tasks(cluster, "web", 3)

        await asyncio.to_thread(stop_without_tasks, third)
        files = await asyncio.to_thread(_manager_files, third)
        await start_on(third, ROOT)
        assert "cannot take part" in await until(partial(manager_error, third), what="the manager refuses")
        assert "Return this node to its previous release" in (await third.cli("node", "ls", check=False)).err
        await until(partial(_is_upgraded, cluster, third), what="its worker is connected to the old leader")
        assert await asyncio.to_thread(_manager_files, third) == files
        await start_on(third, release)
        await until(partial(_is_serving, third), what="the old release runs on that state")
        assert (await wait_for_tasks(cluster, "web", 3), await _is_at(cluster, LEVELS[version])) == (tasks, True)

        for node in cluster.nodes:
            await asyncio.to_thread(stop_without_tasks, node)
        await start_on(first, ROOT)
        await until(partial(is_listening, str(first.state_dir / "run/control.sock")), what="it waits for a quorum")
        await start_on(third, release)
        assert "cannot take part" in await until(partial(manager_error, first), what="it has met the old manager")
        assert "feature_level_raised" not in first.log()

        await asyncio.to_thread(stop_without_tasks, third)
        for node in (first, second):
            await start_on(node, ROOT)
        await until(lambda: _is_at(cluster, features.LAST_LEVEL), what="the absent manager holds the level there")
        await start_on(third, release)
        assert "install a newer release" in await until(partial(manager_error, third), what="its level guard stops it")
        (issue,) = await until(partial(outdated_issues, cluster), what="the old manager is reported")
        assert (issue.name, f"install release {__version__} on {third.name}" in issue.fix) == (third.name, True)
        await start_on(third, ROOT)
        await until(lambda: _is_at(cluster, features.LEVEL), what="the cluster is at its level")
        assert await wait_for_tasks(cluster, "web", 3) == tasks


@pytest.mark.parametrize("version", ["0.8.0"])
async def test_new_cluster_is_forced_from_old_state_while_an_old_manager_runs(release: Path) -> None:
    async with Cluster(managers=2, spec=SLOW_HEARTBEAT_SPEC, sources=release) as cluster:
        node = cluster.manager
        await old_cli(node, "service", "create", "--name", "web", "--constraint", "node.hostname==node1", *SLEEP)
        tasks = await wait_for_tasks(cluster, "web", 1)
        await start_on(node, ROOT)
        await until(partial(manager_error, node), what="the manager refuses")
        await node.cli("swarm", "init", "--force-new-cluster")
        await until(lambda: _is_at(cluster, features.LEVEL), what="the cluster is at its level")
        assert await wait_for_tasks(cluster, "web", 1) == tasks


@pytest.mark.parametrize("version", ["0.8.0"])
async def test_old_node_does_not_join_until_it_is_upgraded(release: Path) -> None:
    async with Cluster(spec=SLOW_HEARTBEAT_SPEC) as cluster:
        node = cluster.new_node()
        await start_on(node, release)
        await old_cli(node, "swarm", "join", "--token", (await cluster.join_tokens()).worker, cluster.join_address)

        async def is_refused() -> bool:
            info = await old_cli(node, "info")
            return "release 0.8.0 is too old to join this swarm: install" in info.out + info.err

        await until(is_refused, what="the node shows why it has no session")
        assert not await _is_ready(cluster, node)
        await start_on(node, ROOT)
        await until(partial(_is_upgraded, cluster, node), what="the join is complete")


@pytest.mark.needs("haproxy")
@pytest.mark.parametrize("version", [features.LAST_RELEASE])
async def test_routes_lose_no_request_in_an_upgrade_its_rollback_and_its_finalization(release: Path) -> None:
    async with Cluster(spec=SLOW_HEARTBEAT_SPEC, sources=release) as cluster, asyncio.TaskGroup() as group:
        node, port = cluster.manager, free_port()
        await old_cli(node, "swarm", "update", "--route-http-port", str(port), "--route-https-port", str(free_port()))
        await _add_routed_service(node, port, "old.test")

        async def keep_requesting() -> None:
            while True:
                assert await _serves(node, port, "old.test")
                await asyncio.sleep(0.02)

        async def switch_to(sources: Path, new_host: str) -> None:
            pid = node.pid("haproxy")
            await start_on(node, sources)
            await _add_routed_service(node, port, new_host)
            await until(lambda: node.pid("haproxy") != pid, what="HAProxy has the rules of this release")

        client = group.create_task(keep_requesting())
        node.environ.update(OLDER)
        await switch_to(ROOT, "new.test")
        del node.environ[features.LEVEL_ENV_VAR]
        await switch_to(release, "rolled-back.test")
        await switch_to(ROOT, "upgraded.test")
        await until(lambda: _is_at(cluster, features.LEVEL), what="the cluster is at its level")
        await _add_routed_service(node, port, "finalized.test")
        client.cancel()


@pytest.mark.needs("haproxy")
@pytest.mark.parametrize("version", ["0.8.0"])
async def test_haproxy_of_an_outdated_release_is_restarted(release: Path) -> None:
    async with Cluster(spec=SLOW_HEARTBEAT_SPEC, sources=release) as cluster:
        node, port = cluster.manager, free_port()
        await old_cli(node, "swarm", "update", "--route-http-port", str(port), "--route-https-port", str(free_port()))
        await _add_routed_service(node, port, "old.test")
        pid = node.pid("haproxy")
        await start_on(node, ROOT)
        await _add_routed_service(node, port, "new.test")
        assert (node.pid("haproxy") != pid, await _serves(node, port, "old.test")) == (True, True)


async def _add_routed_service(node: Node, port: int, host: str) -> None:
    program = f"exec {sys.executable} -m http.server --bind {node.address} $PORT"
    options = ("--name", host.partition(".")[0], "--route", f"{host}:8000", "--tls", "off", "--detach")
    await old_cli(node, "service", "create", *options, "--process", "--", "/bin/sh", "-c", program)
    await until(partial(_serves, node, port, host), what=f"{host} is served")


async def _serves(node: Node, port: int, host: str) -> bool:
    try:
        async with aiohttp.request("GET", f"http://{node.address}:{port}/", headers={"Host": host}) as response:
            return response.status == 200
    except aiohttp.ClientConnectionError:
        return False


@pytest.mark.needs("haproxy")
@pytest.mark.parametrize(("version", "buffer_bytes"), [("0.4.0", 81920), ("0.6.0", 40960)])
async def test_an_upgraded_swarm_gets_the_proxy_protocol(release: Path, buffer_bytes: int) -> None:
    async with Cluster(spec=SLOW_HEARTBEAT_SPEC, sources=release) as cluster:
        node = cluster.manager
        http, https, proxy_http, proxy_https = (free_port() for _ in range(4))
        await old_cli(node, "swarm", "update", f"--route-http-port={http}", f"--route-https-port={https}")
        route = ("--name=web", "--route=web.test:8000,tls=off", "--replicas=0", "--detach")
        await old_cli(node, "service", "create", *route, "--process", "--", "/bin/sleep", "1000")

        async def problems() -> list[str] | None:
            nodes = (await node.client.routes.list()).nodes
            is_current = len(nodes) == 1 and all(status.is_current for status in nodes)
            return [problem for status in nodes for problem in status.problems] or ["none"] if is_current else None

        await until(problems, what="the node serves the route")
        pid = node.pid("haproxy")
        await start_on(node, ROOT)
        await until(lambda: _is_at(cluster, features.LEVEL), what="the cluster is at its level")

        async def has_addresses() -> bool:
            return sum(bool(row.description.addresses) for row in await node.client.nodes.list()) == 1

        async def has_new_haproxy() -> bool:
            return node.pids().get("haproxy") != pid and await problems() == ["none"]

        await until(has_addresses, what="the upgraded node's addresses are stored")
        await until(has_new_haproxy, what="the outdated HAProxy has been restarted")
        ports = (f"--route-proxy-protocol-http-port={proxy_http}", f"--route-proxy-protocol-https-port={proxy_https}")
        await node.cli("swarm", "update", "--route-proxy-protocol-from=192.0.2.7", *ports)
        assert await until(problems, what="the node has the setting") == ["none"]
        assert "haproxy-proxy-protocol" in node.pids()
        config = (node.state_dir / "run" / haproxy.CONFIG).read_text()
        assert f"tune.bufsize {buffer_bytes}" in config, "an upgraded swarm keeps its limit on headers"


async def old_cli(node: Node, *args: str, check: bool = True) -> Output:
    """Run a command like `Node.cli`, but with the CLI of the release that the node runs."""
    module = "start" if (node.sources / "swarmpy/cli/start.py").exists() else "main"
    program = f"from swarmpy.cli.{module} import main; main()"
    command = (str(python_for(node.sources)), "-I", "-c", program, "--state-dir", str(node.state_dir), *args)
    done = await run_process(*command, timeout_s=COMMAND_TIMEOUT_S, env=node.environ)
    assert done.returncode == 0 or not check, done.stderr
    return Output(done.returncode, done.stdout.decode(), done.stderr.decode())


def _manager_files(node: Node) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in (node.state_dir / "manager").rglob("*") if path.is_file()}


def manager_error(node: Node) -> str:
    report = node.status()["processes"]["manager"]
    return report["error"] if report["state"] == "failed" else ""


async def _is_serving(node: Node) -> bool:
    return (await node.cli("node", "ls", check=False)).status == 0


async def _is_ready(cluster: Cluster, node: Node) -> bool:
    return any(row.name == node.name and row.is_ready for row in await cluster.list_nodes())


async def _is_upgraded(cluster: Cluster, node: Node) -> bool:
    rows = (row for row in await cluster.list_nodes() if row.name == node.name and row.is_ready)
    return any(row.description.engine_version == __version__ for row in rows)


async def _count_tasks(cluster: Cluster, node: Node) -> int:
    node_id = (await cluster.client.nodes.get(node.name)).id
    return sum(task.node_id == node_id for task in await cluster.client.tasks.list())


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
