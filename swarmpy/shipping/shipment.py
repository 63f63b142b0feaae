"""Sends one image from the client to the swarm: selects the missing layers, compresses them, and uploads them."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from swarmpy.model import features
from swarmpy.model.required_capabilities import accepts_zstd
from swarmpy.model.swarm_image import ImageBlob, SwarmImageStatus
from swarmpy.registry.manifests import LAYERS
from swarmpy.shipping.images import ImageDocuments, PackedImage, assemble, reuse_layers
from swarmpy.shipping.layers import GZIP, Packing, describe_layer
from swarmpy.shipping.parts import send_parts

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.client.swarm_images import ImageUpload, UploadResult

ImageReader = Callable[[Packing], Awaitable[PackedImage]]
"""Packs the layers of an image that are not in `Shipment.known`."""


class Shipment:
    """Packs one image, and uploads it. `start_shipment` creates it.

    Attributes:
        available: the stack's images that are stored on a node that is up, the most recently pushed first.
        known: the layers of the available images, by diff ID.
    """

    def __init__(
        self, upload: ImageUpload, stored: Sequence[SwarmImageStatus], *, uses_zstd: bool, uses_parts: bool
    ) -> None:
        self._upload, self._uses_zstd, self._uses_parts = upload, uses_zstd, uses_parts
        self.available = [status.image for status in stored if status.is_available]
        self.known = {layer.diff_id: layer for image in reversed(self.available) for layer in image.layers}
        layers = (layer for status in stored if status.image.is_complete for layer in status.image.layers)
        gzipped = {layer.diff_id for layer in layers if LAYERS.get(layer.media_type) == "gzip"}
        self._lost_gzip_layers = gzipped - self.known.keys()

    async def pack(
        self, name: str, read: ImageReader, *, reuse: bool = False, is_from_build: bool = True
    ) -> PackedImage:
        """Pack the image's new layers, and meanwhile send the large ones.

        Args:
            reuse: replace a new layer with a known one that differs from it only in timestamps.
            is_from_build: the stack file builds this image, so later builds will be compared with its layers.
        """
        packing = Packing(self._uses_zstd, needs_content_digests=is_from_build)
        if self._uses_zstd and self._lost_gzip_layers:
            image = await self._pack_lost_image(read)
        elif self._uses_parts:
            async with send_parts(self._upload, name, self.known, reuse=reuse) as on_packed:
                image = await read(replace(packing, on_packed=on_packed))
        else:
            image = await read(packing)
        return reuse_layers(image, self.known) if reuse else image

    async def _pack_lost_image(self, read: ImageReader) -> PackedImage:
        """Pack an image with layers that the swarm once stored with gzip compression, but no longer has.

        The lost layers are compressed with gzip again, so that the image gets its original digest. All other layers are
        compressed with zstd.
        """
        image = await read(GZIP)
        layers = dict(image.layers)
        for diff_id in layers.keys() - self._lost_gzip_layers:
            layers[diff_id] = await asyncio.to_thread(describe_layer, layers[diff_id].path, Packing(uses_zstd=True))
        return PackedImage(image.configs, layers)

    def documents(self, image: PackedImage) -> ImageDocuments:
        return assemble(image.configs, self.known | {diff_id: layer.blob for diff_id, layer in image.layers.items()})

    async def finish(self, name: str, image: PackedImage) -> UploadResult:
        """Upload the rest of a packed image. Raises as `SwarmImages.upload` does."""
        documents = self.documents(image)
        for layer in image.layers.values():
            self._upload.add_file(layer.blob.digest, layer.path)
        return await self._upload.finish(
            name,
            documents.documents,
            fingerprint=image.fingerprint or documents.fingerprint,
            content_digests=documents.content_digests,
        )


async def start_shipment(
    client: Client, stack: str, on_progress: Callable[[ImageBlob, int], None] | None = None, *, is_dry_run: bool = False
) -> Shipment:
    """Return a `Shipment`, after querying the swarm for the stack's images and for the upload formats it accepts.

    Args:
        on_progress: called with a layer and the number of its bytes that have been sent.
        is_dry_run: `Shipment.pack` sends nothing.
    """
    level = (await client.cluster.get()).cluster.feature_level
    return Shipment(
        client.swarm_images.start_upload(stack, on_progress=on_progress),
        await client.swarm_images.list(stack),
        uses_zstd=accepts_zstd(level, await client.nodes.list()),
        uses_parts=level >= features.FAST_UPLOADS and not is_dry_run,
    )
