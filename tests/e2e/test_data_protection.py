"""What a deployer's token and a drill cannot harm, with real containers, restic and Docker's CLI."""

from __future__ import annotations

import asyncio
import json
import os
import random
import shlex
import socket
import sys
import time
from contextlib import aclosing, suppress
from pathlib import Path
from subprocess import PIPE, STDOUT

import pytest
from msgspec.structs import replace

from scripts.cluster.credentials import connect_as
from swarmpy.client import Client
from swarmpy.errors import SwarmError
from swarmpy.model.access.users import Grant, Role
from swarmpy.model.spec.backup_policy import BackupPolicy
from swarmpy.model.spec.service_spec import STACK_LABEL, Mount, ServiceSpec
from swarmpy.model.states import MountType
from swarmpy.model.storage.removed_volume import MAX_KEPT_S, deletion_time
from swarmpy.security.recovery_key import new_recovery_key
from swarmpy.security.user_tokens import TOKEN_SCHEME
from swarmpy.worker.machine.namespace import open_in
from tests.e2e.test_service_exec_containers import docker_as
from tests.support.link_hosts import connect
from tests.support.overlay_swarm import SERVE, OverlaySwarm, service
from tests.support.restic_repositories import create_repositories

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.needs("containers", "ip", "nft", "restic")]

VOLUME = "shop_data"
SEED = int(os.environ.get("SEED", "1"))


def database(backup: BackupPolicy | None) -> ServiceSpec:
    labels = {STACK_LABEL: "shop"}
    mount = Mount(type=MountType.VOLUME, source=VOLUME, target="/data", labels=labels)
    return replace(service("shop_db", mounts=(mount,)), labels=labels, backup=backup)


async def add_target(swarm: OverlaySwarm, tmp_path, *volumes: str) -> bytes:
    key = new_recovery_key(os.urandom)
    create_repositories(tmp_path / "nfs", key, *volumes)
    add = ("backup", "target", "add", "--recovery-key-file=-", "main", str(tmp_path / "nfs"))
    await swarm.manager.cli(*add, stdin=key.encode())
    return key.encode()


class Deployer:
    """The calls of a deployer that could destroy data, through both APIs. Each may be refused."""

    def __init__(self, swarm: OverlaySwarm, client: Client, docker, rng: random.Random) -> None:
        self._swarm, self._client, self._docker, self._rng = swarm, client, docker, rng

    async def deploy(self) -> None:
        spec = database(BackupPolicy(keep_s=1.0, exclude=self._rng.choice([(), ("*",)])))
        if found := await self._client.services.list():
            await self._client.services.update(found[0].service, spec)
        else:
            await self._client.services.create(spec)
        await self._swarm.running("shop_db", 1)

    async def back_up(self) -> None:
        await self._client.backups.start("shop_db")

        async def has_ended() -> bool:
            return not any(status.backup.is_requested for status in await self._client.backups.list())

        await self._swarm.until(has_ended, what="the backup has ended")

    async def remove_service(self) -> None:
        await self._docker(self._rng.choice(["service rm shop_db", "stack rm shop"]))

    async def remove_volumes(self) -> None:
        volumes = self._client.on_node("node1").volumes
        for volume in await self._swarm.client.volumes.list():
            for call in (volumes.remove_of_stack("shop", volume.name), volumes.remove(volume.name, force=True)):
                with suppress(SwarmError):
                    await call

    async def prune(self) -> None:
        await self._docker(
            self._rng.choice(["volume prune -af", "system prune -af --volumes", f"volume rm -f {VOLUME}"])
        )
        await self._client.on_node("node1").volumes.prune(every=True)

    async def delete_backups(self) -> None:
        with suppress(SwarmError):
            await self._client.backups.accept(VOLUME)
        await self._client.backups.delete(VOLUME)

    async def mount_another_volume(self) -> None:
        name = self._rng.choice([volume.name for volume in await self._swarm.client.volumes.list()])
        await self._docker(f"service update -d --mount-add type=volume,source={name},target=/other shop_db")


