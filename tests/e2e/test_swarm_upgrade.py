"""`swarm upgrade` on nodes that run from release archives."""

from __future__ import annotations

import asyncio
import re
import subprocess
from contextlib import suppress
from pathlib import Path

import pytest

from scripts.cluster import Node, until
from swarmpy import __version__
from swarmpy.errors import SwarmError
from swarmpy.model import features
from swarmpy.model.cluster import ClusterSpec
from swarmpy.model.states import NodeState
from swarmpy.model.upgrade import Upgrade
from tests.e2e.test_upgrade import LAST_LEVEL, release, stop_without_tasks  # noqa: F401  # a fixture
from tests.support.heartbeats import SLOW_HEARTBEAT_SPEC, fast_heartbeats
from tests.support.installations import InstalledCluster, installed_cluster, make_release, release_name
from tests.support.load import HttpLoad
from tests.support.managers import wait_for_tasks
from tests.support.pages import blocks
from tests.support.swarm import query_whoami, whoami_spec

pytestmark = pytest.mark.e2e

PORT = 8080
NEW = "99.0.0"
NEXT_LEVEL = "from swarmpy.model import features\nfeatures.LEVEL += 1"
DEADLINE_S = 200.0


@pytest.fixture
def old(tmp_path: Path) -> Path:
    return make_release(tmp_path / "old", __version__)


@pytest.fixture
def new(tmp_path: Path) -> Path:
    return make_release(tmp_path / "new", NEW, code=NEXT_LEVEL)


async def upgrade(node: Node, *args: str | Path, status: int = 0, stdin: str = "") -> str:
    """Run `swarm upgrade`, and return what it printed."""
    snapshot = ("--snapshot", node.state_dir.with_name("saved")) if any(isinstance(a, Path) for a in args) else ()
    words = map(str, ("swarm", "upgrade", *args, *snapshot))
    done = await node.cli(*words, check=False, stdin=stdin.encode(), timeout_s=DEADLINE_S)
    assert done.status == status, done.out + done.err
    return done.out + done.err


async def wait_for_plan(cluster: InstalledCluster, what: str, holds) -> Upgrade:
    async def poll() -> Upgrade | None:
        with suppress(SwarmError):
            found = await cluster.client.upgrades.get(timeout_s=2.0)
            return found if found is not None and holds(found) else None
        return None

    return await until(poll, what=what, deadline_s=DEADLINE_S)


async def start_web(cluster: InstalledCluster) -> dict[str, int]:
    await cluster.client.services.create(whoami_spec("web", PORT, replicas=len(cluster.nodes)))
    tasks = await wait_for_tasks(cluster, "web", len(cluster.nodes))
    for node in cluster.nodes:
        await until(lambda node=node: responds(node), what=f"{node.name} serves the port")
    return tasks


async def responds(node: Node) -> bool:
    try:
        return bool(await query_whoami(node.address, PORT))
    except (OSError, EOFError):
        return False


async def versions(cluster: InstalledCluster) -> list[str]:
    return [row.description.engine_version for row in sorted(await cluster.list_nodes(), key=lambda row: row.name)]


async def level(cluster: InstalledCluster) -> int:
    return (await cluster.client.cluster.get()).cluster.feature_level


async def has_level(cluster: InstalledCluster, wanted: int) -> bool:
    return await level(cluster) == wanted


def uploads(cluster: InstalledCluster) -> list[Path]:
    return [path for node in cluster.nodes for path in node.state_dir.glob("upgrade/*")]


async def test_upgrade_under_load_restarts_no_task_and_holds_the_level_until_finalized(old: Path, new: Path) -> None:
    async with installed_cluster(*[old] * 5, managers=3, spec=SLOW_HEARTBEAT_SPEC) as cluster:
        tasks = await start_web(cluster)
        for node in cluster.nodes:
            (cluster.top(node) / "releases/0.1.0-unused/bin").mkdir(parents=True)
        daemons = [node.pid("swarmpyd") for node in cluster.nodes]
        with HttpLoad("new", [f"{node.address}:{PORT}" for node in cluster.nodes]) as load:
            printed = await upgrade(cluster.manager, new)
        assert (load.outcome.failed, load.outcome.failures) == (0, [])
        assert await wait_for_tasks(cluster, "web", 5) == tasks
        assert await versions(cluster) == [NEW] * 5
        assert {cluster.current(node) for node in cluster.nodes} == {release_name(new)}
        assert "upgraded (not finalized): 5 upgraded" in printed
        # To systemd, nothing has happened.
        assert [node.pid("swarmpyd") for node in cluster.nodes] == daemons
        assert b"STOPPING=1" not in cluster.notifications
        await cluster.manager.cli("swarm", "snapshot", "inspect", str(cluster.root / "saved"))
        assert re.search(f"Upgrade: +to {NEW}, upgraded", (await cluster.manager.cli("swarm", "status")).out)
        assert await level(cluster) == features.LEVEL

        assert "finalized: 5 upgraded" in await upgrade(cluster.manager, "--finalize")
        await until(lambda: has_level(cluster, features.LEVEL + 1), what="the level is raised")
        assert uploads(cluster) == []
        for node in cluster.nodes:  # the task hosts still run the old release
            assert cluster.releases(node) == {release_name(old), release_name(new)}
        assert "was finalized" in await upgrade(cluster.manager, "--rollback", status=1)
        assert f"runs {NEW}, and cannot be downgraded" in await upgrade(cluster.manager, old, status=1)


