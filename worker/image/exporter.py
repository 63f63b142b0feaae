"""Image export (`save`) as a tar archive: an OCI layout, plus `manifest.json` for older Docker versions."""

from __future__ import annotations

import tarfile
from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import AbstractContextManager, AsyncExitStack
from typing import Final

import msgspec

from swarmpy.errors import Code, SwarmError, invalid, not_found
from swarmpy.registry.manifests import OCI_INDEX, Descriptor
from swarmpy.registry.names import is_repository
from swarmpy.registry.platforms import Platform
from swarmpy.registry.reference import Reference, parse_reference, tags_in
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.image.catalog import ImageCatalog
from swarmpy.worker.image.compressor import LayerCompressor
from swarmpy.worker.image.local import ImageManifestAndConfig, LocalImages
from swarmpy.worker.image.types import to_registry_descriptor

TAR_BLOCK_BYTES: Final = 512
TAR_END: Final = bytes(2 * TAR_BLOCK_BYTES)
NamedImage = tuple[ImageManifestAndConfig, list[Reference]]


class Exporter:
    """Exports images as tar archives, with one platform per image.

    The default is this node's platform. If an image lacks it, another platform that is stored locally is used.
    """

    def __init__(
        self,
        client: ContainerdConnection,
        local: LocalImages,
        catalog: ImageCatalog,
        compressor: LayerCompressor,
        platform: Platform,
    ) -> None:
        self.compressor = compressor
        self._client = client
        self._local = local
        self._catalog = catalog
        self._platform = platform

    async def save(self, names: Sequence[str], platform: Platform | None = None) -> AsyncGenerator[bytes, None]:
        """Yield a tar archive of images in chunks. An image keeps its name unless it was selected by ID.

        A name without a tag selects all local tags of that repository.

        Raises:
            SwarmError: NOT_FOUND, before the first chunk, if an image or part of it is missing; CORRUPT if a blob is
                damaged on the disk.
        """
        if not names:
            raise invalid("no image specified to save")
        selected = await self._select_images(
            [each for text in names for each in await self._expand_tags(text)], platform
        )
        async with AsyncExitStack() as stack:
            stack.enter_context(self.hold(documents for documents, _ in selected))
            for number, (documents, references) in enumerate(selected):
                for blob in image_blobs(documents):
                    await self._client.content.info(blob.digest)
                loadable = self.compressor.with_gzip(documents, keep_uncompressed=True)
                selected[number] = (await stack.enter_async_context(loadable), references)
            yield _tar_entry("oci-layout", msgspec.json.encode({"imageLayoutVersion": "1.0.0"}))
            yield _tar_entry("index.json", _build_index(selected))
            yield _tar_entry("manifest.json", _build_docker_manifest(selected))
            for digest, blob in {
                blob.digest: blob for documents, _ in selected for blob in image_blobs(documents)
            }.items():
                yield _tar_header(f"blobs/{digest.replace(':', '/')}", blob.size)
                async for chunk in self._client.content.read_verified(digest):
                    yield chunk
                yield bytes(-blob.size % TAR_BLOCK_BYTES)
            yield TAR_END

    def hold(self, images: Iterable[ImageManifestAndConfig]) -> AbstractContextManager[None]:
        """Return a context in which garbage collection leaves these images alone."""
        return self._catalog.holds.holding(documents.manifest.config.digest for documents in images)

    async def _select_images(self, texts: Sequence[str], platform: Platform | None) -> list[NamedImage]:
        """Return each image once, with the names it was requested by (none if requested by ID)."""
        found: dict[str, NamedImage] = {}
        for text in texts:
            name, documents = await self.find(text, platform)
            _, names = found.setdefault(documents.manifest.config.digest, (documents, []))
            if _try_parse_reference(text) == name and name not in names:
                names.append(name)
        return list(found.values())

    async def _expand_tags(self, text: str) -> Sequence[str]:
        """Expand a repository name to all its local tags. Any other text is returned as the only item."""
        if not is_repository(text) or _try_parse_reference(text) is None:
            return [text]
        return tags_in(text, (tag for row in await self._catalog.list() for tag in row.tags)) or [text]

    async def find(self, text: str, platform: Platform | None = None) -> tuple[Reference, ImageManifestAndConfig]:
        """Look up a local image.

        Return one of its names, preferably the requested name, and its manifest and config.
        """
        row = await self._catalog.find(text)
        name = parse_reference(row.tags[0] if row.tags else row.names[0])
        requested = _try_parse_reference(text)
        name = requested if requested is not None and requested.familiar() in row.names else name
        record = await self._local.find_record(str(name))
        read = self._local.documents_for_any_platform if platform is None else self._local.documents
        documents = (
            await read(to_registry_descriptor(record.target), platform or self._platform, text) if record else None
        )
        if documents is None:
            raise not_found(f"part of the image {text} is missing on this node: pull it again")
        return name, documents


def _try_parse_reference(text: str) -> Reference | None:
    """Parse `text` as an image reference. Return None if it can only be an ID."""
    try:
        found: Reference = parse_reference(text)
    except SwarmError as error:
        if error.code is not Code.INVALID_ARGUMENT:
            raise
        return None
    return found.canonical()


def image_blobs(documents: ImageManifestAndConfig) -> tuple[Descriptor, ...]:
    """Return an image's blobs: its distinct layers, its config and finally its manifest."""
    layers = dict.fromkeys(layer.digest for layer in documents.manifest.layers)
    by_digest = {layer.digest: layer for layer in documents.manifest.layers}
    return (*(by_digest[digest] for digest in layers), documents.manifest.config, documents.chosen)


def _build_index(selected: Sequence[NamedImage]) -> bytes:
    rows = []
    for documents, names in selected:
        platform = documents.config.platform
        described = {"os": platform.os, "architecture": platform.architecture}
        row = {
            "mediaType": documents.chosen.media_type,
            "digest": documents.chosen.digest,
            "size": documents.chosen.size,
            "platform": described | ({"variant": platform.variant} if platform.variant else {}),
        }
        rows.extend([row | {"annotations": _name_annotations(name, documents)} for name in names] or [row])
    return msgspec.json.encode({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": rows})


def _name_annotations(found: Reference, documents: ImageManifestAndConfig) -> dict[str, str]:
    # A multi-platform image is named by its index digest, but only one platform's manifest is saved.
    name = found.with_digest(documents.chosen.digest) if found.digest else found
    return {"io.containerd.image.name": str(name), "org.opencontainers.image.ref.name": name.tag or str(name)}


def _build_docker_manifest(selected: Sequence[NamedImage]) -> bytes:
    return msgspec.json.encode(
        [
            {
                "Config": _blob_path(documents.manifest.config),
                "RepoTags": [name.familiar() for name in names if name.tag] or None,
                "Layers": [_blob_path(layer) for layer in documents.manifest.layers],
            }
            for documents, names in selected
        ]
    )


def _blob_path(blob: Descriptor) -> str:
    return f"blobs/{blob.digest.replace(':', '/')}"


def _tar_entry(name: str, data: bytes) -> bytes:
    return _tar_header(name, len(data)) + data + bytes(-len(data) % TAR_BLOCK_BYTES)


def _tar_header(name: str, size_bytes: int) -> bytes:
    info = tarfile.TarInfo(name)
    info.size, info.mode = size_bytes, 0o644
    return info.tobuf(tarfile.GNU_FORMAT)
