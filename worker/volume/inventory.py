"""The list of named volumes whose data is on this node. Managers use it for volume affinity."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterable
from contextlib import aclosing
from pathlib import Path
from typing import Final

import structlog

from swarmpy.clock import Clock
from swarmpy.errors import SwarmError
from swarmpy.event_bus import EventBus
from swarmpy.model.mounts import NETWORK_FILE_SYSTEMS, is_local_device
from swarmpy.worker.volume.mount_syscalls import mount_points
from swarmpy.worker.volume.store import Volume, VolumeStore

RETRY_DELAY_S: Final = 1.0
_MOUNTINFO: Final = Path("/proc/self/mountinfo")

Report = Callable[[Collection[str]], None]

_log = structlog.get_logger()


async def report_local_volumes(volumes: VolumeStore, events: EventBus, clock: Clock, report: Report) -> None:
    """Call `report` with the names of all local volumes, now and after each change, until cancelled."""
    while True:
        try:
            await _watch_changes(volumes, events, clock.now(), report)
        except (SwarmError, OSError, RuntimeError) as error:  # out of descriptors, memory or threads
            _log.warning("volume_listing_failed", reason=str(error))
            await clock.sleep(RETRY_DELAY_S)


def local_names(volumes: VolumeStore, candidates: Iterable[Volume], mountinfo: str) -> set[str]:
    """Return the names of the named volumes that use neither a plugin nor a network file system.

    Accesses no paths, so an unreachable file server cannot block it.
    """
    lines = reversed(mountinfo.splitlines())
    types = (line.partition(" - ")[2].partition(" ")[0].removeprefix("fuse.") for line in lines)
    mounts = [(f"{point.rstrip('/')}/", kind) for point, kind in zip(mount_points(mountinfo), types, strict=True)]

    def is_local(volume: Volume) -> bool:
        path = volume.options.get("device", "") if volume.options else str(volumes.data_dir(volume.name))
        file_system = next((kind for point, kind in mounts if f"{path}/".startswith(point)), "")
        return is_local_device(volume.options.get("type", ""), path) and file_system not in NETWORK_FILE_SYSTEMS

    return {volume.name for volume in candidates if not volume.driver and not volume.is_anonymous and is_local(volume)}


def is_plain_directory(volumes: VolumeStore, volume: Volume) -> bool:
    """Return whether a volume's data is a directory on the node's own disk, with nothing mounted on it or inside it."""
    mountinfo, inside = (
        _MOUNTINFO.read_text(errors="surrogateescape"),
        f"{volumes.directory().resolve() / volume.name}/",
    )
    has_mounts = any(f"{point}/".startswith(inside) for point in mount_points(mountinfo))
    return not volume.options and not has_mounts and bool(local_names(volumes, [volume], mountinfo))


async def _watch_changes(volumes: VolumeStore, events: EventBus, since: float, report: Report) -> None:
    names = await asyncio.to_thread(lambda: _read_local_names(volumes, volumes.list()))
    report(frozenset(names))
    async with aclosing(events.follow(since, 0.0)) as changes:
        async for event in changes:
            if event.kind != "volume" or event.action not in ("create", "update", "destroy"):
                continue
            if await asyncio.to_thread(_is_local, volumes, event.id) != (event.id in names):
                names ^= {event.id}
                report(frozenset(names))


def _is_local(volumes: VolumeStore, name: str) -> bool:
    volume = volumes.find(name)
    return volume is not None and not volume.is_anonymous and bool(_read_local_names(volumes, [volume]))


def _read_local_names(volumes: VolumeStore, candidates: Iterable[Volume]) -> set[str]:
    return local_names(volumes, candidates, _MOUNTINFO.read_text(errors="surrogateescape"))
