"""Low-level mount helpers: mount(8) option parsing, mount system calls and mountinfo parsing."""

from __future__ import annotations

import contextlib
import ctypes
import errno
import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final

MS_RDONLY: Final = 0x1
MS_REMOUNT: Final = 0x20
MS_BIND: Final = 0x1000
MS_REC: Final = 0x4000
MS_PRIVATE: Final = 0x40000
MS_SLAVE: Final = 0x80000
_MNT_DETACH: Final = 2
_SYS_MOUNT_SETATTR: Final = 442  # the same on all architectures; glibc has a wrapper only since 2.36
_MOUNT_ATTR_RDONLY: Final = 0x1
_AT_FDCWD: Final = -100
_AT_RECURSIVE: Final = 0x8000
_FLAGS: Final = {
    "defaults": 0,
    "rw": 0,
    "ro": MS_RDONLY,
    "suid": 0,
    "nosuid": 0x2,
    "dev": 0,
    "nodev": 0x4,
    "exec": 0,
    "noexec": 0x8,
    "async": 0,
    "sync": 0x10,
    "dirsync": 0x80,
    "atime": 0,
    "noatime": 0x400,
    "diratime": 0,
    "nodiratime": 0x800,
    "bind": MS_BIND,
    "rbind": MS_BIND | MS_REC,
    "relatime": 0x200000,
    "norelatime": 0,
    "strictatime": 0x1000000,
    "nostrictatime": 0,
    "lazytime": 0x2000000,
    "nolazytime": 0,
}
_FSTAB_ONLY_OPTIONS: Final = re.compile(r"(no)?(auto|fail|user|users|owner|group)|_netdev|x-.*|comment=.*")
"""Options that only mount(8) interprets. They must not be passed to the file system."""
_ESCAPED: Final = re.compile(r"\\([0-7]{3})")
_libc = ctypes.CDLL(None, use_errno=True)


def split_options(options: Iterable[str]) -> tuple[int, list[str]]:
    """Split mount options into kernel flags and file-system-specific options."""
    flags = 0
    fs_options = []
    for option in options:
        if option in _FLAGS:
            flags |= _FLAGS[option]
        elif not _FSTAB_ONLY_OPTIONS.fullmatch(option):
            fs_options.append(option)
    return flags, fs_options


def mount(source: str, target: str, kind: str, flags: int, data: str) -> None:
    """Mount a file system in the calling thread's mount namespace. Raises OSError."""
    args = (os.fsencode(source), os.fsencode(target), kind.encode(), ctypes.c_ulong(flags), os.fsencode(data))
    if _libc.mount(*args):
        number = ctypes.get_errno()
        raise OSError(number, f"mount {kind} on {target}: {os.strerror(number)}")


def mount_points(mountinfo: str) -> list[str]:
    """Return all mount points, topmost first.

    Args:
        mountinfo: the contents of `/proc/self/mountinfo`.
    """
    return [_parse_mount_point(line) for line in reversed(mountinfo.splitlines())]


def mount_types(mountinfo: str) -> list[tuple[str, str]]:
    """Return all mount points with the types of their file systems, topmost first."""
    lines = reversed(mountinfo.splitlines())
    return [(_parse_mount_point(line), line.partition(" - ")[2].partition(" ")[0]) for line in lines]


def _parse_mount_point(line: str) -> str:
    """Return the mount point in a mountinfo line.

    Unescapes without a codec: inside a container's root, Python would import the codec from the container's files.
    """
    return _ESCAPED.sub(lambda found: chr(int(found[1], 8)), line.split(" ", 5)[4])


def mounts_below(directory: Path, mountinfo: str) -> list[str]:
    """Return the mount points under a directory, topmost first."""
    return [point for point in mount_points(mountinfo) if point.startswith(f"{directory}/")]


def is_shared(path: str, mountinfo: str) -> bool:
    """Return whether the mount containing `path` has shared propagation. The path must not contain symlinks."""
    ancestors = [
        line for line in mountinfo.splitlines() if f"{path}/".startswith(f"{_parse_mount_point(line).rstrip('/')}/")
    ]
    topmost = max(reversed(ancestors), key=lambda line: len(_parse_mount_point(line)), default="")
    return any(tag.startswith("shared:") for tag in topmost.partition(" - ")[0].split(" ")[6:])


def make_read_only(point: str, *, recursive: bool) -> None:
    """Make a bind mount read-only, with `recursive` also its submounts (on Linux 5.12+). Raises OSError."""
    if recursive:
        attributes = (ctypes.c_uint64 * 4)(_MOUNT_ATTR_RDONLY)
        arguments = (
            _AT_FDCWD,
            os.fsencode(point),
            _AT_RECURSIVE,
            attributes,
            ctypes.c_size_t(ctypes.sizeof(attributes)),
        )
        if _libc.syscall(ctypes.c_long(_SYS_MOUNT_SETATTR), *arguments) == 0:
            return
        if (number := ctypes.get_errno()) != errno.ENOSYS:
            raise OSError(number, f"make {point} read-only: {os.strerror(number)}")
    mount("none", point, "", MS_REMOUNT | MS_BIND | MS_RDONLY, "")


def unmount(point: str) -> str:
    """Lazily unmount the topmost mount at `point`. Return an error message, or an empty string on success."""
    if _libc.umount2(os.fsencode(point), _MNT_DETACH) == 0:
        return ""
    return f"cannot unmount {point}: {os.strerror(ctypes.get_errno()).lower()}"


def unmount_below(directory: Path) -> list[str]:
    """Lazily unmount everything under a directory. Return an error message for each failure."""
    points = mounts_below(directory, Path("/proc/self/mountinfo").read_text())
    return [message for point in points if (message := unmount(point))]


def unmount_all(kind: str, mountinfo: Path, *, at: str = "") -> None:
    """Unmount every reachable file system of type `kind`. Those hidden by other mounts remain.

    Args:
        mountinfo: path of this thread's `mountinfo`; a relative path may point outside the thread's root.
        at: only unmount at this mount point; empty for all.

    Raises:
        OSError: if an unmount fails.
    """
    while point := _find_visible_mount(kind, os.fsdecode(mountinfo.read_bytes()), at):
        if problem := unmount(point):
            raise OSError(errno.EBUSY, problem)


def _find_visible_mount(kind: str, mountinfo: str, at: str) -> str:
    """Return a mount point whose topmost file system has type `kind`, or an empty string if there is none."""
    for line in mountinfo.splitlines():
        if line.partition(" - ")[2].startswith(f"{kind} ") and at in ("", _parse_mount_point(line)):
            major, minor = line.split(" ", 3)[2].split(":")
            with contextlib.suppress(FileNotFoundError, NotADirectoryError):
                if os.lstat(_parse_mount_point(line)).st_dev == os.makedev(int(major), int(minor)):
                    return _parse_mount_point(line)
    return ""
