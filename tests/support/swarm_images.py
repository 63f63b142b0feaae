"""Uploads of the images that `tests.support.images` builds."""

from __future__ import annotations

import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from swarmpy.client import Client
from swarmpy.client.swarm_images import UploadResult
from tests.support.images import BuiltImage


def documents_of(image: BuiltImage) -> list[bytes]:
    """Return an image's manifests and configs, the top one first."""
    others = (data for digest, data in image.blobs.items() if digest != image.digest and data.startswith(b"{"))
    return [image.blobs[image.digest], *others]


async def upload(
    client: Client,
    stack: str,
    image: BuiltImage,
    *,
    name: str = "web",
    layers: Mapping[str, bytes] | None = None,
    **options: Any,
) -> UploadResult:
    """Upload an image. `layers` replaces the bytes to send, by digest."""
    with tempfile.TemporaryDirectory() as directory:
        files = {}
        for digest, data in (image.blobs if layers is None else layers).items():
            files[digest] = Path(directory, digest)
            files[digest].write_bytes(data)
        return await client.swarm_images.upload(stack, name, documents_of(image), files, **options)
