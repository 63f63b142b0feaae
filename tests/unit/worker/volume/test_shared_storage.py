"""Tests of the detection of storage that other nodes may share."""

from __future__ import annotations

from pathlib import Path

import pytest

from swarmpy.worker.volume.shared_storage import describe_shared_mount, find_shared_mount

MOUNTS = {
    "/": "ext4",
    "/mnt/files": "nfs4",
    "/mnt/files/disk": "xfs",
    "/srv/app/uploads": "fuse.unheard-of",
    "/srv/my\\040share": "cifs",
    "/hidden/disk": "ext4",
    "/hidden": "ceph",
}
MOUNTINFO = "".join(f"1 1 0:1 / {point} rw - {kind} source rw\n" for point, kind in MOUNTS.items())


@pytest.mark.parametrize(
    ("path", "kind"),
    [
        ("/mnt/files", "nfs4"),
        ("/mnt/files/db", "nfs4"),
        ("/srv/app", "fuse.unheard-of"),
        ("/srv/my share/db", "cifs"),
        ("/hidden/disk/db", "ceph"),
    ],
)
def test_path_on_or_above_a_shared_file_system(path: str, kind: str) -> None:
    assert f"of type {kind} " in describe_shared_mount(["/var/lib/db", path], MOUNTINFO)


@pytest.mark.parametrize("path", ["/var/lib/db", "/mnt/files2", "/mnt/files/disk/db", "/srv/app/cache"])
def test_local_path(path: str) -> None:
    assert describe_shared_mount([path], MOUNTINFO) == ""


def test_path_without_a_known_mount_counts_as_shared() -> None:
    assert "unknown" in describe_shared_mount(["/data"], "")


async def test_path_that_cannot_be_resolved_counts_as_shared(tmp_path: Path) -> None:
    assert "cannot be examined" in await find_shared_mount([str(tmp_path / "missing")])
