"""Image garbage collection: removes images that were pulled for services and that nothing uses any more."""

from __future__ import annotations

import asyncio
import math
import os
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Sequence
from pathlib import Path
from typing import Final

import grpc.aio
import structlog

from swarmpy.api.v1 import service_images_pb2, service_images_pb2_grpc
from swarmpy.daemon.node_file import ImageGc
from swarmpy.errors import SwarmError, precondition
from swarmpy.event_bus import EventBus
from swarmpy.model.cluster.activities import Activity
from swarmpy.model.spec.swarm_image import is_swarm_image
from swarmpy.registry.reference import parse_reference
from swarmpy.util.aio.stalls import note_progress
from swarmpy.util.clock import Clock, until_tick_s, wait_with_timeout
from swarmpy.worker.concurrency.activities import attempt
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.image.catalog import ImageEntry
from swarmpy.worker.image.store import ImageStore
from swarmpy.worker.manager_connection import CALL_DEADLINE_S, ManagerConnection

ROOTS_LIFETIME_S: Final = 300.0
INTERVAL_S: Final = 10.0
EXPIRY_INTERVAL_S: Final = 30.0
HISTORY_MIN_AGE_S: Final = 3600.0
REASON_DISK: Final = "disk"
REASON_HISTORY: Final = "history"
REASON_EXPIRED: Final = "expired"
_CONTENT_PLUGIN: Final = "type==io.containerd.content.v1"

ServiceImages = Callable[[Sequence[str]], Awaitable[Collection[str]]]
"""Takes image names, and returns the names that a stored service version uses. Raises SwarmError if unknown."""
ExpiredImages = Callable[[Sequence[str]], Awaitable[Collection[str]]]
"""Takes names of swarm images, and returns the names that the swarm no longer keeps. Raises SwarmError if unknown."""
DiskUsage = Callable[[str], Awaitable[float]]
"""Returns how full the disk of a storage driver is, in percent."""

_log = structlog.get_logger()


class ImageGarbageCollector:
    """Removes unused images that were pulled for services.

    It removes them when the disk is too full, when a repository has too many untagged images, and when the swarm no
    longer keeps an image that was uploaded to it.
    """

    def __init__(
        self,
        policy: ImageGc,
        images: Callable[[], Awaitable[ImageStore]],
        service_images: ServiceImages,
        expired_images: ExpiredImages,
        disk_usage: DiskUsage,
        events: EventBus,
        clock: Clock,
    ) -> None:
        self.removed: Counter[str] = Counter({REASON_DISK: 0, REASON_HISTORY: 0, REASON_EXPIRED: 0})
        """The number of removed images, by reason."""
        self._policy = policy
        self._images = images
        self._service_images = service_images
        self._expired_images = expired_images
        self._expiry_due_s = -math.inf
        self._disk_usage = disk_usage
        self._events = events
        self._clock = clock
        self._problem = ""

    async def run(self) -> None:
        """Collect periodically and after each pull, until cancelled."""
        await self._clock.sleep(INTERVAL_S)  # containerd and the session with the managers start first
        while True:
            try:
                with attempt(Activity.IMAGE_GC):
                    images = await self._images()
                    await self.collect(images)
            except SwarmError as error:
                self._report(error.message)
                await self._clock.sleep(INTERVAL_S)
            else:
                await wait_with_timeout(self._clock, until_tick_s(self._clock, INTERVAL_S), images.pulled.wait())

    async def collect(self, images: ImageStore) -> None:
        """Run one garbage collection pass.

        Raises:
            SwarmError: containerd fails, or the managers cannot tell which images are in use. The pass then removes no
                further images.
        """
        has_pulled = images.pulled.is_set()
        images.pulled.clear()
        problem = ""
        if await self._disk_usage(images.snapshotter) > self._policy.high_percent:
            problem = await self._free_disk(images)
        if has_pulled:
            rows = await images.catalog.collectable()
            before_s = self._clock.now() - HISTORY_MIN_AGE_S
            for row in excess_history(rows, images.keep_versions, before_s):
                await self._remove(images, row, REASON_HISTORY)
        if self._clock.monotonic() >= self._expiry_due_s:
            await self._remove_expired(images)
            self._expiry_due_s = self._clock.monotonic() + EXPIRY_INTERVAL_S
        self._report(problem)

    async def _remove_expired(self, images: ImageStore) -> None:
        """Remove the local copies of swarm images that the swarm no longer keeps, since no new task can use them."""
        names = [name for name in await images.catalog.names() if is_swarm_image(name)]
        expired = frozenset(await self._expired_images(names) if names else ())
        for row in await images.catalog.collectable() if expired else ():
            if expired.issuperset(row.names):
                await self._remove(images, row, REASON_EXPIRED)

    async def _free_disk(self, images: ImageStore) -> str:
        """Remove the least recently used images until disk usage is below the low threshold.

        Return a warning if the disk stays too full.
        """
        rows, holds = await images.catalog.collectable(), images.catalog.holds
        names = [name for row in rows for name in row.names]
        kept = frozenset(await self._service_images(names) if names else ())
        unused = [row for row in rows if kept.isdisjoint(row.names)]
        for row in sorted(unused, key=lambda row: max(row.created_at_s, holds.used_at_s(row.id))):
            await self._remove(images, row, REASON_DISK)
            if await self._disk_usage(images.snapshotter) <= self._policy.low_percent:
                return ""
        if await self._disk_usage(images.snapshotter) <= self._policy.high_percent:
            return ""
        return (
            f"the disk is more than {self._policy.high_percent} % full, and all remaining images are in use or were"
            " added by users: free space, for example with `swarmpy image prune -a`"
        )

    async def _remove(self, images: ImageStore, row: ImageEntry, reason: str) -> None:
        # Check just before each removal that no service uses the image, since services can change during a long pass.
        note_progress()
        if await self._service_images(row.names) or not await images.catalog.collect(row):
            return
        self.removed[reason] += 1
        _log.info("image_collected", id=row.id, names=list(row.names), reason=reason)
        for name in row.names:
            self._events.emit("image", "untag", row.id, name=name, reason=reason)
        self._events.emit("image", "delete", row.id, name=row.id, reason=reason)

    def _report(self, problem: str) -> None:
        """Log a problem once for as long as it lasts."""
        if problem and problem != self._problem:
            _log.warning("image_gc_incomplete", reason=problem)
        self._problem = problem


