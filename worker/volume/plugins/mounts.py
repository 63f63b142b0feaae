"""Mounting and unmounting of plugin volumes for tasks.

Owns `run/volumes/plugged/<task id>/`, with one file per volume that the task uses. The file is written before the Mount
call and deleted after Unmount. The next worker can thus clean up after a crash, and find a mount point without calling
Mount again, which matters for drivers that count references.
"""

from __future__ import annotations

import hashlib
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.model.base import Model
from swarmpy.util.aio.cancellation import run_to_completion
from swarmpy.util.files import write_atomic
from swarmpy.worker.machine.transient_errors import read_record
from swarmpy.worker.volume.plugins.drivers import VolumeDrivers

if TYPE_CHECKING:
    from swarmpy.worker.volume.plugins.protocol import VolumePlugin

_log = structlog.get_logger()


class PluginVolumeUse(Model, frozen=True):
    """A task's use of a plugin volume. `mount_point` is empty until the driver has returned it."""

    driver: str
    volume: str
    mount_point: str = msgspec.field(default="", name="place")


class PluginMounts:
    """Tracks the plugin volumes mounted for a node's tasks. Must be used from a single event loop."""

    def __init__(self, run_dir: Path, drivers: VolumeDrivers) -> None:
        """`run_dir` is `run/volumes` in the state directory, which does not survive a reboot."""
        self.drivers = drivers
        self._root = run_dir / "plugged"

    async def acquire(self, use: PluginVolumeUse, task_id: str) -> Path:
        """Mount a plugin volume for a task and return the mount point.

        The Mount call completes even if the task is stopped meanwhile; `release` then unmounts the volume.

        Raises:
            SwarmError: FAILED_PRECONDITION if the driver reports an error; NOT_FOUND if there is no such driver;
                UNAVAILABLE if it does not respond.
        """
        marker = self._marker_path(task_id, use)
        if (known := _read(marker)) is not None and known.mount_point:
            return Path(known.mount_point)
        plugin = self.drivers.get(use.driver)
        _write(marker, use)
        return await run_to_completion(_mount(plugin, use, task_id, marker))

    def uses(self, task_id: str) -> list[PluginVolumeUse | None]:
        """Return the plugin volumes that are mounted for a task, with None for a record that cannot be read."""
        return [_read(marker) for marker in _list_markers(self._root / task_id)]

    async def release(self, task_id: str) -> None:
        """Unmount a task's plugin volumes. If a driver does not respond, a later sweep retries."""
        for marker in _list_markers(self._root / task_id):
            use = _read(marker)
            if use is not None and use.volume:
                try:
                    await self.drivers.get(use.driver).unmount(use.volume, task_id)
                except SwarmError as error:
                    _log.warning("volume_unmount_failed", volume=use.volume, error=error.message)
                    if error.code is Code.UNAVAILABLE:
                        continue
            marker.unlink(missing_ok=True)
        self._remove_empty_directory(task_id)

    async def sweep(self, is_known: Callable[[str], bool]) -> None:
        """Unmount the plugin volumes of every task for which `is_known` is false."""
        for directory in sorted(self._root.iterdir()) if self._root.is_dir() else ():
            if not is_known(directory.name):
                await self.release(directory.name)

    def _marker_path(self, task_id: str, use: PluginVolumeUse) -> Path:
        digest = hashlib.sha256(f"{use.driver}\0{use.volume}".encode()).hexdigest()[:32]
        return self._root / task_id / f"{digest}.json"

    def _remove_empty_directory(self, task_id: str) -> None:
        directory = self._root / task_id
        if directory.is_dir() and not _list_markers(directory):
            shutil.rmtree(directory, ignore_errors=True)


async def _mount(plugin: VolumePlugin, use: PluginVolumeUse, task_id: str, marker: Path) -> Path:
    mount_point = await plugin.mount(use.volume, task_id)
    _write(marker, msgspec.structs.replace(use, mount_point=mount_point))
    return Path(mount_point)


def _list_markers(directory: Path) -> list[Path]:
    return sorted(directory.glob("*.json"))


def _read(marker: Path) -> PluginVolumeUse | None:
    try:
        return msgspec.json.decode(read_record(marker), type=PluginVolumeUse)
    except (OSError, msgspec.DecodeError):
        return None


def _write(marker: Path, use: PluginVolumeUse) -> None:
    marker.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
    write_atomic(marker, msgspec.json.encode(use))
