"""Detection of storage that another node may write to as well, by the actual types of the host's mounts."""

from __future__ import annotations

import os
from collections.abc import Collection
from pathlib import Path, PurePath
from typing import Final

from swarmpy.util.aio.dedicated_thread import run_in_dedicated_thread
from swarmpy.worker.volume.mount_syscalls import mount_types

RESOLVE_TIMEOUT_S: Final = 10.0
LOCAL_FILE_SYSTEMS: Final = frozenset(
    {"bcachefs", "btrfs", "exfat", "ext2", "ext3", "ext4", "f2fs", "jfs", "ntfs3", "ubifs", "vfat", "xfs", "zfs"}
    | {"erofs", "hugetlbfs", "iso9660", "overlay", "ramfs", "rootfs", "squashfs", "tmpfs"}
    | {"binfmt_misc", "bpf", "cgroup", "cgroup2", "configfs", "debugfs", "devpts", "devtmpfs", "efivarfs", "fusectl"}
    | {"mqueue", "nsfs", "proc", "pstore", "securityfs", "selinuxfs", "sysfs", "tracefs"}
)
"""File system types that only one machine writes to. Any other type, such as a FUSE file system, may be shared."""


def describe_shared_mount(paths: Collection[str], mountinfo: str) -> str:
    """Return a message that names a path which is on, or contains, a file system that other nodes may share.

    Return an empty string if there is no such path. Symlinks in `paths` must already be resolved.
    """
    mounts = [(PurePath(point), kind) for point, kind in mount_types(mountinfo)]
    for path in map(PurePath, paths):
        above = [(point, kind) for point, kind in mounts if path.is_relative_to(point)]
        below = [(point, kind) for point, kind in mounts if point != path and point.is_relative_to(path)]
        # A later mount on a parent directory hides a deeper mount, so check both the newest and the deepest mount.
        own = (above[0], max(above, key=lambda mount: len(mount[0].parts))) if above else ((path, "unknown"),)
        for point, kind in (*own, *below):
            if kind not in LOCAL_FILE_SYSTEMS:
                return f"it writes to {point}, a file system of type {kind} that other nodes may share"
    return ""


async def find_shared_mount(paths: Collection[str]) -> str:
    """Return why one of these host paths may be on storage that other nodes share; empty if all are local.

    A path that cannot be examined counts as shared.
    """

    def examine() -> str:
        resolved = [os.path.realpath(path, strict=True) for path in paths]
        return describe_shared_mount(resolved, Path("/proc/self/mountinfo").read_text(errors="surrogateescape"))

    try:
        return await run_in_dedicated_thread(examine, RESOLVE_TIMEOUT_S) if paths else ""
    except OSError as error:  # includes the timeout
        return f"its storage cannot be examined: {str(error) or 'it does not respond'}"
