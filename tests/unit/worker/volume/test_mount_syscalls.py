"""Unmounting file systems by type, and detecting shared mounts."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from swarmpy.worker.volume.mount_syscalls import is_shared, unmount_all


def mountinfo(directory: Path, *mounts: tuple[int, Path]) -> Path:
    """Write the `mountinfo` of a thread that has a procfs for each device and mount point."""
    rows = ["1 0 8:1 / / rw shared:1 - ext4 /dev/root rw"]
    for device, point in mounts:
        escaped = str(point).replace(" ", r"\040")
        rows.append(f"2 1 {os.major(device)}:{os.minor(device)} / {escaped} rw - proc p rw")
    path = directory / "mountinfo"
    path.write_text("\n".join(rows))
    return path


def test_only_the_visible_mount_is_unmounted(tmp_path: Path) -> None:
    """None of the directories is a real mount point, so the first attempt to unmount fails and names its target."""
    covered, visible = tmp_path / "covered", tmp_path / "a b"
    covered.mkdir()
    visible.mkdir()
    hidden = [(0, covered), (0, tmp_path / "gone")]
    unmount_all("proc", mountinfo(tmp_path, *hidden))
    with pytest.raises(OSError, match=r"cannot unmount .*/a b: "):
        unmount_all("proc", mountinfo(tmp_path, *hidden, (visible.stat().st_dev, visible)))


def test_a_path_is_shared_if_the_topmost_mount_above_it_is() -> None:
    text = """\
1 0 8:1 / / rw shared:1 - ext4 /dev/sda1 rw
2 1 0:2 / /srv rw shared:2 - tmpfs tmpfs rw
3 2 0:3 / /srv rw master:1 - tmpfs shared:name rw
"""
    assert [is_shared(path, text) for path in ("/", "/srv", "/srv/a", "/srv2")] == [True, False, False, True]
