"""Mounts volumes with options while tasks use them.

Owns `run/volumes/`, which ends with the boot of the machine, as mounts do:

- `mounted/<name>`, where a volume is mounted: apart from the node's own volumes, so that removing one of those never
  reaches a server's data;
- `used/<task id>/<name>`, written before the volume is mounted and removed before it is unmounted. So whatever a
  killed worker leaves is known to the next one;
- `parts/`, see `swarmpy.worker.volume.parts`.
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

from swarmpy.clock import SystemClock
from swarmpy.errors import SwarmError, precondition
from swarmpy.own_thread import in_thread_of_its_own
from swarmpy.worker.volume import mounting
from swarmpy.worker.volume.options import Wanted, refusal, wanted_mount
from swarmpy.worker.volume.parts import Machine, VolumeParts
from swarmpy.worker.volume.plugins.drivers import VolumeDrivers
from swarmpy.worker.volume.plugins.mounts import PluginMounts
from swarmpy.worker.volume.store import Volume, Volumes

MOUNT_S: Final = 30.0
"""How long a task waits for a file server."""

UNMOUNT_S: Final = 5.0
_log = structlog.get_logger()


class Kernel:
    """This machine's own. Blocking, as long as a file server likes."""

    def mount(self, wanted: Wanted, place: Path) -> None:
        """Mount a file system; raises OSError."""
        data = list(wanted.data)
        if wanted.server:
            found = socket.getaddrinfo(wanted.server, None, type=socket.SOCK_STREAM)
            # IPv4 first, as Docker has it: what a share is exported to is most often one of its networks.
            _, _, _, _, address = min(found, key=lambda place: place[0] is not socket.AF_INET)
            data.append(f"addr={address[0]}")
        mounting.mount(wanted.device, str(place), wanted.kind, wanted.flags, ",".join(data))
        if wanted.flags & mounting.MS_BIND:
            # What is unmounted here must not be unmounted where the directory comes from.
            mounting.mount("none", str(place), "", mounting.MS_REC | mounting.MS_SLAVE, "")
            if further := wanted.flags & ~(mounting.MS_BIND | mounting.MS_REC):
                mounting.mount("none", str(place), "", mounting.MS_REMOUNT | mounting.MS_BIND | further, "")

    def unmount(self, place: Path) -> str:
        """Unmount what is on top, whoever uses it; return a sentence if it could not be."""
        return mounting.unmount(str(place))

    def is_mounted(self, place: Path) -> bool:
        """Tell it without asking the file system, whose server may be away."""
        points = mounting.mount_points(Path("/proc/self/mountinfo").read_text())
        return str(place.parent.resolve() / place.name) in points


class VolumeMounts:
    """The volumes with options of one node. Used from one event loop."""

    def __init__(
        self, volumes: Volumes, machine: Machine | None = None, *, plugged: PluginMounts | None = None
    ) -> None:
        """`plugged` are the volumes of other drivers, which come and go with the same tasks."""
        self.volumes = volumes
        self.plugged = plugged or PluginMounts(volumes.mounted.parent, VolumeDrivers((), SystemClock()))
        self._machine = machine or Kernel()
        self.parts = VolumeParts(volumes.mounted.parent / "parts", self._machine)
        self._used = volumes.mounted.parent / "used"
        self._alone: WeakValueDictionary[str, threading.Lock] = WeakValueDictionary()

    async def use(self, volume: Volume, task_id: str) -> None:
        """Mount a volume unless it is mounted, until the task leaves it. Nobody looks into it: root may not be let.

        Raises:
            SwarmError: FAILED_PRECONDITION, it cannot be mounted, or does not answer.
        """
        mark = self._used / task_id / volume.mount_name
        try:
            mark.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            mark.touch()
        except OSError as error:
            raise _refused(volume, error) from error
        work = partial(self._mount, volume, mark, self._lock(volume.mount_name))
        try:
            await in_thread_of_its_own(work, MOUNT_S)
        except TimeoutError as error:
            sentence = f"volume {volume.name} cannot be used: {volume.options['device']} does not answer"
            raise precondition(f"{sentence} within {MOUNT_S:g} s") from error

    async def leave(self, task_id: str) -> None:
        """Unmount what only this task has used. What does not go at once goes when it can."""
        await self.parts.leave(task_id)
        await self.plugged.leave(task_id)
        directory = self._used / task_id
        if not directory.is_dir():
            return
        names = [mark.name for mark in directory.iterdir()]
        shutil.rmtree(directory)
        for name in names:
            await self._settle(name)

    async def sweep(self, is_held: Callable[[str], bool]) -> None:
        """Unmount what no held task uses."""
        await self.parts.sweep(is_held)
        await self.plugged.sweep(is_held)
        for directory in _entries(self._used):
            if not is_held(directory.name):
                await self.leave(directory.name)
        for place in _entries(self.volumes.mounted):
            await self._settle(place.name)

    def _lock(self, name: str) -> threading.Lock:
        """Return the volume's lock, which exists for as long as a mount or unmount refers to it."""
        return self._alone.setdefault(name, threading.Lock())

    async def _settle(self, name: str) -> None:
        try:
            await in_thread_of_its_own(partial(self._unmount, name, self._lock(name)), UNMOUNT_S)
        except TimeoutError:
            _log.warning("volume is still being unmounted", volume=name)

    def _mount(self, volume: Volume, mark: Path, alone: threading.Lock) -> None:
        place = self.volumes.place(volume)
        with alone:
            if not mark.exists():
                return  # the task has given up while another one's mount was under way
            try:
                if not self._machine.is_mounted(place):
                    place.mkdir(parents=True, exist_ok=True)
                    self._machine.mount(wanted_mount(volume.options), place)
            except OSError as error:
                raise _refused(volume, error) from error

    def _unmount(self, name: str, alone: threading.Lock) -> None:
        place = self.volumes.mounted / name
        with alone:
            if any(self._used.glob(f"*/{name}")):
                return
            while self._machine.is_mounted(place):
                if problem := self._machine.unmount(place):
                    _log.warning("volume stays mounted", volume=name, error=problem)
                    return
            with contextlib.suppress(OSError):  # not there, or somebody has put something there: that is his
                place.rmdir()


def _refused(volume: Volume, error: OSError) -> SwarmError:
    number = error.errno or 0
    return refusal(volume.name, volume.options, number, os.strerror(number).lower())


def _entries(directory: Path) -> list[Path]:
    return sorted(directory.iterdir()) if directory.is_dir() else []
