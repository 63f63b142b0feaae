"""`python -m swarmpy.worker.backup.confine DIRECTORY ro|rw DATA COMMAND...`: runs a command in a directory that it
cannot leave through symbolic links.

restic stores links without following them. But it opens files by path, so a container could replace a directory with a
link to `/etc` just after restic has listed it. The command therefore gets a mount namespace of its own, in which the
directory is mounted with `nosymfollow`: the kernel refuses to resolve any link there.
"""

from __future__ import annotations

import ctypes
import errno
import os
import sys
from pathlib import Path
from typing import Final

from swarmpy.daemon.settings import ISOLATED_PYTHON
from swarmpy.worker.volume.file_copies import DATA
from swarmpy.worker.volume.mount_syscalls import MS_BIND, MS_RDONLY, MS_REC, MS_REMOUNT, MS_SLAVE, mount, mount_types

_CLONE_NEWNS: Final = 0x20000
_MS_NODEV: Final = 0x4
_MS_NOSYMFOLLOW: Final = 0x100
_ST_NOSYMFOLLOW: Final = 0x2000
_DISK_FILE_SYSTEMS: Final = ("ext2", "ext3", "ext4", "xfs", "btrfs", "zfs", "f2fs", "vfat", "exfat", "ntfs3", "fuseblk")


def confined_to(directory: Path, *, writable: bool, data: Path | None = None) -> tuple[str, ...]:
    """Return the command line that runs its remaining arguments in `directory`.

    Args:
        data: a directory to mount on `_data` there, or a file to mount inside that. The mount point must exist.
    """
    return *ISOLATED_PYTHON, "-m", __name__, str(directory), "rw" if writable else "ro", str(data or "")


def local_mounts_below(directory: Path) -> list[Path]:
    """Return the mount points of the node's own disks below a directory, outermost first. File servers are left out."""
    mounts = dict(reversed(mount_types(Path("/proc/self/mountinfo").read_text(errors="surrogateescape"))))
    below = {Path(point): kind for point, kind in mounts.items() if directory in Path(point).parents}
    others = [point for point, kind in below.items() if kind not in _DISK_FILE_SYSTEMS]
    return sorted(point for point in below if not any(map(point.is_relative_to, others)))


def _enter(directory: str, data: str, *, writable: bool) -> None:
    if ctypes.CDLL(None, use_errno=True).unshare(_CLONE_NEWNS):
        raise OSError(ctypes.get_errno(), "cannot create a mount namespace")
    mount("none", "/", "", MS_REC | MS_SLAVE, "")
    _bind(Path(directory), Path(directory), writable=writable)
    if data:
        source = Path(data)
        target = Path(directory, DATA, "" if source.is_dir() else source.name)
        for path in (source, *local_mounts_below(source)):
            _bind(path, target / path.relative_to(source), writable=writable)
    os.chdir(directory)


def _bind(source: Path, target: Path, *, writable: bool) -> None:
    mount(str(source), str(target), "", MS_BIND, "")
    flags = MS_REMOUNT | MS_BIND | _MS_NODEV | _MS_NOSYMFOLLOW | (0 if writable else MS_RDONLY)
    mount("none", str(target), "", flags, "")
    if not os.statvfs(target).f_flag & _ST_NOSYMFOLLOW:  # older kernels ignore the flag
        raise OSError(errno.ENOSYS, "backups need Linux 5.10 or later")


def main() -> None:
    directory, mode, data, *command = sys.argv[1:]
    try:
        _enter(directory, data, writable=mode == "rw")
        os.execv(command[0], command)
    except OSError as error:
        sys.exit(f"cannot confine restic to {directory}: {error.strerror}")


if __name__ == "__main__":
    main()
