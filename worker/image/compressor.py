"""Compression of an image's uncompressed layers, which `load` and `import` store as they come, for a push."""

from __future__ import annotations

import asyncio
import hashlib
import zlib
from dataclasses import replace
from typing import Final

import msgspec

from swarmpy.errors import Code, SwarmError
from swarmpy.registry.manifests import LAYERS, Descriptor, digest_of, gzip_layer_type
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.image.fetch import abort_ingest
from swarmpy.worker.image.holds import suppress_cleanup_errors
from swarmpy.worker.image.local import ImageManifestAndConfig
from swarmpy.worker.image.types import CHILD_LABEL, classify_error, manifest_labels

_GZIP_COPY_LABEL: Final = f"{CHILD_LABEL}.gzip"
"""Label by which an uncompressed layer names and retains its compressed copy, so that it is compressed only once."""
_GZIP_WBITS: Final = 16 + zlib.MAX_WBITS


def has_uncompressed_layers(documents: ImageManifestAndConfig) -> bool:
    return not all(LAYERS[layer.media_type] for layer in documents.manifest.layers)


async def compress_image(client: ContainerdConnection, documents: ImageManifestAndConfig) -> ImageManifestAndConfig:
    """Store a manifest for the same image in which every layer is compressed. `client` must have a lease.

    The config, and so the image's ID, stays the same. Calls must not overlap, because they could write the same layer.

    Raises:
        SwarmError: RESOURCE_EXHAUSTED if the disk is full.
    """
    kind = gzip_layer_type(documents.chosen.media_type)
    layers = [
        layer if LAYERS[layer.media_type] else await _gzip_copy(client, layer, kind)
        for layer in documents.manifest.layers
    ]
    manifest = msgspec.structs.replace(documents.manifest, layers=tuple(layers), media_type=documents.chosen.media_type)
    # Edit the original document, which may have fields that `Manifest` lacks, such as annotations.
    original = msgspec.json.decode(await client.content.read_all(documents.chosen.digest))
    raw = msgspec.json.encode({**original, "layers": layers})
    await client.content.put(raw, labels=manifest_labels(manifest))
    target = Descriptor(manifest.media_type, digest_of(raw), len(raw))
    return replace(documents, target=target, chosen=target, manifest=manifest)


async def _gzip_copy(client: ContainerdConnection, layer: Descriptor, media_type: str) -> Descriptor:
    digest = (await client.content.info(layer.digest)).labels.get(_GZIP_COPY_LABEL)
    if not digest or not await client.content.exists(digest):
        ref = f"swarmpy-gzip-{layer.digest}"
        await abort_ingest(client, ref)  # left by an interrupted push; a compressor's state cannot be resumed
        try:
            digest = await _write_gzip(client, layer, ref)
        except SwarmError as error:
            with suppress_cleanup_errors(ref):
                await abort_ingest(client, ref)
            raise classify_error(error, f"the compressed copy of layer {layer.digest}") from error
        await client.content.set_labels(layer.digest, {_GZIP_COPY_LABEL: digest})
    return Descriptor(media_type, digest, (await client.content.info(digest)).size_bytes, annotations=layer.annotations)


async def _write_gzip(client: ContainerdConnection, layer: Descriptor, ref: str) -> str:
    compressor, hasher = zlib.compressobj(wbits=_GZIP_WBITS), hashlib.sha256()
    async with client.content.write(ref) as writer:

        async def write(data: bytes) -> None:
            hasher.update(data)
            await writer.write(data)

        async for chunk in client.content.read(layer.digest):
            await write(await asyncio.to_thread(compressor.compress, chunk))
        await write(compressor.flush())
        digest = f"sha256:{hasher.hexdigest()}"
        try:
            await writer.commit(size=writer.offset, digest=digest)
        except SwarmError as error:
            if error.code is not Code.ALREADY_EXISTS:
                raise
    return digest