async def test_upgrade_survives_the_death_of_its_leader_and_can_be_rolled_back(old: Path, new: Path) -> None:
    async with installed_cluster(*[old] * 4, managers=3, spec=SLOW_HEARTBEAT_SPEC) as cluster:
        tasks = await start_web(cluster)
        await upgrade(cluster.manager, new, "--detach")
        (await cluster.leader()).kill("manager")  # while it stages
        for place in (3, 0):  # while a worker switches, and while a manager does
            await until(lambda place=place: is_on_trial(cluster, place), what="a trial", deadline_s=DEADLINE_S)
            (await cluster.leader()).kill("manager")
        found = await wait_for_plan(cluster, "it has stopped", lambda u: u.is_paused or u.state != "upgrading")
        assert found.summary == f"to {NEW}, upgraded (not finalized): 4 upgraded", found
        assert [node.log().count("switching to release") for node in cluster.nodes] == [1] * 4

        assert "rolled back: 4 restored" in await upgrade(cluster.manager, "--rollback")
        assert await versions(cluster) == [__version__] * 4
        assert await level(cluster) == features.LEVEL
        assert await wait_for_tasks(cluster, "web", 4) == tasks
        assert [cluster.releases(node) for node in cluster.nodes] == [{release_name(old)}] * 4


def is_on_trial(cluster: InstalledCluster, place: int) -> bool:
    nodes = cluster.managers if cluster[place] in cluster.managers else cluster.workers
    return any((cluster.top(node) / "trial").is_symlink() for node in nodes)


@pytest.mark.parametrize(
    ("condition", "cause"),
    [('"--addr" in sys.argv and sys.argv[0].endswith("swarmpyd")', "swarmpyd exited"),
     ('"swarmpy.worker" in sys.orig_argv', "its worker process failed")],
    ids=["swarmpyd", "worker"],
)  # fmt: skip
async def test_node_returns_from_a_release_that_does_not_start(
    old: Path, tmp_path: Path, condition: str, cause: str
) -> None:
    fixed = tmp_path / "fixed"
    code = f"if {condition} and not os.path.exists({str(fixed)!r}): sys.exit(1)"
    broken = make_release(tmp_path / "broken", NEW, code=code)
    async with installed_cluster(old, old, spec=SLOW_HEARTBEAT_SPEC) as cluster:
        manager, worker = cluster.nodes
        tasks = await start_web(cluster)
        with HttpLoad("new", [f"{node.address}:{PORT}" for node in cluster.nodes]) as load:
            printed = await upgrade(manager, broken, status=1)
        assert (
            f"node2 failed: it returned from {release_name(broken)} to {release_name(old)}, because {cause}" in printed
        )
        assert (load.outcome.failed, load.outcome.failures) == (0, [])
        assert await versions(cluster) == [__version__] * 2
        assert cluster.current(worker) == release_name(old)
        (issue,) = [one for one in await cluster.client.cluster.issues() if one.condition == "upgrade_paused"]
        assert (issue.name, cause in issue.cause) == ("node2", True)
        events, _ = await cluster.client.recent_events(since=0.0, detailed=True)
        assert [(one.kind, one.action) for one in events if "upgrad" in one.kind + one.action][-3:] == [
            ("node", "upgrade-switching"),
            ("node", "upgrade-failed"),
            ("upgrade", "paused"),
        ]
        assert "not complete" in await upgrade(manager, "--finalize", status=1)

        if "swarmpyd" in cause:
            assert "rolled back" in await upgrade(manager, "--rollback")
            assert [cluster.releases(node) for node in cluster.nodes] == [{release_name(old)}] * 2
        else:
            fixed.touch()
            assert "2 upgraded" in await upgrade(manager, "--resume")
        assert await wait_for_tasks(cluster, "web", 2) == tasks


async def test_only_manager_returns_unlocked_from_a_release_whose_manager_fails(old: Path, tmp_path: Path) -> None:
    broken = make_release(tmp_path / "broken", NEW, code='if "swarmpy.manager" in sys.orig_argv: sys.exit(1)')
    async with installed_cluster(old, spec=ClusterSpec(autolock=True)) as cluster:
        assert "will need the unlock key" in await upgrade(cluster.manager, broken, status=1)
        key = (await cluster.client.cluster.unlock_keys()).unlock_key
        assert "because its manager process failed" in await upgrade(cluster.manager, broken, status=1, stdin=key)
        assert await versions(cluster) == [__version__]