@pytest.mark.needs("docker")
async def test_an_admin_gets_everything_back_after_a_deployers_random_calls(tmp_path):
    async with OverlaySwarm(1) as swarm:
        node, admin, rng = swarm.manager, swarm.client, random.Random(SEED)
        await add_target(swarm, tmp_path, VOLUME)
        await swarm.create(database(BackupPolicy()))
        await swarm.running("shop_db", 1)
        directory = node.state_dir / "volumes" / VOLUME
        (directory / "_data/rows").write_text("orders")
        record = json.loads((directory / "volume.json").read_text())
        (directory / "volume.json").write_text(json.dumps(record | {"data_since": time.time() - 2 * MAX_KEPT_S}))
        await node.cli("backup", "run", "shop_db")
        (first,) = await admin.backups.points(VOLUME)

        grant = ("--role", "deployer", "--stack", "shop", "--allow", "managers")
        docker = await docker_as(swarm, tmp_path / "agent", *grant)
        token = await admin.tokens.create("ci", grants=[Grant(Role.DEPLOYER, ("shop",), ("managers",))])
        async with aclosing(connect_as(node.state_dir, TOKEN_SCHEME + token.text)) as client:
            deployer = Deployer(swarm, client, docker, rng)
            calls = [getattr(deployer, name) for name in vars(Deployer) if not name.startswith("_")]
            for call in [*rng.sample(2 * calls, 2 * len(calls)), deployer.deploy, *3 * [deployer.back_up]]:
                with suppress(SwarmError):
                    await call()
        command = (
            "env",
            f"SWARMPY_HOST={node.address}",
            f"SWARMPY_TOKEN={token.text}",
            sys.executable,
            "-m",
            "swarmpy",
        )
        removal = await asyncio.create_subprocess_exec(
            *node.location.nsenter, *command, *shlex.split("stack rm --volumes --yes shop"), stdout=PIPE, stderr=STDOUT
        )
        output = (await removal.communicate())[0].decode()
        assert removal.returncode == 0 and "an admin can run `swarmpy volume recover" in output, output
        assert f"`swarmpy backup rm {VOLUME}`" in output

        points = await admin.backups.points(VOLUME)
        assert points[0].id == first.id and len(points) >= 4
        kept = max((volume.name for volume in await admin.volumes.list()), key=deletion_time)
        assert deletion_time(kept) == pytest.approx(time.time() + MAX_KEPT_S, abs=600)
        await swarm.create(database(None))
        await swarm.running("shop_db", 1)
        assert "pass --yes" in (await node.cli("volume", "recover", kept, check=False)).err
        assert "The previous data is kept" in (await node.cli("volume", "recover", "--yes", kept)).out
        assert (await node.cli("service", "exec", "shop_db", "cat", "/data/rows")).out == "orders"
        assert not [issue for issue in await admin.cluster.issues() if issue.condition.startswith("data_")]


async def test_a_drill_reaches_nothing_outside_until_it_is_ended(tmp_path):
    async with OverlaySwarm(1) as swarm:
        node, outside = swarm.manager, swarm.hosts.locate(2)
        key = await add_target(swarm, tmp_path)
        network = await swarm.create_network("back")
        for spec in (service("web", network, command=SERVE), service("worker", network), service("alone")):
            await swarm.create(spec)
        await node.cli("backup", "run")
        await node.cli("swarm", "leave", "--force")
        restored = await node.cli("swarm", "restore", "--read-only", str(tmp_path / "nfs"), stdin=key)
        assert "This copy is a drill" in restored.out
        (web,), *others = [await swarm.running(name, 1) for name in ("web", "worker", "alone")]
        tasks = [task for (task,) in others]

        def reaches_outside(task) -> bool:
            try:
                connect(swarm.netns_path(task), outside.address, 25, timeout_s=1.0).close()
            except OSError:
                return False
            return True

        with open_in(Path(outside.nsenter[1].removeprefix("--net=")), lambda: socket.create_server(("", 25))):
            await swarm.wait_for_vip_backends(tasks[0], await swarm.vip("web", network), [web])
            assert not any(map(reaches_outside, tasks))
            assert "The drill has ended" in (await node.cli("swarm", "update", "--end-drill")).out

            async def is_open() -> bool:
                return all(map(reaches_outside, tasks))

            await swarm.until(is_open, what="the same tasks reach the mail server")
        await swarm.wait_for_vip_backends(tasks[0], await swarm.vip("web", network), [web])
