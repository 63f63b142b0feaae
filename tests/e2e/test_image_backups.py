"""Swarm images in backups, on real nodes with restic: from a missing copy to the loss of all nodes."""

from __future__ import annotations

import asyncio
import os

import pytest

from swarmpy.security.recovery_key import new_recovery_key
from tests.e2e.test_backups import run
from tests.support.heartbeats import fast_heartbeats
from tests.support.images import Entry, busybox_image
from tests.support.overlay_swarm import OverlaySwarm
from tests.support.restic_repositories import create_repositories
from tests.support.swarm_images import upload

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("containers", "ip", "nft", "restic")]


async def push(swarm, version: bytes) -> str:
    return (await upload(swarm.client, "", busybox_image(files=[Entry("version", version)]))).status.image.id


async def running_version(swarm) -> str:
    (task,) = await swarm.running("web", 1)
    return swarm.run_in(task, "cat", "/version").stdout


def stored_bytes(directory) -> int:
    return sum(path.stat().st_size for path in directory.rglob("*") if path.is_file())


async def test_a_restored_swarm_runs_and_rolls_back_without_an_upload(tmp_path):
    target, key = tmp_path / "nfs", new_recovery_key(os.urandom)
    create_repositories(target, key)
    async with OverlaySwarm(1, empty=True) as swarm:
        old = swarm.manager
        options = ("--update-monitor=1ms", "--rollback-monitor=1ms", "--stop-signal=KILL")
        await run(old, "service", "create", "--name=web", *options, await push(swarm, b"1"), "sleep", "3600")
        await run(old, "backup", "target", "add", "--recovery-key-file=-", "main", str(target), stdin=key.encode())
        await run(old, "backup", "run")
        with_base_bytes = stored_bytes(target)
        await run(old, "service", "update", f"--image={await push(swarm, b'2')}", "web")
        unused = await push(swarm, b"3")
        await run(old, "backup", "run")
        assert stored_bytes(target) - with_base_bytes < with_base_bytes / 10
        await run(old, "backup", "verify")
        await old.close()
        old.terminate()
        assert not await asyncio.to_thread(old.wait_stopped)

        new = await swarm.add("node2")
        swarm.managers[:] = [new]
        await run(new, "swarm", "restore", str(target), stdin=key.encode())
        assert len(await new.client.swarm_images.available("")) == 2
        async with fast_heartbeats(swarm):
            node_id = (await new.client.node.info()).node_id

            async def runs_on_new_node():
                return any(task.node_id == node_id for task in await swarm.running("web", 1))

            await swarm.until(runs_on_new_node, what="the task is replaced")
        assert await running_version(swarm) == "2"
        await run(new, "service", "rollback", "web")
        assert await running_version(swarm) == "1"

        await run(new, "service", "create", "--name=lost", "--replicas=0", unused)
        incomplete = await run(new, "backup", "run", check=False)
        assert incomplete.status == 1 and "Backed up the swarm's state" in incomplete.out
        assert f"cannot save {unused}: no node that holds it is up" in incomplete.err
        assert "target main lacks swarm images that are in use" in (await run(new, "alert", "issues")).out

        await run(new, "swarm", "leave", "--force")
        lacking = await run(new, "swarm", "restore", str(target), stdin=key.encode(), check=False)
        assert (lacking.status, lacking.err.count("Error: ")) == (1, 1)
        assert f"without the image {unused}, so lost cannot start" in lacking.err
        assert "it has no backup of the image" in lacking.err