async def test_refused_upgrade_leaves_everything_as_it_was(old: Path, new: Path, tmp_path: Path) -> None:
    corrupt = tmp_path / "corrupt.tar.gz"
    corrupt.write_bytes((await asyncio.to_thread(new.read_bytes))[:-20])
    failing = 'if any(word.endswith("node2") for word in sys.argv): sys.exit("no such library")'
    refused = {
        corrupt: "is damaged",
        make_release(tmp_path / "older", "0.1.0"): "cannot be downgraded to 0.1.0",
        make_release(tmp_path / "other", NEW, architecture="s390x"): "needs an archive for",
        make_release(tmp_path / "failing", NEW, code=failing): f"the self-test of {NEW} failed: no such library",
    }
    async with installed_cluster(old, old, spec=SLOW_HEARTBEAT_SPEC) as cluster:
        pids = [node.pids() for node in cluster.nodes]
        for archive, message in refused.items():
            assert message in await upgrade(cluster.manager, archive, status=1)
            assert uploads(cluster) == []
            assert [cluster.releases(node) for node in cluster.nodes] == [{release_name(old)}] * 2
        assert [node.pids() for node in cluster.nodes] == pids
        assert "canceled" in await upgrade(cluster.manager)


async def test_nodes_that_are_down_opted_out_or_installed_with_pip_are_skipped(old: Path, new: Path) -> None:
    async with installed_cluster(old, old, old, None) as cluster:
        manager, down, opted_out, _ = cluster.nodes
        (opted_out.state_dir / "node.toml").write_text("[upgrade]\nmanaged = false\n")
        cluster.stopped.add(down)
        async with fast_heartbeats(cluster):
            down.power_off()
            await until(lambda: has_state(cluster, down, NodeState.DOWN), what="it is down")
        printed = await upgrade(manager, new)
        assert "node2 was skipped: it was down" in printed
        assert "node3 was skipped: its node.toml sets `managed = false`" in printed
        assert "node4 was skipped: it was not installed from a release archive" in printed
        assert cluster.releases(opted_out) == {release_name(old)}
        with pytest.raises(SwarmError, match="managed = false"):
            await cluster.client.on_node("node3").releases.switch("other", 1, may_restart=True, may_confirm=True)

        cluster.stopped.clear()
        await until(lambda: has_state(cluster, down, NodeState.READY), what="it is back")
        await upgrade(manager, "--resume")
        assert await versions(cluster) == [NEW, NEW, __version__, __version__]


async def has_state(cluster: InstalledCluster, node: Node, state: NodeState) -> bool:
    return any(row.name == node.name and row.state is state for row in await cluster.list_nodes())


@pytest.mark.needs("git-history")
@pytest.mark.parametrize("level", [LAST_LEVEL])
async def test_manual_moves_a_pip_installation_onto_the_archive(release: Path, old: Path, new: Path) -> None:  # noqa: F811  # the imported fixture
    (block,) = [one for one in blocks("docs/upgrading.md") if "--strip-components" in one.text]
    async with installed_cluster(None, None, spec=SLOW_HEARTBEAT_SPEC, sources=release) as cluster:
        words = ["service", "create", "--name", "web", "--replicas", "2", "--detach", "--process", "sleep", "9999"]
        await cluster.manager.cli(*words)
        tasks = await wait_for_tasks(cluster, "web", 2)
        for node in cluster.nodes:
            programs = cluster.root / f"{node.name}-bin"
            programs.mkdir()
            places = {"/opt/swarmpy": cluster.top(node), "/usr/local/bin": programs}
            for command in (one.text for one in block.commands() if not one.text.startswith("systemctl")):
                moved = re.sub("|".join(places), lambda match, places=places: str(places[match[0]]), command)
                assert all(word.startswith(str(cluster.root)) for word in moved.split() if word.startswith("/"))
                await asyncio.to_thread(subprocess.run, ["sh", "-c", moved], cwd=old.parent, check=True)
            await node.close()
            await asyncio.to_thread(stop_without_tasks, node)
            cluster.use_program(node, programs / "swarmpyd")
            node.start()
            await node.ready()
            await until(lambda: has_level(cluster, features.LEVEL), what="the manager has moved")
            if node is cluster.manager:
                assert "node2 was skipped: it was not installed from a release archive" in await upgrade(node, new)
        await until(lambda: has_state(cluster, node, NodeState.READY), what="the worker has moved")
        await upgrade(cluster.manager, "--resume")
        assert await versions(cluster) == [NEW, NEW]
        assert await wait_for_tasks(cluster, "web", 2) == tasks
