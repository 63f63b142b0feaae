"""User-facing image operations (list, inspect, pull, load) built on `ImageComponents`."""

from __future__ import annotations

import asyncio
import os
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass, replace
from datetime import datetime
from pathlib import Path
from typing import IO, Final

from swarmpy.errors import Code, SwarmError, not_found
from swarmpy.model.spec.image import ImageLayer, LocalImage
from swarmpy.registry.credentials import Credentials
from swarmpy.registry.platforms import Platform
from swarmpy.registry.reference import parse_reference
from swarmpy.worker.concurrency.fairness import iterate_cooperatively
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.image.catalog import ImageEntry
from swarmpy.worker.image.components import ImageComponents
from swarmpy.worker.image.local import ImageManifestAndConfig
from swarmpy.worker.image.rootfs_archive import RootfsImportOptions
from swarmpy.worker.image.types import Image, ProgressCallback, chain_ids

MAX_CACHED_SIZES: Final = 4096


@dataclass(frozen=True, slots=True)
class ImageDetails:
    """An inspected image: its raw config, its layers from the bottom up, and the storage driver."""

    image: LocalImage
    raw_config: bytes
    layers: tuple[ImageLayer, ...]
    driver: str


@dataclass(frozen=True, slots=True)
class PullResult:
    """The result of a pull. `is_new` is true if the name was absent or pointed to another image before."""

    image: Image
    is_new: bool


class ImageApi:
    """User operations on a node's images."""

    def __init__(
        self, client: ContainerdConnection, components: Callable[[], Awaitable[ImageComponents]], temp_dir: Path
    ) -> None:
        """
        Args:
            components: returns the `ImageComponents`; raises SwarmError while containerd is unavailable.
            temp_dir: directory for the temporary file of an archive being loaded.
        """
        self.components = components
        self._client = client
        self._temp_dir = temp_dir
        self._sizes: dict[str, int] = {}

    async def list_images(self) -> list[LocalImage]:
        """Return all images, the newest first."""
        components = await self.components()
        return [
            await self._to_local_image(components, row)
            async for row in iterate_cooperatively(await components.catalog.list())
        ]

    async def get(self, text: str, platform: Platform | None = None) -> ImageDetails:
        """Inspect an image by name, digest or ID prefix.

        Raises:
            SwarmError: NOT_FOUND, also if the image is incomplete; FAILED_PRECONDITION if it is not available for
                `platform`.
        """
        components = await self.components()
        row = await components.catalog.find(text)
        if row.image is None:
            raise not_found(f"the image {text} cannot be used: {row.problem}")
        _, documents = await components.exporter.find(text, platform)
        row = replace(row, image=documents.to_image(row.image.name))
        layers = await self._layers(components, documents)
        return ImageDetails(
            await self._to_local_image(components, row), documents.raw_config, layers, components.images.snapshotter
        )

    async def pull(
        self, reference: str, *, platform: Platform | None, auth: Credentials | None, watch: ProgressCallback | None
    ) -> PullResult:
        """Pull the registry's current image for a reference, even if a local one exists."""
        components = await self.components()
        name = parse_reference(reference)
        record = str(name.with_digest(name.digest) if name.digest else name)
        before = await components.images.local.find_record(record)
        image = await components.images.ensure(reference, platform=platform, auth=auth, refresh=True, watch=watch)
        return PullResult(image, before is None or before.target.digest != image.digest)

    async def load(
        self, chunks: AsyncIterator[bytes], *, name: str, called: str, tree: RootfsImportOptions | None = None
    ) -> list[Image]:
        """Import an archive and return its images.

        Args:
            name: the name for the archive's only image; empty to use the names in the archive.
            called: how to refer to the archive in error messages.
            tree: if set, the archive is a plain root file system, to be imported with these settings.
        """
        components = await self.components()
        # The file is unlinked, so it is cleaned up even after a crash.
        with await asyncio.to_thread(lambda: tempfile.TemporaryFile(dir=self._temp_dir)) as file:
            await _write_chunks(file, chunks)
            path = Path(f"/proc/self/fd/{file.fileno()}")
            return list(await components.importer.load(path, name=name, called=called, tree=tree))

    async def _to_local_image(self, components: ImageComponents, row: ImageEntry) -> LocalImage:
        image = row.image
        if image is None:
            return LocalImage(
                digest=row.digest,
                names=row.names,
                added_at=row.created_at_s,
                used_by=row.used_by,
                problem=row.problem,
            )
        sizes = [await self._size_bytes(components, chain) for chain in chain_ids(image.config.diff_ids)]
        return LocalImage(
            id=image.config_digest,
            digest=row.digest,
            names=row.names,
            created_at=_parse_created(image.config.created),
            added_at=row.created_at_s,
            size_bytes=sum(sizes),
            stored_bytes=image.size_bytes,
            platform=str(image.config.platform),
            labels=dict(image.config.labels),
            used_by=row.used_by,
        )

    async def _layers(self, components: ImageComponents, documents: ImageManifestAndConfig) -> tuple[ImageLayer, ...]:
        diff_ids = documents.config.diff_ids
        return tuple(
            [
                ImageLayer(
                    diff_id=diff_id,
                    digest=layer.digest,
                    size_bytes=await self._size_bytes(components, chain),
                    stored_bytes=layer.size,
                    media_type=layer.media_type,
                )
                for diff_id, chain, layer in zip(diff_ids, chain_ids(diff_ids), documents.manifest.layers, strict=True)
            ]
        )

    async def _size_bytes(self, components: ImageComponents, chain_id: str) -> int:
        """Return the size of an unpacked layer (cached, since it never changes), or 0 if it is not unpacked."""
        cached = self._sizes.get(chain_id)
        if cached is not None:
            return cached
        try:
            usage = await self._client.snapshots(components.images.snapshotter).usage(chain_id)
        except SwarmError as error:
            if error.code is Code.NOT_FOUND:
                return 0
            raise
        if len(self._sizes) >= MAX_CACHED_SIZES:
            self._sizes.pop(next(iter(self._sizes)))
        self._sizes[chain_id] = usage.size_bytes
        return usage.size_bytes


async def _write_chunks(file: IO[bytes], chunks: AsyncIterator[bytes]) -> None:
    """Write a stream of chunks to a file.

    Raises:
        SwarmError: RESOURCE_EXHAUSTED if the disk is full.
    """
    try:
        async for chunk in chunks:
            await asyncio.to_thread(file.write, chunk)
        await asyncio.to_thread(file.flush)
    except OSError as error:
        message = f"the archive cannot be stored on this node: {error.strerror or os.strerror(error.errno or 0)}"
        raise SwarmError(Code.RESOURCE_EXHAUSTED, f"{message}. Free disk space (`swarmpy image prune`)") from error


def _parse_created(created: str) -> float:
    """Parse an image's `created` field into Unix time. Return 0 if it is missing or invalid."""
    try:
        return max(0.0, datetime.fromisoformat(created).timestamp()) if created else 0.0
    except (ValueError, OverflowError):
        return 0.0
