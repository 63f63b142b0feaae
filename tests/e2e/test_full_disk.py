"""A single server whose ext4 disk is filled by a task that runs as root, and that takes any space that is freed."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import tempfile
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from scripts.cluster import Cluster, Namespaces, Node, command_line, until
from swarmpy.daemon.full_disk import RESERVE_DIRECTORY, RESERVE_FILES
from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.config import ConfigSpec
from swarmpy.worker.executor.container.probes import probe_exec_id
from swarmpy.worker.volume.mount_syscalls import unmount_below
from tests.e2e.test_upgrade import stop_without_tasks
from tests.support.images import busybox_image, write_layout_tar
from tests.support.managers import wait_for_tasks
from tests.support.sshd import Laptop, SshServer

pytestmark = [pytest.mark.e2e, pytest.mark.needs("containers", "haproxy", "loop", "mkfs.ext4")]

OPTIONS = (
    "--resolve-image=never",
    "--stop-signal=SIGKILL",
    "--update-monitor=1s",
    "--rollback-monitor=1s",
    "--restart-delay=1s",
)
SITE = "mkdir /www; echo hello > /www/index.html; exec httpd -f -p 8000 -h /www"
FILLER = """
mkdir -p /data; true >> /data/blocks; exec 2> /dev/null; [ "$FILL" ] || exec sleep 9999
until [ -e /dev/shm/go ]; do sleep 0.1; done
while :; do
    while [ $FILL = inodes ] && true > /data/$HOSTNAME-$((n += 1)); do :; done
    cat /dev/zero >> /data/blocks
done
"""


@dataclass
class Server:
    cluster: Cluster
    node: Node

    def is_full(self) -> bool:
        return not os.statvfs(self.node.state_dir).f_bavail

    def has_space(self) -> bool:
        disk = os.statvfs(self.node.state_dir)
        return disk.f_bavail * disk.f_frsize > 100 << 20 and disk.f_favail > 2000

    async def serves(self) -> bool:
        request = ("busybox", "wget", "-qO-", "-Y", "off", "--header=Host: site.test", f"http://{self.node.address}/")
        command = (*self.node.location.nsenter, *request)
        return (await asyncio.to_thread(subprocess.run, command, capture_output=True, timeout=60)).stdout == b"hello\n"

    async def create_filler(self, *options: str) -> None:
        await self.node.cli("service", "create", "-q", "--name=filler", *OPTIONS, *options, "box:1", "sh", "-c", FILLER)

    async def fill(self, what: str, replicas: int = 1) -> None:
        """Update the filler to a version that fills the disk, once all its tasks have started."""
        await self.node.cli("service", "update", "-q", f"--env-add=FILL={what}", "filler")
        for pid in (await wait_for_tasks(self.cluster, "filler", replicas)).values():
            await asyncio.to_thread(Path(f"/proc/{pid}/root/dev/shm/go").touch)
        await until(self.is_full, what="the disk is full")
        await until(lambda: what == "blocks" or not os.statvfs(self.node.state_dir).f_ffree, what="no inode is left")

    async def fill_log(self) -> None:
        """Use up the Raft log's ordinary space, as the control loops would in the course of days."""
        for size_bytes in (400_000, 20_000, 1):
            with pytest.raises(SwarmError, match="disk full") as refused:
                await self._write_forever(size_bytes)
            assert refused.value.code is Code.RESOURCE_EXHAUSTED

    async def _write_forever(self, size_bytes: int) -> None:
        while True:
            spec = ConfigSpec(name=os.urandom(8).hex(), data=os.urandom(size_bytes))
            await self.node.client.configs.create(spec, timeout_s=2.0)

    async def succeeds(self, *command: str) -> bool:
        return not (await self.node.cli(*command, check=False)).status

    async def start(self) -> None:
        await self.node.close()
        self.node.start()
        await self.node.ready()
        await until(lambda: self.succeeds("service", "ls"), what="the manager responds")

    async def check_recovery(self) -> None:
        await until(self.has_space, what="the space is freed")
        await self.node.cli("service", "scale", "-d", "site=3")
        await wait_for_tasks(self.cluster, "site", 3)
        assert await self.serves()
        assert len(list((self.node.state_dir / RESERVE_DIRECTORY).iterdir())) == RESERVE_FILES
        assert "Traceback" not in self.node.log()
        restarted = {name for name, process in self.node.status()["processes"].items() if process["restarts"]}
        assert restarted <= {"dataplane"}, self.node.log()  # a new swarmpyd replaces the one that it adopts


