"""Sends one image from the client to the swarm: selects the missing layers, compresses them, and uploads them."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from swarmpy.deploy.packing.images import ImageDocuments, PackedImage, assemble, reuse_layers
from swarmpy.deploy.packing.layers import Packing
from swarmpy.deploy.packing.parts import LayerCheck, send_parts
from swarmpy.model.spec.swarm_image import ImageBlob, SwarmImageStatus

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

    def __init__(self, upload: ImageUpload, stored: Sequence[SwarmImageStatus], *, is_dry_run: bool = False) -> None:
        self._upload, self._is_dry_run = upload, is_dry_run
        self.available = [status.image for status in stored if status.is_available]
        self.known = {layer.diff_id: layer for image in reversed(self.available) for layer in image.layers}

    async def pack(
        self,
        name: str,
        read: ImageReader,
        *,
        reuse: bool = False,
        is_from_build: bool = True,
        check: LayerCheck | None = None,
    ) -> PackedImage:
        """Pack the image's new layers, and meanwhile send the large ones.

        Args:
            reuse: replace a new layer with a known one that differs from it only in timestamps.
            is_from_build: the stack file builds this image, so later builds will be compared with its layers.
            check: raises an error for a layer that must not leave this machine.
        """
        packing = Packing(needs_content_digests=is_from_build)
        if self._is_dry_run:
            image = await read(packing)
        else:
            async with send_parts(self._upload, name, self.known, reuse=reuse, check=check) as on_packed:
                image = await read(replace(packing, on_packed=on_packed))
        for layer in image.layers.values():
            if check is not None:
                await check(layer.path)
        return reuse_layers(image, self.known) if reuse else image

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
    """Return a `Shipment`, after querying the swarm for the stack's images.

    Args:
        on_progress: called with a layer and the number of its bytes that have been sent.
        is_dry_run: `Shipment.pack` sends nothing.
    """
    upload = client.swarm_images.start_upload(stack, on_progress=on_progress)
    return Shipment(upload, await client.swarm_images.list(stack), is_dry_run=is_dry_run)