def excess_history(rows: Sequence[ImageEntry], keep: int, before_s: float) -> list[ImageEntry]:
    """Return the untagged images that were pulled before the wall time `before_s`.

    The newest `keep` untagged images of each repository are left out.
    """
    seen: Counter[str] = Counter()
    excess = []
    for row in sorted((row for row in rows if not row.tags), key=lambda row: -row.created_at_s):
        repositories = {parse_reference(name).repository for name in row.names}
        seen.update(repositories)
        if row.created_at_s < before_s and all(seen[repository] > keep for repository in repositories):
            excess.append(row)
    return excess


async def query_service_images(managers: ManagerConnection, names: Sequence[str]) -> Collection[str]:
    """Ask the leader which of these image names the cluster's services use."""
    request = service_images_pb2.ImagesInUseRequest(names=names)

    async def call(channel: grpc.aio.Channel) -> Collection[str]:
        stub = service_images_pb2_grpc.ServiceImagesStub(channel)
        return tuple((await stub.InUse(request, timeout=CALL_DEADLINE_S)).names)

    try:
        return await managers.request(call)
    except SwarmError as error:
        raise SwarmError(
            error.code, f"cannot determine which images services use, so none are removed: {error.message}"
        ) from error


async def query_expired_images(managers: ManagerConnection, names: Sequence[str]) -> Collection[str]:
    """Ask the leader which of these uploaded images the swarm no longer keeps."""

    async def call(channel: grpc.aio.Channel) -> Collection[str]:
        stub = service_images_pb2_grpc.ServiceImagesStub(channel)
        return tuple((await stub.Expired(service_images_pb2.ExpiredImages(names=names), timeout=CALL_DEADLINE_S)).names)

    return await managers.request(call)


class ContainerdDiskMeter:
    """Measures how full containerd's disks are. Their directories are cached, since only its config changes them."""

    def __init__(self, client: ContainerdConnection, clock: Clock) -> None:
        self._client, self._clock = client, clock
        self._roots: list[str] = []
        self._roots_expire_s = -math.inf

    async def used_percent(self, driver: str) -> float:
        """Return the used percentage, as `df` computes it, of the fuller of the content and snapshot disks."""
        if self._clock.monotonic() >= self._roots_expire_s:
            self._roots = await _plugin_roots(self._client, _CONTENT_PLUGIN, _snapshot_plugin(driver))
            self._roots_expire_s = self._clock.monotonic() + ROOTS_LIFETIME_S
        percents = [0.0]
        for disk in await asyncio.to_thread(_disks_of, self._roots):
            used = disk.f_blocks - disk.f_bfree
            percents.append(100 * used / max(1, used + disk.f_bavail))
        return max(percents)


async def containerd_free_bytes(client: ContainerdConnection, driver: str = "") -> float:
    """Return the free disk space for blobs, or for the snapshots of `driver`; infinite if the disk is unknown."""
    roots = await _plugin_roots(client, _snapshot_plugin(driver) if driver else _CONTENT_PLUGIN)
    disks = await asyncio.to_thread(_disks_of, roots)
    return min((disk.f_bavail * disk.f_frsize for disk in disks), default=math.inf)


def _snapshot_plugin(driver: str) -> str:
    return f"type==io.containerd.snapshotter.v1,id=={driver}"


async def _plugin_roots(client: ContainerdConnection, *filters: str) -> list[str]:
    plugins = await client.introspection.plugins(*filters)
    return [plugin.exports["root"] for plugin in plugins if "root" in plugin.exports]


def _disks_of(roots: Sequence[str]) -> list[os.statvfs_result]:
    disks = []
    for root in roots:
        try:
            disks.append(_disk_of(Path(root)))
        except OSError as error:
            raise precondition(f"cannot measure the disk usage of {root}: {error.strerror}") from error
    return disks


def _disk_of(directory: Path) -> os.statvfs_result:
    """Return `statvfs` of a directory or its nearest existing parent. containerd 1.7+ creates directories lazily."""
    return os.statvfs(next(path for path in (directory, *directory.parents) if path.exists()))
