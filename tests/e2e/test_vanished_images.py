"""A real registry deletes a database's digest, and the printed commands fix that."""

from __future__ import annotations

import os
import re
import shlex
import urllib.request
from pathlib import Path

import pytest

from tests.support.docker_registry import DockerRegistry
from tests.support.images import busybox_image, index, push
from tests.support.swarm import Swarm

pytestmark = [pytest.mark.e2e, pytest.mark.needs("containers", "docker-registry")]
FILE = """
services:
  db:
    image: %s/db:17
    pull_policy: missing
    command: [sh, -c, "trap 'exit 0' TERM; sleep 1000 & wait"]
    deploy: {update_config: {monitor: 100ms}, placement: {constraints: [node.role==worker]}}
"""


def publish(registry: DockerRegistry, version: int, other: int) -> str:
    own = busybox_image(env=("PATH=/bin", f"VERSION={version}"), Volumes={"/state": {}})
    image = index(own, busybox_image(env=(f"N={other}",), platform="linux/riscv64"))
    push(registry.url, "db", "17", image)
    return image.digest


def delete(registry: DockerRegistry, digest: str) -> None:
    request = urllib.request.Request(f"{registry.url}/v2/db/manifests/{digest}", method="DELETE")
    urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request).close()


async def test_a_database_keeps_its_version_after_its_digest_has_vanished(tmp_path: Path) -> None:
    async def fixes() -> list[str]:
        return [issue.fix for issue in await manager.client.cluster.issues() if issue.condition == "image_vanished"]

    async def state() -> list[str]:
        return (await manager.cli("service", "exec", "s_db", "sh", "-c", "echo $VERSION; cat /state/row")).out.split()

    with DockerRegistry() as registry:
        async with Swarm(2, environ={**os.environ, "SWARMPY_CONTAINERD": ""}) as swarm:
            manager, file = swarm.manager, tmp_path / "compose.yaml"
            deploy = ("stack", "deploy", "-c", str(file), "s")
            (manager.state_dir / "node.toml").write_text(f'[registry]\ninsecure = ["{registry.host}"]')
            file.write_text(FILE % registry.host)
            await manager.cli("swarm", "update", "--defaults", "safe")
            deployed = publish(registry, 1, other=1)
            await manager.cli(*deploy)
            await manager.cli("service", "exec", "s_db", "sh", "-c", "echo written > /state/row")
            (first,) = await swarm.running("s_db", 1)

            publish(registry, 1, other=2)
            assert (await manager.cli("stack", "outdated", "-q")).out == ""
            await manager.cli(*deploy, "--resolve-image", "always")
            assert [task.id for task in await swarm.live("s_db")] == [first.id]

            publish(registry, 2, other=2)
            delete(registry, deployed)
            outdated, warning = await manager.cli("stack", "outdated"), (await manager.cli(*deploy)).err
            await manager.restart()  # a new leader checks at once
            (fix,) = await swarm.until(fixes, what="the issue")
            save, keep, follow = re.findall("`swarmpy (.*?)`", warning)
            assert (
                "vanished" in outdated.out and fix in outdated.err and f"{save}` on node node2" in fix and keep in fix
            )
            assert follow.replace(f" -c {file}", "") in fix

            archive = str(tmp_path / "s_db.tar")
            await swarm.nodes[1].cli(*shlex.split(save.replace("s_db.tar", archive)))
            (upload,) = re.findall(r"\$\(swarmpy (.*)\)", keep)
            uploaded = (await manager.cli(*shlex.split(upload.replace("s_db.tar", archive)))).out.strip()
            assert "/s/db@" in uploaded, "databases are recognized by their image's name"
            await manager.cli(*shlex.split(keep.replace(f"$(swarmpy {upload})", uploaded)))
            assert await state() == ["1", "written"] and await fixes() == []
            assert "keeps its copy" in (await manager.cli(*deploy)).err
            assert await state() == ["1", "written"]
            elsewhere = ("--constraint", "node.role==manager", "--mode", "replicated-job")
            await manager.cli(
                "service", "create", *elsewhere, "--name", "check", uploaded, "sh", "-c", "[ $VERSION = 1 ]"
            )

            await manager.cli(*shlex.split(follow))
            assert await state() == ["2", "written"]
