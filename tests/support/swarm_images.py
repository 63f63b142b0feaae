"""Uploads of the images that `tests.support.images` builds."""

from __future__ import annotations

import json
import tempfile
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from swarmpy.api.v1 import swarm_images_pb2 as pb
from swarmpy.client import Client
from swarmpy.client.swarm_images import UploadResult
from tests.support.images import BuiltImage


def documents_of(image: BuiltImage) -> list[bytes]:
    """Return an image's manifests and configs, the top one first."""
    others = (data for digest, data in image.blobs.items() if digest != image.digest and data.startswith(b"{"))
    return [image.blobs[image.digest], *others]


def part_of(image: BuiltImage, count: int | None = None) -> list[pb.ImageBlob]:
    """Return the first layers of an image for one platform, as an upload in parts names them."""
    layers = json.loads(image.blobs[image.digest])["layers"][:count]
    return [
        pb.ImageBlob(digest=layer["digest"], size_bytes=layer["size"], media_type=layer["mediaType"], diff_id=diff_id)
        for layer, diff_id in zip(layers, image.diff_ids, strict=False)
    ]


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
