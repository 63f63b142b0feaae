"""Image import from tar archives into containerd. Images are unpacked and named like pulled ones."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.model.spec.image import NAMELESS
from swarmpy.registry.manifests import Descriptor
from swarmpy.registry.platforms import Platform
from swarmpy.registry.reference import Reference, parse_reference
from swarmpy.util.clock import Clock
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.containerd.types import ImageRecord
from swarmpy.worker.image.fetch import abort_ingest, retry_while_locked
from swarmpy.worker.image.holds import InUseImageTracker, suppress_cleanup_errors, with_lease
from swarmpy.worker.image.local import ImageManifestAndConfig, available_platform, check_config, find_manifest
from swarmpy.worker.image.rootfs_archive import RootfsArchive, RootfsImportOptions
from swarmpy.worker.image.tarball import ArchivedImage, Tarball, open_tarball
from swarmpy.worker.image.types import Image, classify_error, manifest_labels, snapshot_labels, to_containerd_descriptor
from swarmpy.worker.image.unpack import LayerUnpacker


class Importer:
    """Imports image archives, for one containerd namespace and storage driver."""

    def __init__(
        self,
        client: ContainerdConnection,
        driver: str,
        unpacker: LayerUnpacker,
        clock: Clock,
        platform: Platform,
        holds: InUseImageTracker | None = None,
    ) -> None:
        """`holds` tracks the images that are protected from garbage collection, if a collector runs."""
        self._holds = holds or InUseImageTracker()
        self._client = client
        self._driver = driver
        self._unpacker = unpacker
        self._clock = clock
        self._platform = platform
        self._lock = asyncio.Lock()

    async def load(
        self, path: Path, *, name: str = "", called: str = "", tree: RootfsImportOptions | None = None
    ) -> tuple[Image, ...]:
        """Import all images from an OCI layout or `docker save` archive, which may be compressed.

        An image is returned once for each of its names.

        Args:
            name: overrides the name in the archive, which must then hold exactly one image.
            called: how to refer to the archive in error messages; defaults to its path.
            tree: if set, the archive is an uncompressed root file system, to be imported with these settings.

        Raises:
            SwarmError: for a bad file or a containerd error. A failed image leaves nothing behind.
        """
        called = called or str(path)
        tarball: Tarball | RootfsArchive
        if tree is None:
            tarball = await asyncio.to_thread(open_tarball, path, called)
        else:
            tarball = await asyncio.to_thread(RootfsArchive, path, tree, called)
        try:
            found = await asyncio.to_thread(tarball.images)
            if name and len(found) != 1:
                raise invalid(
                    f"{called} contains {len(found)} images; a name can only be given for an archive with one image"
                )
            named = [(image, _resolve_names(image, name, called)) for image in found]
            loaded: list[Image] = []
            for each, names in named:
                image = await self._load(tarball, each, names, called)
                loaded += [replace(image, name=str(name)) for name in names]
            return tuple(loaded)
        finally:
            await asyncio.to_thread(tarball.close)

    async def _load(
        self, tarball: Tarball | RootfsArchive, found: ArchivedImage, names: Sequence[Reference], archive_name: str
    ) -> Image:
        description = f"{names[0].familiar()} in {archive_name}"
        lease = f"swarmpy-import-{found.target.digest}"
        # Run one import at a time. Imports of the same image would share a lease, and imports with a common layer would
        # share a containerd ingest ref.
        async with self._lock, with_lease(self._client, lease, self._clock) as (_, client):
            try:
                documents = await self._store_documents(client, tarball, found.target, description)
                for layer in {layer.digest: layer for layer in documents.manifest.layers}.values():
                    await self._store_blob(client, tarball, layer)
                return await self.unpack_and_tag(client, documents, names, description)
            except SwarmError as error:
                raise classify_error(error, description) from error

    async def unpack_and_tag(
        self, client: ContainerdConnection, documents: ImageManifestAndConfig, names: Sequence[Reference], what: str
    ) -> Image:
        """Unpack and name an image whose content is already stored. `client` must have a lease."""
        chain = await self._unpacker.unpack(
            client,
            documents.manifest.layers,
            documents.config.diff_ids,
            what,
            fetched=_already_fetched,
            watch=lambda layer, exists: None,
        )
        if labels := snapshot_labels(self._driver, chain):
            await client.content.set_labels(documents.manifest.config.digest, labels)
        exact = names[0].with_digest(documents.target.digest)
        async with self._holds.lock:
            for each in dict.fromkeys((*names, exact)):
                await self._client.images.put(ImageRecord(str(each), to_containerd_descriptor(documents.target)))
        return documents.to_image(str(names[0]))

    async def _store_documents(
        self, client: ContainerdConnection, tarball: Tarball | RootfsArchive, target: Descriptor, description: str
    ) -> ImageManifestAndConfig:
        async def read(row: Descriptor) -> bytes:
            return await asyncio.to_thread(tarball.read, row.digest)

        async def store(raw: bytes, labels: Mapping[str, str]) -> None:
            await client.content.put(raw, labels=labels)

        async def read_if_present(row: Descriptor) -> bytes | None:
            return await read(row) if tarball.has(row.digest) else None

        platform = await available_platform(target, self._platform, description, read_if_present)
        chosen, manifest, raw = await find_manifest(target, await read(target), platform, description, read, store)
        raw_config = await read(manifest.config)
        config = check_config(manifest, raw_config, platform, description)
        await store(raw_config, {})
        await store(raw, manifest_labels(manifest))
        return ImageManifestAndConfig(target, chosen, manifest, config, raw_config)

    async def _store_blob(
        self, client: ContainerdConnection, tarball: Tarball | RootfsArchive, blob: Descriptor
    ) -> None:
        # Use a different ingest ref than pulls do, so that imports and pulls neither block nor resume each other.
        ref = f"swarmpy-import-{blob.digest}"

        async def attempt() -> None:
            async with client.content.write(ref, total=blob.size, expected=blob.digest) as writer:
                chunks = tarball.iter_chunks(blob.digest, writer.offset)
                while (chunk := await asyncio.to_thread(_next_chunk, chunks)) is not None:
                    await writer.write(chunk)
                await writer.commit(size=blob.size, digest=blob.digest)

        try:
            await retry_while_locked(attempt, self._clock)
        except SwarmError as error:
            if error.code is Code.ALREADY_EXISTS:
                return
            with suppress_cleanup_errors(ref):
                await abort_ingest(client, ref)
            if "unexpected commit" in error.message:
                message = f"{blob.digest} in the archive does not match its digest: the archive is damaged"
                raise SwarmError(Code.CORRUPT, message) from error
            raise


def _resolve_names(found: ArchivedImage, given: str, archive_name: str) -> tuple[Reference, ...]:
    """Return the names to give an image from an archive.

    Raises:
        SwarmError: INVALID_ARGUMENT if a name contains another image's digest, because tasks pinned to that digest
            would then run this image.
    """
    texts = (given,) if given else found.names
    # An OCI layout may give only a tag, which is not an image name. Such an image is available by ID only.
    full = [text for text in texts if given or ":" in text or "/" in text or "@" in text]
    if not full:
        full = [f"{NAMELESS}@{found.target.digest}"]
    names = tuple(parse_reference(text) for text in full)
    for each in names:
        if each.digest not in ("", found.target.digest):
            raise invalid(
                f"{each.familiar()} does not match the digest {found.target.digest} of the image in "
                f"{archive_name}; give it "
                "another name"
            )
    return names


async def _already_fetched(layer: Descriptor) -> None:
    """No-op `fetched` callback: an import stores all layers before unpacking any."""


def _next_chunk(chunks: Iterator[bytes]) -> bytes | None:
    return next(chunks, None)
