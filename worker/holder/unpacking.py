"""Unpacking of a large upload's layers while later layers still arrive.

containerd computes a layer's diff ID while it unpacks it. So unpacking also verifies the upload, and a task that starts
on this node finds the snapshots ready.
"""

from __future__ import annotations

import uuid
from collections.abc import Collection
from typing import Final

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.swarm_image import ImageBlob, SwarmImage
from swarmpy.registry.manifests import Descriptor
from swarmpy.util.clock import Clock
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.image.collector import containerd_free_bytes
from swarmpy.worker.image.unpack import LayerUnpacker

KEEP_S: Final = 900.0
"""How long an upload's unpacked snapshots are kept for a task to use. The node may never get such a task."""
RESERVED_BYTES: Final = 1 << 30
"""The disk space that unpacking must leave free. Of the free space beyond this, it may use half."""
_LEASE_LABEL: Final = "swarmpy.unpacked-upload"

_log: Final = structlog.get_logger()


class UnpackedUploads:
    """Unpacks uploaded layers into snapshots, and keeps the snapshots for a limited time with containerd leases."""

    def __init__(self, client: ContainerdConnection, clock: Clock) -> None:
        self._client, self._clock = client, clock

    async def unpack(self, unpacker: LayerUnpacker, part: SwarmImage, new: Collection[ImageBlob]) -> set[str]:
        """Unpack the new layers in one part of an upload. Return the digests of the layers that matched their diff IDs.

        The caller must verify the remaining layers, such as a damaged layer or a layer that would take too much of
        the free disk space.
        """
        descriptors = {layer.diff_id: Descriptor(layer.media_type, layer.digest, layer.size_bytes) for layer in new}
        diff_ids, matched = [layer.diff_id for layer in part.layers], set[str]()
        try:
            max_bytes = (await containerd_free_bytes(self._client, unpacker.driver) - RESERVED_BYTES) / 2
            if max_bytes <= 0:
                return matched
            lease = await self._client.leases.create(
                f"swarmpy-unpacked-{uuid.uuid4().hex}", {_LEASE_LABEL: "true"}, expires_at_s=self._clock.now() + KEEP_S
            )
            client = self._client.with_lease(lease.id)
            async for layer in unpacker.unpack_upload(client, diff_ids, descriptors, part.id, max_bytes):
                matched.add(layer.digest)
        except SwarmError as error:
            is_too_large = error.code is Code.RESOURCE_EXHAUSTED
            _log.info(
                "upload_not_unpacked", image=part.id, reason="too little space" if is_too_large else error.message
            )
        return matched

    async def release(self, min_age_s: float) -> None:
        """Delete the leases older than `min_age_s`, and wait until their space is free.

        Expiry alone is not enough, since containerd frees the snapshots of an expired lease only during other work.
        """
        for lease in await self._client.leases.list(f'labels."{_LEASE_LABEL}"'):
            if self._clock.now() - lease.created_at_s >= min_age_s:
                await self._client.leases.delete(lease.id, sync=True)
