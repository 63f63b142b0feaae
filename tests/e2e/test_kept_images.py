"""A database stays on its image while its tag moves, with a real registry, node and containers."""

from __future__ import annotations

import os
import re
from pathlib import Path

import pytest

from swarmpy.registry.settings import DEFAULT_REGISTRY_VARIABLE
from tests.support.images import busybox_image, index
from tests.support.registries import ScriptedRegistry, Status
from tests.support.swarm import Swarm

pytestmark = [pytest.mark.e2e, pytest.mark.needs("containers")]
FILE = """
services:
  db:
    image: db
    command: [sh, -c, "trap 'exit 0' TERM; sleep 1000 & wait"]
    environment: [SETTING=%d]
    volumes: ["data:/data"]
    configs: [settings]
    deploy: {update_config: {monitor: 100ms}}
volumes: {data: }
configs: {settings: {content: text}}
"""


async def test_database_changes_its_image_only_when_asked(registry: ScriptedRegistry, tmp_path: Path) -> None:
    def publish(version: int, other: int = 0) -> None:
        own = busybox_image(env=("PATH=/bin", f"VERSION={version}"), Volumes={"/state": {}})
        registry.add("library/db", "latest", index(own, busybox_image(env=(f"N={other}",), platform="linux/riscv64")))

    environ = {**os.environ, "SWARMPY_CONTAINERD": "", DEFAULT_REGISTRY_VARIABLE: registry.host}
    async with Swarm(1, environ=environ) as swarm:
        node, file = swarm.nodes[0], tmp_path / "compose.yaml"

        async def deploy(setting: int, *flags: str) -> tuple[str, str, str]:
            """Return the task, the version that it runs, and the deploy's notes."""
            file.write_text(FILE % setting)
            done = await node.cli("stack", "deploy", *flags, "-c", str(file), "s")
            (task,) = await swarm.running("s_db", 1)
            version = await node.cli("service", "exec", "s_db", "sh", "-c", "echo $VERSION")
            return task.id, version.out.strip(), done.err

        await node.cli("swarm", "update", "--defaults", "safe")
        publish(1)
        registry.fail("manifest", Status(400), times=2)  # HEAD, and then GET
        first, _, notes = await deploy(1)
        assert "cannot resolve the digest" in notes
        assert re.search(r"\ndb +/data, any VOLUME of its image +waits for it \(no other node\)", notes)
        assert re.search(r"\ndb +/data, /state ", notes)  # what the node has found
        publish(2)
        assert (await deploy(1))[:2] == (first, "1")
        second, version, _ = await deploy(2)
        assert (second != first, version) == (True, "1")
        task, _, notes = await deploy(2)
        assert task == second and "a newer db:latest exists" in notes and "KEEPS" not in notes

        await node.cli("stack", "rm", "s")
        _, version, notes = await deploy(2)
        assert version == "1" and "last ran on its data" in notes
        upgraded, version, _ = await deploy(2, "--resolve-image", "always")
        assert version == "2"
        publish(2, other=1)
        task, _, notes = await deploy(2)
        assert task == upgraded and "newer" not in notes
