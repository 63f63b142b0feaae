"""`swarm upgrade` on nodes that run from release archives."""

from __future__ import annotations

import asyncio
import platform
import re
import shlex
import subprocess
from functools import partial
from pathlib import Path

import pytest
from msgspec.structs import replace

from scripts.cluster import ROOT, Node, until
from scripts.cluster.release import RELEASES
from swarmpy import __version__
from swarmpy.errors import SwarmError
from swarmpy.model import features
from swarmpy.model.cluster.upgrade import UpgradeArchive
from swarmpy.model.cluster.upgrade_path import SHORT_STEPS
from swarmpy.model.features import LAST_LEVEL, LAST_RELEASE
from swarmpy.model.spec.service_spec import UpdateConfig
from swarmpy.model.states import NodeState, UpdateState
from swarmpy.util.aio.processes import run_process
from tests.e2e.test_upgrade import (
    LEVELS,
    SLEEP,
    manager_error,
    outdated_issues,
    sources_of,
    start_on,
    stop_without_tasks,
)
from tests.support.heartbeats import SLOW_HEARTBEAT_SPEC
from tests.support.installations import (
    IS_DAEMON,
    InstalledCluster,
    failing_if,
    install_release,
    installed_cluster,
    make_release,
    release_name,
)
from tests.support.load import HttpLoad
from tests.support.managers import wait_for_tasks
from tests.support.pages import blocks
from tests.support.ports import free_port
from tests.support.swarm import process_spec, query_whoami, whoami_spec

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


async def kill_leader_after_switches(cluster: InstalledCluster, count: int) -> None:
    await until(lambda: sum(count_switches(cluster)) >= count, what=f"{count} nodes switch", deadline_s=DEADLINE_S)
    await cluster.kill_leader()


def count_switches(cluster: InstalledCluster) -> list[int]:
    return [node.log().count("switching to release") for node in cluster.nodes]


async def start_slow_update(cluster: InstalledCluster) -> None:
    spec = replace(process_spec("batch", "sleep", "1000", replicas=4), update=UpdateConfig(delay_s=4.0, monitor_s=0.1))
    await cluster.client.services.create(spec)
    await wait_for_tasks(cluster, "batch", 4)
    changed = process_spec("batch", "sleep", "2000").task
    await cluster.client.services.modify("batch", lambda stored: replace(stored, task=changed))


async def is_updated(cluster: InstalledCluster) -> bool:
    status = (await cluster.client.services.get("batch")).service.update_status
    return status is not None and status.state is UpdateState.COMPLETED


async def test_upgrade_survives_its_leader_restarts_no_task_and_holds_the_level(old: Path, new: Path) -> None:
    async with installed_cluster(*[old] * 4, managers=3, spec=SLOW_HEARTBEAT_SPEC) as cluster:
        tasks = await start_web(cluster)
        for node in cluster.nodes:
            (cluster.top(node) / "releases/0.1.0-unused/bin").mkdir(parents=True)
        daemons = [node.pid("swarmpyd") for node in cluster.nodes]
        await start_slow_update(cluster)
        with HttpLoad("new", [f"{node.address}:{PORT}" for node in cluster.nodes]) as load:
            # The leader dies while the worker switches, and again while a manager does.
            kills = (kill_leader_after_switches(cluster, count) for count in (1, 2))
            printed, *_ = await asyncio.gather(upgrade(cluster.manager, new), *kills)
        assert (load.outcome.failed, load.outcome.failures) == (0, [])
        assert "upgraded (not finalized): 4 upgraded" in printed
        assert await wait_for_tasks(cluster, "web", 4) == tasks
        assert count_switches(cluster) == [1] * 4
        assert {cluster.current(node) for node in cluster.nodes} == {release_name(new)}
        await until(lambda: is_updated(cluster), what="the service's update has completed", deadline_s=DEADLINE_S)
        # To systemd, nothing has happened.
        assert [node.pid("swarmpyd") for node in cluster.nodes] == daemons
        assert b"STOPPING=1" not in cluster.notifications
        await cluster.manager.cli("swarm", "snapshot", "inspect", str(cluster.root / "saved"))
        assert re.search(f"Upgrade: +to {NEW}, upgraded", (await cluster.manager.cli("swarm", "status")).out)
        assert len(re.findall(f"{NEW} +Upgraded", (await cluster.manager.cli("node", "ls")).out)) == 4
        assert await level(cluster) == features.LEVEL

        assert "finalized: 4 upgraded" in await upgrade(cluster.manager, "--finalize")
        await until(lambda: has_level(cluster, features.LEVEL + 1), what="the level is raised")
        assert uploads(cluster) == []
        for node in cluster.nodes:  # the task hosts still run the old release
            assert cluster.releases(node) == {release_name(old), release_name(new)}
        assert "UPGRADE" not in (await cluster.manager.cli("node", "ls")).out


