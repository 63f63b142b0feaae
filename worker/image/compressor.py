"""Gzip copies of an image's layers, for a push or a save.

`load` and `import` store uncompressed layers without compressing them. An image that was uploaded to the swarm has zstd
layers, which Docker reads only since version 23.
"""

from __future__ import annotations

import asyncio
import hashlib
import uuid
import zlib
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from dataclasses import replace
from typing import Final

import msgspec

from swarmpy.errors import Code, SwarmError
from swarmpy.registry.manifests import LAYERS, Descriptor, digest_of, gzip_layer_type
from swarmpy.util.archive.compression import decompress_stream
from swarmpy.util.clock import Clock
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.image.fetch import abort_ingest
from swarmpy.worker.image.holds import suppress_cleanup_errors, with_lease
from swarmpy.worker.image.local import ImageManifestAndConfig
from swarmpy.worker.image.types import CHILD_LABEL, UPLOADED_LABEL, classify_error, manifest_labels

_GZIP_COPY_LABEL: Final = f"{CHILD_LABEL}.gzip"
"""The label on a layer that points to its gzip copy and keeps that copy alive, so a layer is compressed only once."""
_GZIP_WBITS: Final = 16 + zlib.MAX_WBITS


class LayerCompressor:
    """Makes gzip-compressed copies of image layers.

    Only one copy is made at a time, because two images could need a copy of the same layer.
    """

    def __init__(self, client: ContainerdConnection, clock: Clock) -> None:
        self._client, self._clock = client, clock
        self._lock = asyncio.Lock()

    @asynccontextmanager
    async def with_gzip(
        self, documents: ImageManifestAndConfig, *, keep_uncompressed: bool = False
    ) -> AsyncIterator[ImageManifestAndConfig]:
        """Yield the image with gzip copies in place of its uncompressed layers and its uploaded zstd layers.

        The config, and so the image's ID, stays the same. A new manifest is stored until the block ends.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED if the disk is full; CORRUPT if a stored layer is damaged.
        """
        digests = set()
        for layer in documents.manifest.layers:
            if LAYERS[layer.media_type] == "zstd":
                if UPLOADED_LABEL in (await self._client.content.info(layer.digest)).labels:
                    digests.add(layer.digest)
            elif not LAYERS[layer.media_type] and not keep_uncompressed:
                digests.add(layer.digest)
        if not digests:
            yield documents
            return
        async with with_lease(self._client, f"swarmpy-gzip-{uuid.uuid4().hex}", self._clock) as (_, client):
            async with self._lock:
                converted = await _replace_layers(client, documents, digests)
            yield converted


async def _replace_layers(
    client: ContainerdConnection, documents: ImageManifestAndConfig, digests: Collection[str]
) -> ImageManifestAndConfig:
    kind = gzip_layer_type(documents.chosen.media_type)
    layers = [
        await _gzip_copy(client, layer, kind) if layer.digest in digests else layer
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
        await abort_ingest(client, ref)  # discard an interrupted write, since compression cannot resume midway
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

        chunks = client.content.read_verified(layer.digest)
        async for chunk in decompress_stream(chunks, f"layer {layer.digest}") if LAYERS[layer.media_type] else chunks:
            await write(await asyncio.to_thread(compressor.compress, chunk))
        await write(compressor.flush())
        digest = f"sha256:{hasher.hexdigest()}"
        try:
            await writer.commit(size=writer.offset, digest=digest)
        except SwarmError as error:
            if error.code is not Code.ALREADY_EXISTS:
                raise
    return digest
