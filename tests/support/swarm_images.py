"""Uploads of the images that `tests.support.images` builds."""

from __future__ import annotations

import tempfile
from pathlib import Path


def documents_of(image):
    """Return an image's manifests and configs, the top one first."""
    others = (data for digest, data in image.blobs.items() if digest != image.digest and data.startswith(b"{"))
    return [image.blobs[image.digest], *others]


async def upload(client, stack, image, *, name="web", layers=None, **options):
    """Upload an image. `layers` replaces the bytes to send, by digest."""
    with tempfile.TemporaryDirectory() as directory:
        files = {}
        for digest, data in (image.blobs if layers is None else layers).items():
            files[digest] = Path(directory, digest)
            files[digest].write_bytes(data)
        return await client.swarm_images.upload(stack, name, documents_of(image), files, **options)
