"""The trial's simulated hosts share one machine, but must not reach each other's disks."""

from __future__ import annotations

import pytest

from scripts.cluster import until
from scripts.trial.hosts import Hosts
from tests.support.images import busybox_image, write_layout_tar

pytestmark = [pytest.mark.e2e, pytest.mark.needs("containers", "loop", "mkfs.ext4")]


def has_pid_file(host):
    return any(host.state_dir.glob("containerd/root/*/snapshots/*/fs/tmp/db.pid"))


async def test_a_clone_does_not_clear_the_containers_of_its_original():
    async with Hosts(managers=1, workers=1, mesh=False) as hosts:
        manager, original = hosts.nodes
        write_layout_tar(image := hosts.root / "image.tar", {"docker.io/library/box:1": busybox_image()})
        await original.cli("image", "import", str(image))
        options = ("--name=db", "--no-resolve-image", "--constraint=node.role==worker", "--stop-signal=SIGKILL")
        await manager.cli("service", "create", *options, "--update-monitor=1s", "box:1", "sleep", "1000")
        await manager.cli("service", "exec", "db", "touch", "/data", "/tmp/db.pid")

        clone = await hosts.boot_clone(original)
        await until(lambda: not (has_pid_file(clone) and has_pid_file(original)), what="the clone clears its PID file")

        assert (has_pid_file(original), has_pid_file(clone)) == (True, False)
