"""Replicas that write to one volume, and the image volumes of a service outside a stack, on two real nodes."""

from __future__ import annotations

import os

import pytest
import pytest_asyncio

from swarmpy.registry.settings import DEFAULT_REGISTRY_VARIABLE
from tests.support.images import busybox_image
from tests.support.registries import ScriptedRegistry
from tests.support.swarm import Swarm

pytestmark = [
    *(pytest.mark.e2e, pytest.mark.slow, pytest.mark.asyncio(loop_scope="module")),
    pytest.mark.needs("containers"),
]
FILE = """
services:
  app:
    image: acme/app:1
    command: [sh, -c, "%s; trap 'exit 0' TERM; sleep 1000 & wait"]
    restart: always
    volumes: ["files:/files"]
    deploy: {replicas: 2, update_config: {monitor: %s}}
volumes: {files: }
"""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def swarm():
    async with ScriptedRegistry() as registry:
        registry.add("acme/app", "1", busybox_image())
        registry.add("acme/db", "1", busybox_image(Volumes={"/data": {}}))
        environ = {**os.environ, "SWARMPY_CONTAINERD": "", DEFAULT_REGISTRY_VARIABLE: registry.host}
        async with Swarm(2, environ=environ) as swarm:
            await swarm.nodes[0].cli("swarm", "update", "--defaults", "safe")
            yield swarm


async def deploy(swarm, tmp_path, stack, script, monitor):
    (file := tmp_path / "compose.yaml").write_text(FILE % (script, monitor))
    return await swarm.nodes[0].cli("stack", "deploy", "-c", str(file), stack, check=False)


async def test_replicas_see_each_others_files_and_may_share_a_database(swarm, tmp_path):
    done = await deploy(swarm, tmp_path, "shop", "touch /files/$$(hostname)", "100ms")
    assert done.status == 0 and "Warning" not in done.err, done.out + done.err
    assert len((await swarm.nodes[0].cli("service", "exec", "shop_app.2", "ls", "/files")).out.split()) == 2

    done = await deploy(swarm, tmp_path, "notes", "echo row >>/files/notes.db", "3s")
    assert done.status == 0 and "Warning" not in done.err, done.out + done.err


async def test_a_replica_that_exits_on_shared_files_fails_the_deploy_with_the_edit(swarm, tmp_path):
    assert (await deploy(swarm, tmp_path, "lock", "true", "100ms")).status == 0
    failed = await deploy(swarm, tmp_path, "lock", "mkdir /files/lock || exit 1", "1s")
    assert failed.status == 1 and "`lock_files-{{.Task.Slot}}`" in failed.err, failed.out + failed.err


async def test_a_service_keeps_its_images_volume_until_it_is_created_again(swarm):
    cli = swarm.nodes[0].cli
    create = ("service", "create", "--name=db", "--update-monitor=100ms", "--stop-signal=KILL", "acme/db:1")

    async def append():
        return (await cli("service", "exec", "db", "sh", "-c", "echo row >>/data/rows; cat /data/rows")).out.split()

    await cli(*create, "sleep", "1000")
    await append()
    await cli("service", "update", "--env-add=A=1", "db")
    assert await append() == ["row", "row"]
    await cli("service", "rm", "db")
    await cli(*create, "sleep", "1000")
    assert await append() == ["row"]
    listed = [(await node.cli("volume", "ls", "-q")).out.split() for node in swarm.nodes]
    assert sum(name.startswith("db-data-") for names in listed for name in names) == 2