async def test_node_returns_from_a_release_that_does_not_start_and_rollback_skips_one_that_opts_out(
    old: Path, tmp_path: Path
) -> None:
    (fault := tmp_path / "fault").touch()
    broken = make_release(tmp_path / "broken", NEW, code=failing_if(f"{IS_DAEMON} and os.path.exists({str(fault)!r})"))
    async with installed_cluster(old, old, spec=SLOW_HEARTBEAT_SPEC) as cluster:
        manager, worker = cluster.nodes
        tasks = await start_web(cluster)
        with HttpLoad("new", [f"{node.address}:{PORT}" for node in cluster.nodes]) as load:
            printed = await upgrade(manager, broken, status=1)
        cause = f"rolled back from release {release_name(broken)} to {release_name(old)}, because swarmpyd exited"
        assert f"node2 failed: the node {cause}" in printed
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

        fault.unlink()
        assert "2 upgraded" in await upgrade(manager, "--resume")
        (worker.state_dir / "node.toml").write_text("[upgrade]\nmanaged = false\n")
        assert "node2 was skipped: its node.toml sets `managed = false`" in await upgrade(manager, "--rollback")
        assert [cluster.current(node) for node in cluster.nodes] == [release_name(old), release_name(broken)]
        (worker.state_dir / "node.toml").unlink()
        assert "rolled back: 2 restored" in await upgrade(manager, "--rollback")
        assert await versions(cluster) == [__version__] * 2
        assert [cluster.releases(node) for node in cluster.nodes] == [{release_name(old)}] * 2
        assert await wait_for_tasks(cluster, "web", 2) == tasks


async def test_only_manager_returns_unlocked_from_a_release_whose_manager_fails(old: Path, tmp_path: Path) -> None:
    broken = make_release(tmp_path / "broken", NEW, code=failing_if('"swarmpy.manager" in sys.orig_argv'))
    async with installed_cluster(old, spec=replace(SLOW_HEARTBEAT_SPEC, autolock=True)) as cluster:
        assert "will need the unlock key" in await upgrade(cluster.manager, broken, status=1)
        key = (await cluster.client.cluster.unlock_keys()).unlock_key
        assert "because its manager process failed" in await upgrade(cluster.manager, broken, status=1, stdin=key)
        assert await versions(cluster) == [__version__]


