"""Finding, recognizing and copying single files of users. The functions block, and raise OSError."""

from __future__ import annotations

import contextlib
import errno
import itertools
import os
import re
import stat
import subprocess
from collections.abc import Collection, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Final

from swarmpy.model.storage.engines import SQLITE_HEADER
from swarmpy.util.trees import open_keeping_atime

DATA: Final = "_data"
"""The name of the directory that every backup of files has at its top."""
MIN_FREE_BYTES: Final = 256 * 1024 * 1024
MIN_FREE_SHARE: Final = 0.1
"""A mirror leaves this share of the disk's space and of its inodes to the tasks."""
_AMPLE_BYTES: Final = 10 * 1024**3
_MAX_SCANS: Final = 8
_MAX_SPLIT_ENTRIES: Final = 2000
_DIRECTORIES_PER_SCAN: Final = 8
_MAX_PRUNED: Final = 20
_SELINUX: Final = "security.selinux"


@contextlib.contextmanager
def pinned(name: Path | str, parent: int | None = None) -> Iterator[tuple[Path, os.stat_result]]:
    """Yield a path that keeps naming the same file, whatever happens to `name`, and the file's status.

    The file is not opened, so the caller can first check that a task has not put a device in its place.
    """
    descriptor = os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=parent)
    try:
        yield Path(f"/proc/self/fd/{descriptor}"), os.fstat(descriptor)
    finally:
        os.close(descriptor)


def find_changed(top: str, since: float, skipped: Collection[str] = ()) -> list[str]:
    """Return the paths whose ctime is after a Unix time. The directories in `skipped` may be left out.

    The scan is most of a pause, so the first levels are listed here, and the trees below them are shared out among one
    `find` for each CPU.
    """
    scans = min(len(os.sched_getaffinity(0)), _MAX_SCANS)
    changed, pending, trees, budget = [], [top], [], _MAX_SPLIT_ENTRIES
    while pending and len(pending) < scans * _DIRECTORIES_PER_SCAN:
        path = pending.pop(0)
        try:
            with os.scandir(path) as listing:
                entries = list(itertools.islice(listing, budget))
            directories = {entry.path for entry in entries if entry.is_dir(follow_symlinks=False)}
            files = (entry.path for entry in entries if entry.path not in directories)
            found = [name for name in (path, *files) if os.lstat(name).st_ctime > since]
        except OSError:  # a running task has changed it, which `find` copes with
            trees.append(path)
            continue
        if len(entries) >= budget:
            trees.append(path)
            continue
        changed += found
        pending += sorted(directories.difference(skipped))
        budget -= len(entries)
    trees += pending
    shares = [trees[number::scans] for number in range(min(scans, len(trees)))]
    with ThreadPoolExecutor(scans) as pool:
        return [*changed, *itertools.chain(*pool.map(partial(_find, since=since, skipped=skipped), shares))]


def _find(trees: Sequence[str], since: float, skipped: Collection[str]) -> list[str]:
    command = ["find", *trees]
    for path in sorted(skipped, key=len)[:_MAX_PRUNED]:
        command += ["-path", escape_pattern(path), "-prune", "-o"]
    command += ["-newerct", f"@{since:.6f}", "-print0"]
    result = subprocess.run(command, capture_output=True, check=False, env={**os.environ, "LC_ALL": "C"})
    causes = [line for line in result.stderr.splitlines() if not line.endswith((b"or directory", b"Not a directory"))]
    if causes or result.returncode not in (0, 1):
        raise OSError(errno.EIO, f"find failed: {os.fsdecode(causes[0]) if causes else result.returncode}")
    return os.fsdecode(result.stdout).split("\0")[:-1]


def is_sqlite(name: Path | str, parent: int | None = None) -> bool:
    """Return whether a path is a regular file with an SQLite database. A link is not followed."""
    with contextlib.suppress(FileNotFoundError), pinned(name, parent) as (path, status):
        if stat.S_ISREG(status.st_mode):
            with open(path, "rb", buffering=0, opener=open_keeping_atime) as file:
                return file.read(len(SQLITE_HEADER)) == SQLITE_HEADER
    return False


def escape_pattern(path: str) -> str:
    """Return the pattern of `find` or restic that matches only this path."""
    return re.sub(r"[*?[\]\\]", r"\\\g<0>", path)


def check_space(directory: str, needed_bytes: int) -> None:
    """Raise unless the disk can spare an inode and some bytes."""
    disk = os.statvfs(directory)
    reserved_bytes = min(max(MIN_FREE_BYTES, disk.f_blocks * disk.f_frsize * MIN_FREE_SHARE), _AMPLE_BYTES)
    if disk.f_bavail * disk.f_frsize - needed_bytes < reserved_bytes or disk.f_favail < disk.f_files * MIN_FREE_SHARE:
        raise OSError(errno.ENOSPC, "the disk has too little free space, or too few free inodes")


def copy_data(path: str, target: int, size_bytes: int) -> None:
    """Copy the start of a file to an open file, and skip its holes."""
    source = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK | os.O_NOATIME)
    try:
        if not stat.S_ISREG(os.fstat(source).st_mode):
            raise FileNotFoundError(errno.ENOENT, "it was replaced", path)
        offset = 0
        while (offset := _seek(source, offset, os.SEEK_DATA, size_bytes)) < size_bytes:
            end = min(_seek(source, offset, os.SEEK_HOLE, size_bytes), size_bytes)
            os.lseek(target, offset, os.SEEK_SET)
            while offset < end:
                offset += os.sendfile(target, source, offset, end - offset) or end - offset  # 0: it was truncated
    finally:
        os.close(source)


def _seek(descriptor: int, offset: int, whence: int, at_end: int) -> int:
    try:
        return os.lseek(descriptor, offset, whence)
    except OSError as error:
        if error.errno != errno.ENXIO:
            raise
        return at_end


def read_xattrs(path: str) -> dict[str, bytes]:
    """Return the extended attributes that a restore would set."""
    try:
        names = (name for name in os.listxattr(path, follow_symlinks=False) if name != _SELINUX)
        return {name: os.getxattr(path, name, follow_symlinks=False) for name in names}
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
        return {}


def copy_metadata(path: str, info: os.stat_result, target: str) -> None:
    """Give `target` the owner, mode, extended attributes and mtime of `path`, whose status is `info`."""
    os.chown(target, info.st_uid, info.st_gid, follow_symlinks=False)  # first, since it clears setuid and capabilities
    xattrs = read_xattrs(path)
    for name in read_xattrs(target).keys() - xattrs.keys():  # such as an inherited ACL
        os.removexattr(target, name, follow_symlinks=False)
    for name, value in xattrs.items():
        os.setxattr(target, name, value, follow_symlinks=False)
    if not stat.S_ISLNK(info.st_mode):
        os.chmod(target, stat.S_IMODE(info.st_mode))
    os.utime(target, ns=(info.st_mtime_ns, info.st_mtime_ns), follow_symlinks=False)
