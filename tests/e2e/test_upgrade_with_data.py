"""A swarm of the last release, whose containers have data, is upgraded, returned, upgraded again and finalized."""

from __future__ import annotations

import shlex
from pathlib import Path

import pytest

from scripts.cluster import until
from swarmpy import __version__
from swarmpy.model import features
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
  sent: {<<: *base, volumes: ['./src:/app']}
  conf: {<<: *base, volumes: ['./app.conf:/etc/app.conf']}
  sentro: {<<: *base, volumes: ['./site:/site:ro']}
  state: {<<: *base, image: 'acme/state:1'}
  anon: {<<: *base, volumes: [/data]}
  writer: {<<: *base, volumes: ['media:/data']}
  reader: {<<: *base, volumes: ['media:/data:ro']}
volumes: {db: , media: }
"""
)
DATA = BASE + "services:\n  app: {<<: *base, volumes: ['./data:/data']}\n"
PROJECT = {"src/a.py": "a", "site/index.html": "i", "app.conf": "c"}
OLD, NEW = LAST_RELEASE, __version__
WRITTEN = (
    *((name, "/data/rows") for name in ("bound_app", "shop_anon", "shop_db", "shop_state", "shop_writer")),
    ("shop_sent", "/app/upload.jpg"),
    ("shop_conf", "/etc/app.conf"),
)
"""The services that write, each with the file into which it writes its name."""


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


async def assert_written_files(cluster: InstalledCluster) -> None:
    for name, path in WRITTEN:
        await wait_for_tasks(cluster, name, 1)
        assert (await cluster.manager.cli("service", "exec", name, "cat", path)).out.strip() == name


async def test_no_task_restarts_and_no_data_is_lost(registry, tmp_path, tmp_path_factory, monkeypatch) -> None:
    last = make_release(tmp_path / "last", OLD, sources=sources_of(OLD, tmp_path_factory))
    new = make_release(tmp_path / "new", NEW)
    monkeypatch.setenv("SWARMPY_CONTAINERD", "")
    monkeypatch.setenv(DEFAULT_REGISTRY_VARIABLE, registry.host)
    registry.add("acme/box", "1", busybox_image())
    registry.add("acme/state", "1", busybox_image(files=[directory("data"), Entry("data/seed")], Volumes={"/data": {}}))
    files = write_files(tmp_path / "files", {"shop.yaml": SHOP, "data.yaml": DATA} | PROJECT)
    commit_all(files)
    (files / "data").mkdir()
    async with installed_cluster(last, last, spec=SLOW_HEARTBEAT_SPEC) as cluster:
        laptop, cli = Laptop(cluster, tmp_path, {OLD: last, NEW: new}), cluster.manager.cli
        await cli("node", "update", "--availability", "pause", "node1")
        await laptop.deploy(OLD)
        await cli("node", "update", "--availability", "active", "node1")
        for name, path in WRITTEN:
            await cli("service", "exec", name, "sh", "-c", f"echo {name} >{path}")
        tasks = await running(cluster)
        assert len(tasks) == 10

        await laptop.run(NEW, f"swarm upgrade {new} --snapshot {tmp_path}/first")
        await laptop.deploy(NEW)
        await laptop.run(NEW, "swarm upgrade --rollback")
        await laptop.run(NEW, f"swarm upgrade {new} --snapshot {tmp_path}/second")
        await laptop.run(NEW, "swarm upgrade --finalize")
        await until(lambda: has_level(cluster, features.LEVEL), what="the level is raised")
        for version in (OLD, NEW):
            await laptop.deploy(version)
        assert await running(cluster) == tasks
        await assert_written_files(cluster)

        write_files(files, {"src/a.py": "b"})
        (files / "shop.yaml").write_text(SHOP.replace("  network_mode:", "  environment: [VERSION=2]\n  network_mode:"))
        await cli("node", "update", "--availability", "pause", "node1")
        await laptop.deploy(NEW)
        await cli("node", "update", "--availability", "active", "node1")
        assert (await cli("service", "exec", "shop_sent", "cat", "/app/a.py")).out == "b"
        await assert_written_files(cluster)

        async def have_left() -> bool:
            now = await running(cluster)
            return len(now) == 2 and not now & tasks

        tasks = await running(cluster)
        await cli("node", "update", "--availability", "drain", "node2")
        await until(have_left, what="only the services without data run")
        await cli("node", "update", "--availability", "active", "node2")
        await assert_written_files(cluster)
        await cli("stack", "rm", "shop", "bound")  # the tasks' network namespaces would outlive the cluster