async def test_refused_upgrade_leaves_everything_as_it_was(
    old: Path, new: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    corrupt = tmp_path / "corrupt.tar.gz"
    corrupt.write_bytes((await asyncio.to_thread(new.read_bytes))[:-20])
    failing = make_release(tmp_path / "failing", NEW, code='sys.exit("no such library")')
    refused = {
        corrupt: "is damaged",
        make_release(tmp_path / "older", "0.1.0"): "cannot be downgraded to 0.1.0",
        make_release(tmp_path / "other", NEW, architecture="s390x"): "needs an archive for",
        failing: f"the self-test of {NEW} failed: no such library",
    }
    async with installed_cluster(old, spec=SLOW_HEARTBEAT_SPEC) as cluster:
        pids = cluster.manager.pids()
        for archive, message in refused.items():
            assert message in await upgrade(cluster.manager, archive, status=1)
            assert uploads(cluster) == []
            assert cluster.releases(cluster.manager) == {release_name(old)}
        offline = {"CONDA_CHANNEL_ALIAS": f"http://127.0.0.1:{free_port()}", "XDG_CACHE_HOME": str(tmp_path)}
        done = await cluster.manager.cli("swarm", "upgrade", "--assemble", check=False, environ=offline)
        assert (done.status, "cannot download python-" in done.err, uploads(cluster)) == (1, True, [])
        assert pids.items() <= cluster.manager.pids().items()
        assert "canceled" in await upgrade(cluster.manager)

        monkeypatch.chdir(tmp_path)
        printed = await upgrade(cluster.manager, str(failing), status=1)
        saved = Path(re.search(rf"Removed (/\S+/swarmpy/snapshots/before-{NEW}\S*\.snapshot)", printed)[1])
        assert (saved in saved.parent.iterdir(), saved.parent.stat().st_mode & 0o077) == (False, 0)
        huge = UpgradeArchive(NEW, platform.machine(), "0" * 64, needed_bytes=2**50)
        with pytest.raises(SwarmError, match=r"node1: the disk of .* needs 1PiB"):
            await cluster.client.upgrades.check_space({huge: new}, await cluster.list_nodes())


async def has_state(cluster: InstalledCluster, node: Node, state: NodeState) -> bool:
    return any(row.name == node.name and row.state is state for row in await cluster.list_nodes())


@pytest.fixture
def last(tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return make_release(tmp_path / "last", LAST_RELEASE, sources=sources_of(LAST_RELEASE, tmp_path_factory))


@pytest.mark.needs("git-history")
async def test_last_release_is_upgraded_can_be_returned_to_and_is_finalized(last: Path, old: Path) -> None:
    async with installed_cluster(last, last, spec=SLOW_HEARTBEAT_SPEC) as cluster:
        assert await level(cluster) == LAST_LEVEL
        tasks = await start_web(cluster)
        with HttpLoad("new", [f"{node.address}:{PORT}" for node in cluster.nodes]) as load:
            assert "2 upgraded" in await upgrade(cluster.manager, old)
            assert (await versions(cluster), await level(cluster)) == ([__version__] * 2, LAST_LEVEL)
            await cluster.manager.cli("service", "create", "--name", "later", *SLEEP)
            later = await wait_for_tasks(cluster, "later", 1)
            assert "2 restored" in await upgrade(cluster.manager, "--rollback")
            assert await versions(cluster) == [LAST_RELEASE] * 2
            (cluster.root / "saved").unlink()
            assert "2 upgraded" in await upgrade(cluster.manager, old)
            await upgrade(cluster.manager, "--finalize")
            await until(lambda: has_level(cluster, features.LEVEL), what="the level is raised")
        assert (load.outcome.failed, load.outcome.failures) == (0, [])
        assert [await wait_for_tasks(cluster, "web", 2), await wait_for_tasks(cluster, "later", 1)] == [tasks, later]


class Admin:
    """Runs printed commands with the CLI of one of several releases, whose archives are in `archives` by version.

    Two things would need the internet, and are replaced: pipx selects the archive's CLI, and `--assemble` its file.
    """

    def __init__(self, node: Node, archives: dict[str, Path], version: str) -> None:
        self._node, self._archives, self.version = node, archives, version
        self._home = node.state_dir.with_name("admin")
        for name, archive in archives.items():
            install_release(archive, self._home / name)

    async def run(self, command: str, status: int = 0) -> str:
        program, *args = shlex.split(command)
        if program == "pipx":
            versions = {f"git+file://localhost$PWD@{RELEASES[level]}": name for name, level in LEVELS.items()}
            self.version = (versions | {".": __version__})[args[-1]]
            return ""
        args = [str(self._archives[self.version]) if word == "--assemble" else word for word in args]
        cli = (str(self._home / self.version / "current/bin" / program), "--state-dir", str(self._node.state_dir))
        done = await run_process(*cli, *args, timeout_s=DEADLINE_S, cwd=self._home)
        printed = (done.stdout + done.stderr).decode()
        assert done.returncode == status, printed
        return printed


def quoted_commands(text: str) -> list[str]:
    return re.findall("`([^`]+)`", text)


def listed_commands(text: str) -> list[str]:
    return re.findall("^  ((?:pipx|swarmpy) .*)$", text, re.MULTILINE)


@pytest.mark.needs("git-history")
@pytest.mark.parametrize("version", ["0.5.0", "0.8.0"])
async def test_older_swarm_is_refused_follows_the_steps_and_then_upgrades_a_node_that_returns(
    version: str, last: Path, old: Path, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    """From 0.5.0, the admin follows the steps that the new CLI prints; from 0.8.0, first those of the self-test."""
    older = make_release(tmp_path / "older", version, sources=sources_of(version, tmp_path_factory))
    async with installed_cluster(older, older, spec=SLOW_HEARTBEAT_SPEC) as cluster:
        manager, worker = cluster.nodes
        archives = {version: older, LAST_RELEASE: last, __version__: old}
        if version != "0.8.0":
            archives["0.8.0"] = make_release(
                tmp_path / "between", "0.8.0", sources=sources_of("0.8.0", tmp_path_factory)
            )
        admin = Admin(manager, archives, version)
        await admin.run(f"swarmpy service create --name web --mode global {shlex.join(SLEEP)}")
        tasks = await wait_for_tasks(cluster, "web", 2)
        pids = [node.pids() for node in cluster.nodes]

        short_steps = await admin.run(f"swarmpy swarm upgrade {old}", status=1)
        assert "canceled before any node was switched" in short_steps
        for node in cluster.nodes:  # the line is not cut off
            assert f"{node.name} failed: the self-test of {__version__} failed: {SHORT_STEPS}\n" in short_steps
        steps = await upgrade(manager, "--assemble", status=1)
        assert f"node1 runs {version}, node2 runs {version}" in steps
        assert listed_commands(await upgrade(manager, old, status=1)) == listed_commands(steps)
        assert listed_commands(await upgrade(manager)) == listed_commands(steps)
        assert (await level(cluster), uploads(cluster)) == (LEVELS[version], [])
        for node, before in zip(cluster.nodes, pids, strict=True):
            assert (before.items() <= node.pids().items(), cluster.releases(node)) == (True, {release_name(older)})

        cluster.stopped.add(worker)
        await admin.run("swarmpy swarm update --dispatcher-heartbeat 1s")
        await until(partial(is_marked_down, cluster, worker), what="the worker is down")
        await admin.run("swarmpy swarm update --dispatcher-heartbeat 20s")
        if version == "0.8.0":
            *to_last, finalize = quoted_commands(SHORT_STEPS)
            for command in to_last:
                await admin.run(command)
            assert "has not ended" in await admin.run(f"swarmpy swarm upgrade {old}", status=1)
            await admin.run("pipx install --force .")
            steps = await admin.run("swarmpy swarm upgrade --assemble", status=1)
            assert (f"{LAST_RELEASE} is not finalized" in steps, listed_commands(steps)[0]) == (True, finalize)
        for command in (*listed_commands(steps), "swarmpy swarm upgrade --finalize"):
            await admin.run(command)
        await until(lambda: has_level(cluster, features.LEVEL), what="the level is raised")
        assert await versions(cluster) == [__version__, version]

        await start_on(worker, ROOT)
        cluster.stopped.clear()
        (issue,) = await until(partial(outdated_issues, cluster), what="the worker is reported")
        await manager.cli("service", "create", "--name", "later", "--constraint", "node.hostname==node2", *SLEEP)

        async def shows_reason() -> bool:
            return "swarmpy needs an upgrade" in (await manager.cli("service", "ps", "--no-trunc", "later")).out

        await until(shows_reason, what="the new task waits")
        for command in quoted_commands(issue.fix):
            await admin.run(command)
        assert (await versions(cluster), count_switches(cluster)) == ([__version__] * 2, [len(archives) - 1, 1])
        await wait_for_tasks(cluster, "later", 1)
        assert (await wait_for_tasks(cluster, "web", 2), await outdated_issues(cluster)) == (tasks, [])


@pytest.mark.needs("git-history")
async def test_old_manager_that_returns_is_upgraded_by_the_command_of_its_issue(
    old: Path, tmp_path: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    older = make_release(tmp_path / "older", "0.8.0", sources=sources_of("0.8.0", tmp_path_factory))
    async with installed_cluster(*[older] * 3, managers=3, spec=SLOW_HEARTBEAT_SPEC) as cluster:
        *upgraded, late = cluster.nodes
        for node in cluster.nodes:
            await asyncio.to_thread(stop_without_tasks, node)
        for node in upgraded:
            (cluster.top(node) / "current").unlink()
            cluster.install(node, old)
            await start_on(node, ROOT)
        await until(lambda: has_level(cluster, LAST_LEVEL), what="two managers have opened the state")
        await start_on(late, ROOT)
        await until(partial(manager_error, late), what="the old manager has stopped")
        (issue,) = await until(partial(outdated_issues, cluster), what="the old manager is reported")
        admin = Admin(cluster.manager, {__version__: old}, __version__)
        for command in quoted_commands(issue.fix):
            await admin.run(command)
        await until(lambda: has_level(cluster, features.LEVEL), what="the level is raised")
        assert (await versions(cluster), count_switches(cluster)) == ([__version__] * 3, [0, 0, 1])


async def is_marked_down(cluster: InstalledCluster, node: Node) -> bool:
    """Kill a node's swarmpyd and worker, but not its tasks, and return whether the managers have noticed."""
    for process in ("swarmpyd", "worker"):
        if process in node.pids():
            node.kill(process)
    return await has_state(cluster, node, NodeState.DOWN)


@pytest.mark.needs("git-history")
async def test_manual_moves_a_pip_installation_onto_the_archive(
    old: Path, new: Path, tmp_path_factory: pytest.TempPathFactory
) -> None:
    release = sources_of(LAST_RELEASE, tmp_path_factory)
    (block,) = [one for one in blocks("docs/reference/upgrading.md") if "--strip-components" in one.text]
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
