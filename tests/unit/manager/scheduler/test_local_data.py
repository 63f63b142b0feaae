"""Tests of the description of a task's node-local data."""

from __future__ import annotations

import pytest

from swarmpy.manager.scheduler.moves import describe_local_data
from swarmpy.model.spec.service_spec import ContainerSpec, Mount, TaskSpec
from swarmpy.model.states import MountType

VOLUME, BIND, TMPFS = MountType.VOLUME, MountType.BIND, MountType.TMPFS


@pytest.mark.parametrize(
    ("mount", "kept"),
    [
        (Mount(type=VOLUME, source="data"), "the volume data"),
        (Mount(type=VOLUME, source="data", read_only=True), ""),
        (Mount(type=VOLUME), ""),
        (Mount(type=VOLUME, source="data", driver="rexray"), ""),
        (Mount(type=VOLUME, source="data", driver_options={"type": "nfs", "device": ":/export"}), ""),
        (Mount(type=VOLUME, source="data", driver_options={"type": "cifs", "device": "//nas/share"}), ""),
        (Mount(type=VOLUME, source="data", driver_options={"type": "ext4", "device": "/dev/sdb"}), "the volume data"),
        (Mount(type=BIND, source="/srv/data"), "the directory /srv/data"),
        (Mount(type=BIND, source="/etc/ssl", read_only=True), ""),
        (Mount(type=BIND, source="/var/run/docker.sock"), ""),
        (Mount(type=TMPFS), ""),
    ],
)
def test_local_data_of_a_mount_is_described(mount: Mount, kept: str) -> None:
    assert describe_local_data(TaskSpec(container=ContainerSpec(mounts=(mount,)))) == kept