@pytest.fixture
def disk() -> Iterator[Path]:
    with tempfile.TemporaryDirectory() as top:
        image, directory = Path(top, "image"), Path(top, "disk")
        directory.mkdir()
        subprocess.run(["mkfs.ext4", "-q", "-b4096", "-N6144", image, "384m"], check=True, capture_output=True)
        subprocess.run(["mount", "--make-shared", "-o", "loop", image, directory], check=True)  # as under systemd
        yield directory
        subprocess.run(["umount", "--lazy", directory], check=True)


@pytest.fixture
async def server(disk: Path, tmp_path: Path, request: pytest.FixtureRequest) -> AsyncIterator[Server]:
    write_layout_tar(tmp_path / "box.tar", {"box:1": busybox_image()})
    environ = {**os.environ, "SWARMPY_CONTAINERD": ""}
    async with Cluster(network=Namespaces(), environ=environ, state_dirs={"node1": disk / "node"}) as cluster:
        server = Server(cluster, node := cluster.manager)
        await node.cli("image", "import", str(tmp_path / "box.tar"))
        site = ("--route=site.test:8000", "--tls=off", "--health-cmd=true", "--health-interval=1s")
        site += getattr(request, "param", ())
        await node.cli("service", "create", "-q", "--name=site", *OPTIONS, *site, "box:1", "sh", "-c", SITE)
        await until(server.serves, what="the site is served")
        yield server


async def test_a_service_that_fills_its_layers_is_rolled_back_and_removed(server: Server) -> None:
    node, site = server.node, await wait_for_tasks(server.cluster, "site", 1)
    await server.create_filler("--replicas=2", "--rollback-order=start-first")
    await server.fill("blocks", replicas=2)
    await server.fill_log()
    await node.cli("service", "rollback", "filler")
    await until(server.has_space, what="the rollback has freed the space")

    await server.fill("inodes", replicas=2)
    await asyncio.to_thread(stop_without_tasks, node)
    await server.start()
    assert await server.serves()
    await node.cli("service", "rm", "filler")
    assert await wait_for_tasks(server.cluster, "site", 1) == site
    await server.check_recovery()


@pytest.mark.parametrize("server", [("--runtime=runc",)], indirect=True, ids=["runc"])
async def test_health_checks_pass_although_runc_has_left_an_empty_pid_file(server: Server) -> None:
    """runc leaves that file if the disk fills up just as it starts a check."""
    site = await wait_for_tasks(server.cluster, "site", 1)
    (bundle,) = server.node.state_dir.glob("run/containerd/io.containerd.runtime.v2.task/*/*")
    leftover = bundle / f".{probe_exec_id(('/bin/sh', '-c', 'true'))}.pid"
    leftover.touch()
    await until(lambda: not leftover.exists(), what="the file is gone")
    assert await wait_for_tasks(server.cluster, "site", 1) == site


@pytest.mark.needs("sshd")
async def test_a_volume_that_fills_the_disk_is_removed_over_ssh_after_a_reboot(server: Server, disk: Path) -> None:
    node = server.node
    await node.cli("service", "scale", "-d", "site=2")
    await server.create_filler("--mount=source=data,target=/data", "--label=com.docker.stack.namespace=app")
    await server.fill("inodes")
    await node.cli("service", "rollback", "filler")
    await server.fill("inodes")

    await asyncio.to_thread(simulate_reboot, node)
    await server.start()
    await until(server.serves, what="the site is served again")
    await wait_for_tasks(server.cluster, "site", 2)
    await server.fill("inodes")
    await server.fill_log()
    os.kill((await wait_for_tasks(server.cluster, "site", 2)).popitem()[1], signal.SIGKILL)
    await until(lambda: "leader_log_full" in node.log(), what="the control loops cannot write")

    laptop = Laptop(disk.with_name("laptop"))
    sshd = SshServer(disk.with_name("sshd"), laptop, {"SWARMPY_STATE_DIR": str(node.state_dir)})

    async def over_ssh(command: str) -> bool:
        return not (await command_line.run(command.split(), laptop.environ)).status

    sshd.start()
    try:
        for command in (
            f"context create a ssh://{sshd.host}",
            "context use a",
            "service scale filler=0",
            "stack rm app",
        ):
            assert await over_ssh(command), command
        await until(lambda: over_ssh("volume rm data"), what="the volume is removed")
    finally:
        sshd.stop()
    await server.check_recovery()


def simulate_reboot(node: Node) -> None:
    node.power_off()
    assert unmount_below(node.state_dir) == []
    with (node.state_dir / "node.json").open("r+") as file:  # in place, as the disk is full
        text = file.read()
        file.seek(0)
        file.write(text.replace(boot_id := json.loads(text)["boot_id"], "0" * len(boot_id)))
