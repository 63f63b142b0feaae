"""Secrets and configs on real nodes: managed through the CLI, visible in containers, and never on disk in plaintext."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from scripts.cluster import Node
from swarmpy.model.workload.task import Task
from tests.support.images import busybox_image, write_layout_tar
from tests.support.swarm import Swarm

pytestmark = [pytest.mark.e2e, pytest.mark.needs("containers")]
WHOLE = "a-line-that-is-nowhere-else"
CREATE = ("service", "create", "-d", "--name", "web", "--replicas", "2", "--restart-condition", "none")
SHOW = ("sh", "-c", "trap 'exit 0' TERM; cat $FILES; sleep 1000 & wait")


def on_disk(node: Node, payload: str = WHOLE) -> list[str]:
    """Return the files of a node, but not those in memory, that hold the payload."""
    device = node.state_dir.stat().st_dev
    places = (Path(directory) / name for directory, _, names in os.walk(node.state_dir) for name in names)
    files = (path for path in places if path.is_file() and path.stat().st_dev == device)
    return [str(path) for path in files if payload.encode() in path.read_bytes()]


def core_dump_filter(pid: int) -> int:
    """Return which kinds of memory a core dump of the process would have."""
    return int(Path(f"/proc/{pid}/coredump_filter").read_text(), 16)


async def test_services_use_secrets_and_configs(tmp_path: Path) -> None:
    write_layout_tar(tmp_path / "web.tar", {"web:1": busybox_image()})
    data = tmp_path / "data"
    data.write_text(f"{WHOLE}\n")
    async with Swarm(2, environ={**os.environ, "SWARMPY_CONTAINERD": ""}) as swarm:
        manager = swarm.nodes[0]
        for node in swarm.nodes:
            await node.cli("image", "import", str(tmp_path / "web.tar"))
        for kind in ("config", "secret"):
            await manager.cli(kind, "create", "site", str(data))
        seen = ("--config", "source=site,target=/etc/site.conf,mode=0400", "--secret", "site")
        flags = ("--resolve-image", "never", "-e", "FILES=/etc/site.conf /run/secrets/site")
        await manager.cli(*CREATE, *seen, *flags, "web:1", *SHOW)
        for task in await swarm.running("web", 2):
            assert await said(swarm, task, 2) == [WHOLE, WHOLE]
        for node in swarm.nodes:
            assert len(list((node.state_dir / "payloads" / "data").iterdir())) == 2
            logged = [path for path in on_disk(node) if "/logs/" not in path]
            assert not logged, "tasks may say what they like, but nobody else has written it down"
            for process in ("worker", *(("manager",) if node is manager else ())):
                assert core_dump_filter(node.pid(process)) == 0
        saved = tmp_path / "saved"
        await manager.cli("swarm", "snapshot", "save", str(saved))
        await manager.cli("config", "rm", "site", check=False)
        assert saved.read_bytes().count(WHOLE.encode()) == 1, "the config is no secret"

        refused = await manager.cli("secret", "rm", "site", check=False)
        assert "secret site is in use by service web: " in refused.err
        listed = await manager.cli("service", "inspect", "--pretty", "web")
        assert "Secrets:\n site -> /run/secrets/site\nConfigs:\n site -> /etc/site.conf" in listed.out
        removal = ("--config-rm", "site", "--secret-rm", "site", "--update-failure-action", "pause")  # no way back
        await manager.cli("service", "update", "-d", *flags[:2], *removal, "web")
        for node in swarm.nodes:

            async def is_forgotten(node: Node = node) -> bool:
                return not (node.state_dir / "payloads").exists()

            await swarm.until(is_forgotten, what="all is gone with the last task that needs it")
        for kind in ("config", "secret"):
            await manager.cli(kind, "rm", "site")


async def said(swarm: Swarm, task: Task, lines: int) -> list[str]:
    """Return what a task has said, once it is so many lines."""

    async def ask() -> list[str] | None:
        found = [line.data.decode() async for batch in swarm.client.logs(task.id) for line in batch.lines]
        return found if len(found) >= lines else None

    return await swarm.until(ask, what=f"{task.id} has said {lines} lines")
