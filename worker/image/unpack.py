"""Unpacking of image layers into a chain of committed snapshots, with size limits."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.registry.manifests import Descriptor, oci_layer_type
from swarmpy.util.aio.exception_groups import unwrap_exception_group
from swarmpy.util.clock import Clock
from swarmpy.util.trees import ignore_error, remove_contents
from swarmpy.util.units import human_bytes
from swarmpy.worker.concurrency.flushing import flushing
from swarmpy.worker.containerd import types as containerd
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.containerd.snapshots import SnapshotsClient, flush_layer
from swarmpy.worker.image.holds import suppress_cleanup_errors
from swarmpy.worker.image.single_flight import SingleFlight
from swarmpy.worker.image.types import DIFF_ID_LABEL, UPLOADED_LABEL, LayerOrigin, chain_ids, classify_error

SIZE_CHECK_INTERVAL_S: Final = 0.5
"""The minimum interval between size checks of a layer being unpacked. A layer can exceed its limit between checks.

Small layers usually finish before the first check, but are monitored too: a huge file of zeros compresses to a few
bytes.
"""
MAX_UNPACK_BYTES_PER_S: Final = 2 << 30
"""An upper estimate of the speed at which one thread hashes and writes a layer."""


@dataclass(frozen=True, slots=True)
class UnpackLimits:
    """Maximum unpacked size of one layer and of a whole image."""

    layer_bytes: int
    image_bytes: int


class LayerUnpacker:
    """Unpacks layers for one storage driver. A snapshot shared by several images is created only once."""

    def __init__(self, driver: str, limits: UnpackLimits, clock: Clock) -> None:
        self.driver = driver
        self.limits = limits
        self._clock = clock
        self._flights: SingleFlight[Descriptor | None] = SingleFlight(share_failures=False)

    async def unpack(
        self,
        client: ContainerdConnection,
        layers: Sequence[Descriptor],
        diff_ids: Sequence[str],
        where: str,
        *,
        fetched: Callable[[Descriptor], Awaitable[None]],
        watch: Callable[[Descriptor, bool], None],
        origin: LayerOrigin = LayerOrigin.LOCAL,
    ) -> str:
        """Create the snapshots of all layers, using a leased `client`. Return the top chain ID, empty if no layers.

        Args:
            fetched: waits until a layer's content is stored; awaited only for layers that need unpacking.
            watch: called with False when a layer starts unpacking, and with True when its snapshot exists.

        Raises:
            SwarmError: CORRUPT if a layer does not match its diff ID; RESOURCE_EXHAUSTED if it exceeds a limit or the
                disk is full. The failed layer's snapshot is removed.
        """
        snapshots = client.snapshots(self.driver)
        parent, total_bytes = "", 0
        for layer, diff_id, chain in zip(layers, diff_ids, chain_ids(diff_ids), strict=True):
            # Lease it before checking that it exists: it could be collected with another image at any time.
            await client.leases.add(client.lease, containerd.snapshot_resource(self.driver, chain))
            limit_bytes = min(self.limits.layer_bytes, self.limits.image_bytes - total_bytes)
            job = _LayerUnpackJob(client, snapshots, layer, diff_id, chain, parent, where, limit_bytes, origin)
            if not await snapshots.exists(chain):
                await fetched(layer)
                watch(layer, False)
                await self._flights.run(chain, partial(self._ensure_snapshot, job))
            if origin is LayerOrigin.REGISTRY and UPLOADED_LABEL in (await snapshots.stat(chain)).labels:
                await fetched(layer)
                await self._flights.run((chain, layer.digest), partial(self._prove_diff_id, job))
            total_bytes += (await snapshots.usage(chain)).size_bytes
            if total_bytes > self.limits.image_bytes:
                raise self._image_size_error(where)
            watch(layer, True)
            parent = chain
        return parent

    async def unpack_upload(
        self,
        client: ContainerdConnection,
        diff_ids: Sequence[str],
        new: Mapping[str, Descriptor],
        where: str,
        max_bytes: float,
    ) -> AsyncIterator[Descriptor]:
        """Unpack the layers in `new` (keyed by diff ID), and yield each layer whose content matched its diff ID.

        A layer whose snapshot exists is skipped. Unpacking stops at the first layer that has no snapshot and is not in
        `new`. This raises the same errors as `unpack`, and also fails if the new snapshots together exceed `max_bytes`.
        """
        snapshots, parent = client.snapshots(self.driver), ""
        for diff_id, chain in zip(diff_ids, chain_ids(diff_ids), strict=True):
            await client.leases.add(client.lease, containerd.snapshot_resource(self.driver, chain))
            if not await snapshots.exists(chain):
                if (layer := new.get(diff_id)) is None:
                    return
                limit = int(min(self.limits.layer_bytes, max_bytes))
                job = _LayerUnpackJob(client, snapshots, layer, diff_id, chain, parent, where, limit, LayerOrigin.SWARM)
                # A concurrent job may have unpacked a different blob that has the same diff ID. That would not verify
                # this blob, so check which blob was unpacked.
                if await self._flights.run(chain, partial(self._ensure_snapshot, job)) == layer:
                    yield layer
                max_bytes -= (await snapshots.usage(chain)).size_bytes
            parent = chain

    async def _ensure_snapshot(self, job: _LayerUnpackJob) -> Descriptor | None:
        """Unpack a layer and return its descriptor, or return None if its snapshot already exists."""
        if await job.snapshots.exists(job.chain):
            return None
        await self._extract(job, f"extract-{job.chain}", commit=True)
        return job.layer

    async def _prove_diff_id(self, job: _LayerUnpackJob) -> None:
        """Verify a layer's diff ID by unpacking the layer, although its snapshot already exists.

        Otherwise an image could get the files that a stack has uploaded, just by declaring their diff ID.
        """
        if (await job.client.content.info(job.layer.digest)).labels.get(DIFF_ID_LABEL) != job.diff_id:
            await self._extract(job, f"prove-{job.chain}-{job.layer.digest}", commit=False)
            await job.client.content.set_labels(job.layer.digest, {DIFF_ID_LABEL: job.diff_id})

    async def _extract(self, job: _LayerUnpackJob, key: str, *, commit: bool) -> None:
        # A snapshot with this name can only be left over from a killed worker.
        await _remove_snapshot(job.snapshots, key)
        try:
            await self._apply_and_verify(job, key)
            await (self._commit(job, key) if commit else _remove_snapshot(job.snapshots, key))
        except SwarmError as error:
            found = classify_error(error, f"layer {job.layer.digest} of {job.where}")
            with suppress_cleanup_errors(key):
                if found is not error and found.code is Code.RESOURCE_EXHAUSTED:
                    # On a completely full disk, containerd cannot even record the removal, so free space first.
                    await asyncio.to_thread(_delete_contents, await job.snapshots.mounts(key))
                await _remove_snapshot(job.snapshots, key)
            if job.origin is not LayerOrigin.LOCAL and found.code is not Code.RESOURCE_EXHAUSTED:
                await _discard_if_damaged(job)
            raise found from error
        except asyncio.CancelledError:
            with suppress_cleanup_errors(key):
                await _remove_snapshot(job.snapshots, key)
            raise

    async def _apply_and_verify(self, job: _LayerUnpackJob, key: str) -> None:
        mounts = await job.snapshots.prepare(key, job.parent)
        applied = await self._apply(job, key, mounts)
        if applied.digest != job.diff_id:
            message = f"layer {job.layer.digest} of {job.where} has diff ID {applied.digest}, not {job.diff_id}"
            raise SwarmError(Code.CORRUPT, f"{message} as the image declares: it is damaged or forged")

    async def _commit(self, job: _LayerUnpackJob, key: str) -> None:
        await job.snapshots.commit(job.chain, key, {UPLOADED_LABEL: "true"} if job.origin is LayerOrigin.SWARM else {})
        if (await job.snapshots.usage(job.chain)).size_bytes > job.max_bytes:
            await _remove_snapshot(job.snapshots, job.chain)
            raise self._size_error(job)

    async def _apply(
        self, job: _LayerUnpackJob, key: str, mounts: tuple[containerd.Mount, ...]
    ) -> containerd.Descriptor:
        layer = containerd.Descriptor(oci_layer_type(job.layer.media_type), job.layer.digest, job.layer.size)
        with unwrap_exception_group():
            async with flushing(self._clock, partial(flush_layer, layer, mounts)), asyncio.TaskGroup() as group:
                guard = group.create_task(self._enforce_size_limit(job, key))
                applied = await job.client.diff.apply(layer, mounts)
                guard.cancel()
        return applied

    async def _enforce_size_limit(self, job: _LayerUnpackJob, key: str) -> None:
        """Measure a layer while it is unpacked, and raise once it exceeds its size limit.

        Each check scans all of the layer's files, so the next check waits until the layer could have reached the limit.
        """
        headroom_bytes = job.max_bytes
        while True:
            await self._clock.sleep(max(SIZE_CHECK_INTERVAL_S, headroom_bytes / MAX_UNPACK_BYTES_PER_S))
            try:
                headroom_bytes = job.max_bytes - (await job.snapshots.usage(key)).size_bytes
            except SwarmError:
                headroom_bytes = 0  # the scan fails if a file vanishes; the finished layer is measured again
            if headroom_bytes < 0:
                raise self._size_error(job)

    def _size_error(self, job: _LayerUnpackJob) -> SwarmError:
        """Return the error for an oversized layer, naming whichever of the two limits it reached."""
        if job.max_bytes < self.limits.layer_bytes:
            return self._image_size_error(job.where)
        return _too_large_error(f"layer {job.layer.digest} of {job.where}", job.max_bytes, "max_unpacked_layer")

    def _image_size_error(self, where: str) -> SwarmError:
        return _too_large_error(where, self.limits.image_bytes, "max_unpacked_image")


@dataclass(frozen=True, slots=True)
class _LayerUnpackJob:
    """The arguments for unpacking one layer. `max_bytes` is its size limit."""

    client: ContainerdConnection
    snapshots: SnapshotsClient
    layer: Descriptor
    diff_id: str
    chain: str
    parent: str
    where: str
    max_bytes: int
    origin: LayerOrigin


async def _discard_if_damaged(job: _LayerUnpackJob) -> None:
    """Delete a layer that no longer matches its digest, and raise UNAVAILABLE, so that a retry downloads it again."""
    try:
        async for _ in job.client.content.read_verified(job.layer.digest):
            pass
    except SwarmError as error:
        if error.code is not Code.CORRUPT:
            return  # the caller raises the original unpacking error, which is more informative
        await job.client.content.delete(job.layer.digest)
        message = f"layer {job.layer.digest} of {job.where} was damaged on this node's disk, and was deleted: try again"
        raise SwarmError(Code.UNAVAILABLE, message) from error


def _too_large_error(description: str, limit_bytes: int, setting: str) -> SwarmError:
    limit = f"the limit of {human_bytes(limit_bytes)}"
    message = f"{description} exceeds {limit} when unpacked"
    return SwarmError(Code.RESOURCE_EXHAUSTED, f"{message}. To allow it, raise {setting} in the node's configuration")


def _delete_contents(mounts: Sequence[containerd.Mount]) -> None:
    """Delete the contents of a writable overlay or bind snapshot directly from its host directory."""
    for directory in filter(None, (mount.writable_directory for mount in mounts)):
        remove_contents(directory, ignore_error)


async def _remove_snapshot(snapshots: SnapshotsClient, key: str) -> None:
    try:
        await snapshots.remove(key)
    except SwarmError as error:
        if error.code is not Code.NOT_FOUND:
            raise
