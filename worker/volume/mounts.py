"""Mounting of volumes with driver options (NFS, CIFS, disks) while tasks use them.

Owns `run/volumes/`, which like the mounts does not survive a reboot:

- `mounted/<name>`: a volume's mount point. It is separate from the local volume directories, so that removing one of
  those can never delete a server's data.
- `used/<task id>/<name>`: a marker, written before mounting and removed before unmounting, so that the next worker can
  clean up after a crash.
- `parts/`: see `swarmpy.worker.volume.subpaths`.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import socket
import threading
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final
from weakref import WeakValueDictionary

import structlog

from swarmpy.errors import SwarmError, precondition
from swarmpy.util.aio.dedicated_thread import run_in_dedicated_thread
from swarmpy.util.clock import SystemClock
from swarmpy.worker.volume import mount_syscalls
from swarmpy.worker.volume.options import MountArguments, mount_error, parse_mount_arguments
from swarmpy.worker.volume.plugins.drivers import VolumeDrivers
from swarmpy.worker.volume.plugins.mounts import PluginMounts
from swarmpy.worker.volume.store import Volume, VolumeStore
from swarmpy.worker.volume.subpaths import Mounter, SubpathMounts

MOUNT_TIMEOUT_S: Final = 30.0
"""Timeout for mounting a volume, which may involve a file server."""

UNMOUNT_TIMEOUT_S: Final = 5.0
_log = structlog.get_logger()


class HostMounter:
    """Mounts file systems on the host. Calls block, possibly indefinitely if a file server hangs."""

    def mount(self, wanted: MountArguments, mount_point: Path) -> None:
        """Mount a file system; raises OSError."""
        data = list(wanted.data)
        if wanted.server:
            found = socket.getaddrinfo(wanted.server, None, type=socket.SOCK_STREAM)
            # Prefer IPv4, as Docker does: shares are usually exported to IPv4 networks.
            _, _, _, _, address = min(found, key=lambda path: path[0] is not socket.AF_INET)
            data.append(f"addr={address[0]}")
        mount_syscalls.mount(wanted.device, str(mount_point), wanted.kind, wanted.flags, ",".join(data))
        if wanted.flags & mount_syscalls.MS_BIND:
            # Keep unmounts here from propagating to the bind source.
            mount_syscalls.mount("none", str(mount_point), "", mount_syscalls.MS_REC | mount_syscalls.MS_SLAVE, "")
            if extra_flags := wanted.flags & ~(mount_syscalls.MS_BIND | mount_syscalls.MS_REC):
                mount_syscalls.mount(
                    "none", str(mount_point), "", mount_syscalls.MS_REMOUNT | mount_syscalls.MS_BIND | extra_flags, ""
                )

    def unmount(self, mount_point: Path) -> str:
        """Lazily unmount the topmost mount. Return an error message, or an empty string on success."""
        return mount_syscalls.unmount(str(mount_point))

    def is_mounted(self, mount_point: Path) -> bool:
        """Return whether something is mounted at the path, without accessing it, because its server may be down."""
        points = mount_syscalls.mount_points(Path("/proc/self/mountinfo").read_text())
        return str(mount_point.parent.resolve() / mount_point.name) in points


class VolumeMounts:
    """Mounts and unmounts a node's volumes with driver options. Must be used from a single event loop."""

    def __init__(
        self, volumes: VolumeStore, mounter: Mounter | None = None, *, plugin_mounts: PluginMounts | None = None
    ) -> None:
        """`plugin_mounts` handles plugin volumes. `release` and `sweep` unmount those volumes too."""
        self.volumes = volumes
        self.plugin_mounts = plugin_mounts or PluginMounts(volumes.mounts_dir.parent, VolumeDrivers((), SystemClock()))
        self._mounter = mounter or HostMounter()
        self.subpaths = SubpathMounts(volumes.mounts_dir.parent / "parts", self._mounter)
        self._markers_dir = volumes.mounts_dir.parent / "used"
        self._locks: WeakValueDictionary[str, threading.Lock] = WeakValueDictionary()

    async def acquire(self, volume: Volume, task_id: str) -> None:
        """Mount a volume, if it is not mounted yet, until the task calls `release`.

        Its contents are never accessed, because the server may deny root.

        Raises:
            SwarmError: FAILED_PRECONDITION if the mount fails or times out.
        """
        marker = self._markers_dir / task_id / volume.mount_name
        try:
            marker.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            marker.touch()
        except OSError as error:
            raise _to_mount_error(volume, error) from error
        work = partial(self._mount, volume, marker, self._lock(volume.mount_name))
        try:
            await run_in_dedicated_thread(work, MOUNT_TIMEOUT_S)
        except TimeoutError as error:
            message = f"volume {volume.name} cannot be used: {volume.options['device']} did not respond"
            raise precondition(f"{message} within {MOUNT_TIMEOUT_S:g} s") from error

    async def release(self, task_id: str) -> None:
        """Unmount the volumes that only this task used. A slow unmount continues in the background."""
        await self.subpaths.release(task_id)
        await self.plugin_mounts.release(task_id)
        directory = self._markers_dir / task_id
        if not directory.is_dir():
            return
        names = [marker.name for marker in directory.iterdir()]
        shutil.rmtree(directory)
        for name in names:
            await self._unmount_if_unused(name)

    async def sweep(self, is_known: Callable[[str], bool]) -> None:
        """Unmount the volumes that are not used by any task for which `is_known` is true."""
        await self.subpaths.sweep(is_known)
        await self.plugin_mounts.sweep(is_known)
        for directory in _entries(self._markers_dir):
            if not is_known(directory.name):
                await self.release(directory.name)
        for path in _entries(self.volumes.mounts_dir):
            await self._unmount_if_unused(path.name)

    def _lock(self, name: str) -> threading.Lock:
        """Return the volume's lock, which exists for as long as a mount or unmount refers to it."""
        return self._locks.setdefault(name, threading.Lock())

    async def _unmount_if_unused(self, name: str) -> None:
        try:
            await run_in_dedicated_thread(partial(self._unmount, name, self._lock(name)), UNMOUNT_TIMEOUT_S)
        except TimeoutError:
            _log.warning("volume_unmount_pending", volume=name)

    def _mount(self, volume: Volume, marker: Path, lock: threading.Lock) -> None:
        path = self.volumes.host_path(volume)
        with lock:
            if not marker.exists():
                return  # the task gave up while waiting for another task's mount
            try:
                if not self._mounter.is_mounted(path):
                    path.mkdir(parents=True, exist_ok=True)
                    self._mounter.mount(parse_mount_arguments(volume.options), path)
            except OSError as error:
                raise _to_mount_error(volume, error) from error

    def _unmount(self, name: str, lock: threading.Lock) -> None:
        path = self.volumes.mounts_dir / name
        with lock:
            if any(self._markers_dir.glob(f"*/{name}")):
                return
            while self._mounter.is_mounted(path):
                if problem := self._mounter.unmount(path):
                    _log.warning("volume_unmount_failed", volume=name, error=problem)
                    return
            with contextlib.suppress(OSError):  # the mount point is already gone, or is not empty
                path.rmdir()


def _to_mount_error(volume: Volume, error: OSError) -> SwarmError:
    number = error.errno or 0
    return mount_error(volume.name, volume.options, number, os.strerror(number).lower())


def _entries(directory: Path) -> list[Path]:
    return sorted(directory.iterdir()) if directory.is_dir() else []
