"""The named volumes and the directories whose data is on this node. Managers use them for volume affinity."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Collection, Iterable, Mapping
from pathlib import Path
from typing import Final

import structlog

from swarmpy.errors import SwarmError
from swarmpy.model.cluster.activities import Activity
from swarmpy.model.storage.mounts import is_local_device
from swarmpy.model.storage.volume_copy import DirectoryWriter, VolumeCopy, VolumeReport
from swarmpy.util.aio.cancellation import race
from swarmpy.util.clock import Clock
from swarmpy.worker.concurrency.activities import attempt
from swarmpy.worker.volume.host_paths import PathKind, examine_directories, find_databases, is_on_file_server
from swarmpy.worker.volume.mount_syscalls import mount_points, mount_types
from swarmpy.worker.volume.store import Volume, VolumeStore

RETRY_DELAY_S: Final = 1.0
SCAN_INTERVAL_S: Final = 15.0
"""How often all volumes are read, to notice a disk that has been mounted or unmounted."""
USE_INTERVAL_S: Final = 300.0
"""How often the last-used time of a running replica's volumes is updated. Each update costs the managers a write."""
FIRST_SEARCH_S, SEARCH_INTERVAL_S = 60.0, 86400.0
"""Directories are searched for databases soon after a task mounts one, and then rarely, since that wakes disks."""
_MOUNTINFO: Final = Path("/proc/self/mountinfo")

_log = structlog.get_logger()


async def report_local_volumes(
    volumes: VolumeStore, clock: Clock, report: Callable[[VolumeReport], None], written_paths: Callable[[], set[str]]
) -> None:
    """Call `report` with all local volumes and directories, now and after each change, until cancelled.

    Args:
        written_paths: returns the bind mount sources that the node's replicas write to. Each is examined when it is new
            and when a task mounts it, but not in every scan, since a dead file server would block a thread each time.
    """
    loop, has_changes = asyncio.get_running_loop(), asyncio.Event()
    changed: set[str] = set()
    mounted: set[str] = set()
    examined: dict[str, PathKind | None] = {}
    reported: VolumeReport | None = None
    scan_at_s, search_at_s, databases = 0.0, math.inf, frozenset[str]()

    def add_change(name: str) -> None:
        (mounted if name.startswith("/") else changed).add(name)
        has_changes.set()

    def listen(name: str) -> None:
        loop.call_soon_threadsafe(add_change, name)

    with volumes.watched(listen):
        while True:
            has_changes.clear()
            names = None if reported is None or clock.monotonic() >= scan_at_s else frozenset(changed)
            if names is None:
                written = written_paths()
                examined = {path: examined[path] for path in written & examined.keys()}
                mounted.update(written - examined.keys())
            if paths := tuple(mounted):
                search_at_s = min(search_at_s, clock.monotonic() + FIRST_SEARCH_S)
            changed.clear()
            mounted.clear()
            try:
                with attempt(Activity.VOLUME_REPORTS):
                    examined |= await examine_directories(paths, volumes.directory_mounts)
                    if clock.monotonic() >= search_at_s:
                        search_at_s, databases = clock.monotonic() + SEARCH_INTERVAL_S, await find_databases(examined)
                    copies = await asyncio.to_thread(_read_copies, volumes, names)
            except (SwarmError, OSError, RuntimeError) as error:  # out of descriptors, memory or threads
                _log.warning("volume_listing_failed", reason=str(error))
                scan_at_s = 0.0
                await clock.sleep(RETRY_DELAY_S)
                continue
            if reported is None or names is None:
                scan_at_s = clock.monotonic() + SCAN_INTERVAL_S
            else:
                copies |= {name: copy for name, copy in reported.copies.items() if name not in names}
            current = _to_report(copies, volumes.removals.keys, examined, volumes.directory_writers.writers, databases)
            if current != reported:
                report(reported := current)
            await race(has_changes.wait(), clock.sleep(max(0.0, scan_at_s - clock.monotonic())))


def _to_report(
    copies: dict[str, VolumeCopy],
    removed: Iterable[str],
    paths: Mapping[str, PathKind | None],
    writers: tuple[DirectoryWriter, ...],
    databases: frozenset[str],
) -> VolumeReport:
    directories = {path: kind is PathKind.LOCAL_DIRECTORY for path, kind in paths.items() if kind is not None}
    files = frozenset(path for path, kind in paths.items() if kind is PathKind.LOCAL_FILE)
    return VolumeReport(copies, frozenset(removed), directories, files, writers, databases)


async def record_running_uses(volumes: VolumeStore, clock: Clock, in_use: Callable[[], Collection[str]]) -> None:
    """Periodically advance the last-use time (`used_at`) of each volume that a replica is writing to.

    A volume that is restored from an older disk snapshot is then recognized as outdated.
    """

    def advance(names: Collection[str]) -> None:
        volumes.advance_uses(find_local(volumes, names))

    while True:
        await clock.sleep(USE_INTERVAL_S)
        try:
            with attempt(Activity.VOLUME_REPORTS, "their last use"):
                await asyncio.to_thread(advance, in_use())
        except (SwarmError, OSError, RuntimeError) as error:  # out of descriptors, memory or threads
            _log.warning("volume_use_not_recorded", error=str(error))


def local_names(volumes: VolumeStore, candidates: Iterable[Volume], mountinfo: str) -> set[str]:
    """Return the names of the named volumes that use neither a plugin nor a network file system.

    Accesses no paths, so an unreachable file server cannot block it.
    """
    mounts = mount_types(mountinfo)

    def is_local(volume: Volume) -> bool:
        path = volume.options.get("device", "") if volume.options else str(volumes.data_dir(volume.name))
        return is_local_device(volume.options.get("type", ""), path) and not is_on_file_server(path, mounts)

    return {volume.name for volume in candidates if not volume.driver and not volume.is_anonymous and is_local(volume)}


def is_plain_directory(volumes: VolumeStore, volume: Volume) -> bool:
    """Return whether a volume's data is a directory on the node's own disk, with nothing mounted on it or inside it."""
    mountinfo, inside = (
        _MOUNTINFO.read_text(errors="surrogateescape"),
        f"{volumes.directory().resolve() / volume.name}/",
    )
    has_mounts = any(f"{point}/".startswith(inside) for point in mount_points(mountinfo))
    return not volume.options and not has_mounts and bool(local_names(volumes, [volume], mountinfo))


def _read_copies(volumes: VolumeStore, names: Collection[str] | None) -> dict[str, VolumeCopy]:
    return {volume.name: volumes.identify(volume) for volume in find_local(volumes, names)}


def find_local(volumes: VolumeStore, names: Collection[str] | None) -> list[Volume]:
    """Return the local volumes among `names`, or all local volumes if `names` is None."""
    found = volumes.list() if names is None else list(filter(None, map(volumes.find, names)))
    local = local_names(volumes, found, _MOUNTINFO.read_text(errors="surrogateescape"))
    return [volume for volume in found if volume.name in local]
