"""Volume subpaths: mounting one file or directory of a volume instead of the whole volume.

Owns `run/volumes/parts/<task id>/`, where each subpath is mounted while its task uses it. Tasks control a volume's
contents and could replace a directory with a symlink. So each path component is opened separately, symlinks are
rejected, and the open descriptor is mounted rather than the path.
"""

from __future__ import annotations

import errno
import hashlib
import os
import stat
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Final, Protocol

import structlog

from swarmpy.errors import precondition
from swarmpy.util.aio.dedicated_thread import run_in_dedicated_thread
from swarmpy.worker.volume.mount_syscalls import MS_BIND, MS_REC
from swarmpy.worker.volume.options import MountArguments

_MOUNT_TIMEOUT_S: Final = 30.0
_UNMOUNT_TIMEOUT_S: Final = 5.0
_COMPONENT_FLAGS: Final = os.O_PATH | os.O_NOFOLLOW | os.O_CLOEXEC
_log = structlog.get_logger()


class Mounter(Protocol):
    """The interface for mounting and unmounting file systems on the host."""

    def mount(self, wanted: MountArguments, mount_point: Path) -> None: ...
    def unmount(self, mount_point: Path) -> str: ...
    def is_mounted(self, mount_point: Path) -> bool: ...


class SubpathMounts:
    """Manages the volume subpath mounts of a node's tasks."""

    def __init__(self, root: Path, mounter: Mounter) -> None:
        self._root = root
        self._mounter = mounter

    def path(self, task_id: str, target: str) -> Path:
        """Return the mount point that `acquire` uses."""
        return self._root / task_id / hashlib.sha256(target.encode()).hexdigest()[:16]

    def mounted_inodes(self, points: Mapping[str, Path]) -> dict[str, int]:
        """Return the inode at each of the `points` that is mounted, as it is until a release. This blocks."""
        return {key: point.stat().st_ino for key, point in points.items() if self._mounter.is_mounted(point)}

    async def acquire(self, volume: Path, subpath: str, task_id: str, target: str) -> Path:
        """Bind-mount subpath `subpath` of a volume until the task calls `release`. Return the mount point.

        Args:
            volume: the volume's root directory.
            target: the mount's path inside the container.

        Raises:
            SwarmError: FAILED_PRECONDITION if the subpath cannot be mounted or the volume does not respond.
        """
        path = self.path(task_id, target)
        try:
            await run_in_dedicated_thread(partial(self._mount, volume, subpath, path), _MOUNT_TIMEOUT_S)
        except TimeoutError as error:
            raise precondition(f"the volume at {target} did not respond within {_MOUNT_TIMEOUT_S:g} s") from error
        except OSError as error:
            message = f"cannot mount subpath {subpath} of the volume at {target} ({os.strerror(error.errno or 0)})"
            raise precondition(f"{message}; create it first, from a task that mounts the whole volume") from error
        return path

    async def release(self, task_id: str) -> None:
        """Unmount a task's volume subpaths. Failures are retried by the next `sweep` call."""
        if not (self._root / task_id).is_dir():
            return
        try:
            await run_in_dedicated_thread(partial(self._unmount, task_id), _UNMOUNT_TIMEOUT_S)
        except TimeoutError:
            _log.warning("subpath_unmount_pending", task=task_id)

    async def sweep(self, is_known: Callable[[str], bool]) -> None:
        """Unmount the subpaths of every task for which `is_known` is false."""
        for directory in sorted(self._root.iterdir()) if self._root.is_dir() else ():
            if not is_known(directory.name):
                await self.release(directory.name)

    def _mount(self, volume: Path, subpath: str, path: Path) -> None:
        if self._mounter.is_mounted(path):
            return
        descriptor = open_subpath(volume, subpath)
        try:
            path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            if stat.S_ISDIR(os.fstat(descriptor).st_mode):
                path.mkdir(exist_ok=True)
            else:
                path.touch()
            self._mounter.mount(MountArguments(f"/proc/self/fd/{descriptor}", "none", MS_BIND | MS_REC, ()), path)
        finally:
            os.close(descriptor)

    def _unmount(self, task_id: str) -> None:
        directory = self._root / task_id
        for path in directory.iterdir():
            while self._mounter.is_mounted(path):
                if problem := self._mounter.unmount(path):
                    _log.warning("subpath_unmount_failed", task=task_id, error=problem)
                    return
            if path.is_dir():
                path.rmdir()  # never recursive: a volume was mounted here
            else:
                path.unlink()
        directory.rmdir()


def open_subpath(volume: Path, subpath: str) -> int:
    """Open a relative path in a volume without following symlinks, and return an O_PATH descriptor.

    Raises:
        OSError: if the path does not exist, is absolute, or contains a symlink or `..`.
    """
    components = Path(subpath).parts
    if subpath.startswith("/") or ".." in components:
        raise OSError(errno.EINVAL, f"{subpath} is not a relative path inside the volume")
    descriptor = os.open(volume, os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    for name in components:
        try:
            child = os.open(name, _COMPONENT_FLAGS, dir_fd=descriptor)
        finally:
            os.close(descriptor)
        descriptor = child
        if stat.S_ISLNK(os.fstat(descriptor).st_mode):
            os.close(descriptor)
            raise OSError(errno.ELOOP, f"{name} is a symlink")
    return descriptor
