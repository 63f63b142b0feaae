"""A real 0.8.0 swarm with Docker's defaults and containers is upgraded, returned, upgraded again and finalized."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

import pytest

from scripts.cluster import until
from swarmpy import __version__
from swarmpy.model import features
from swarmpy.model.alerts.issues import ClusterIssue, Condition
from swarmpy.model.features import LAST_RELEASE
from swarmpy.model.states import TaskState
from swarmpy.registry.settings import DEFAULT_REGISTRY_VARIABLE
from swarmpy.util.aio.processes import run_process
from tests.e2e.test_swarm_upgrade import has_level
from tests.e2e.test_upgrade import sources_of
from tests.support.builders import commit_all
from tests.support.heartbeats import SLOW_HEARTBEAT_SPEC
from tests.support.images import Entry, busybox_image, directory
from tests.support.installations import InstalledCluster, install_release, installed_cluster, make_release
from tests.support.managers import wait_for_tasks
from tests.support.projects import write_files

pytestmark = [pytest.mark.e2e, pytest.mark.needs("containers", "git-history"), pytest.mark.slow]
BASE = """
x-base: &base
  image: acme/box:1
  command: [sleep, "9999"]
  stop_signal: SIGKILL
  network_mode: none
  deploy: {update_config: {monitor: 100ms}}
"""
SHOP = (
    BASE
    + """
services:
  db: {<<: *base, volumes: ['db:/data']}
  checked: {<<: *base, healthcheck: {test: '[ ! -e /tmp/sick ]', interval: 1s, retries: 2}}
  sent: {<<: *base, volumes: ['./src:/app', './app.conf:/etc/app.conf']}
  sentro: {<<: *base, volumes: ['./src:/app:ro']}
  state: {<<: *base, image: 'acme/state:1'}
  anon: {<<: *base, volumes: [/data]}
  writer: {<<: *base, volumes: ['media:/data']}
  reader: {<<: *base, volumes: ['media:/data:ro']}
volumes: {db: , media: }
"""
)
DATA = BASE + "services:\n  app: {<<: *base, volumes: ['./data:/data']}\n"
OLD, NEW = LAST_RELEASE, __version__


LISTED = ["bound_app", "shop_anon", "shop_checked", "shop_db", "shop_reader", "shop_sent", "shop_writer"]
WRITERS = ("bound_app", "shop_anon", "shop_db", "shop_state", "shop_writer")


class Laptop:
    """Runs the CLI of either release in the project `home / "files"`."""

    def __init__(self, cluster: InstalledCluster, home: Path, archives: dict[str, Path]) -> None:
        self._state_dir, self._home = cluster.manager.state_dir, home
        (home / "laptop").mkdir()
        for version, archive in archives.items():
            install_release(archive, home / version)

    async def run(self, version: str, line: str, *, is_on_nodes: bool = False) -> str:
        """Unless `is_on_nodes`, the project is at a path that the nodes do not have."""
        hide = "mount -t tmpfs none laptop && mkdir laptop/shop && mount --bind files laptop/shop && cd laptop/shop"
        wrap = ("unshare", "--mount", "sh", "-c", f'{"cd files" if is_on_nodes else hide} && exec "$@"', "-")
        cli = (str(self._home / version / "current/bin/swarmpy"), "--state-dir", str(self._state_dir))
        done = await run_process(*wrap, *cli, *shlex.split(line), timeout_s=120, cwd=self._home)
        printed = (done.stdout + done.stderr).decode()
        assert done.returncode == 0, printed
        return printed

    async def deploy(self, version: str) -> None:
        await self.run(version, "stack deploy -c shop.yaml shop")
        await self.run(version, "stack deploy -c data.yaml bound", is_on_nodes=True)


async def running(cluster: InstalledCluster) -> set[tuple[str, int]]:
    tasks = await cluster.client.tasks.list()
    return {(task.id, task.pid) for task in tasks if task.state is TaskState.RUNNING and task.is_wanted}


async def rule_issues(cluster: InstalledCluster, naming: str = "") -> list[ClusterIssue]:
    issues = await cluster.client.cluster.issues()
    return [issue for issue in issues if issue.condition == Condition.RULES_CHANGED and naming in issue.cause]


async def test_rules_begin_without_a_restart(registry, tmp_path, tmp_path_factory, monkeypatch) -> None:
    last = make_release(tmp_path / "last", OLD, sources=sources_of(OLD, tmp_path_factory))
    new = make_release(tmp_path / "new", NEW)
    monkeypatch.setenv("SWARMPY_CONTAINERD", "")
    monkeypatch.setenv(DEFAULT_REGISTRY_VARIABLE, registry.host)
    registry.add("acme/box", "1", busybox_image())
    registry.add("acme/state", "1", busybox_image(files=[directory("data"), Entry("data/seed")], Volumes={"/data": {}}))
    files = write_files(tmp_path / "files", {"shop.yaml": SHOP, "data.yaml": DATA, "src/a.py": "a", "app.conf": "c"})
    commit_all(files)
    (files / "data").mkdir()
    async with installed_cluster(last, last, spec=SLOW_HEARTBEAT_SPEC) as cluster:
        laptop, cli = Laptop(cluster, tmp_path, {OLD: last, NEW: new}), cluster.manager.cli
        await laptop.run(OLD, "swarm update --defaults docker")
        await cli("node", "update", "--availability", "pause", "node1")
        await laptop.deploy(OLD)
        await cli("node", "update", "--availability", "active", "node1")
        for name in WRITERS:
            await cli("service", "exec", name, "sh", "-c", f"echo {name} >/data/rows")
        await cli("service", "exec", "shop_sentro", "sh", "-c", "echo photo >/upload")
        tasks = await running(cluster)
        assert len(tasks) == 9

        printed = await laptop.run(NEW, f"swarm upgrade {new} --snapshot {tmp_path}/first")
        assert re.findall(r"^  (\w+) ", printed, re.MULTILINE) == LISTED
        await laptop.deploy(NEW)
        await laptop.run(NEW, "swarm upgrade --rollback")
        await laptop.run(NEW, f"swarm upgrade {new} --snapshot {tmp_path}/second")
        await laptop.run(NEW, "swarm upgrade --finalize")
        await until(lambda: has_level(cluster, features.LEVEL), what="the level is raised")
        (issue,) = await until(lambda: rule_issues(cluster, "shop_state"), what="the image's volume is listed")
        (remedy,) = issue.remedies
        assert list(remedy.command[2:]) == sorted([*LISTED, "shop_state"])
        await cli(*remedy.command)
        assert await rule_issues(cluster) == []
        for version in (OLD, NEW):
            await laptop.deploy(version)
        assert await running(cluster) == tasks

        async def is_rescued() -> bool:
            issues = await cluster.client.cluster.issues()
            return any("shop_sentro_rescued" in issue.fix and "/upload" in issue.cause for issue in issues)

        await cli("service", "restart", "shop_sentro")
        await until(is_rescued, what="the first update has rescued what the task wrote")

        async def have_left() -> bool:
            now = await running(cluster)
            return len(now) == 3 and not now & tasks

        await cli("node", "update", "--availability", "drain", "node2")
        await until(have_left, what="only the services without data run")
        await cli("service", "exec", "shop_sent", "touch", "/app/new")
        await cli("node", "update", "--availability", "active", "node2")
        for name in WRITERS:
            await wait_for_tasks(cluster, name, 1)
            assert (await cli("service", "exec", name, "cat", "/data/rows")).out.strip() == name
        await cli("stack", "rm", "shop", "bound")  # the tasks' network namespaces would outlive the cluster
