"""Image creation from containers: the writable layer becomes a new layer on top of the base image."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Final

import msgspec

from swarmpy.errors import Code, SwarmError, not_found
from swarmpy.model.spec.image import NAMELESS
from swarmpy.registry.manifests import OCI_MANIFEST, Descriptor, Manifest, decode, digest_of, gzip_layer_type
from swarmpy.registry.platforms import Platform
from swarmpy.registry.reference import parse_reference
from swarmpy.util.clock import Clock
from swarmpy.util.ids import short_id
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.image.catalog import parse_new_name
from swarmpy.worker.image.commit_config import CommitSettings, build_commit_config
from swarmpy.worker.image.holds import suppress_cleanup_errors, with_lease
from swarmpy.worker.image.importer import Importer
from swarmpy.worker.image.local import ImageManifestAndConfig, check_config
from swarmpy.worker.image.types import Image, classify_error, manifest_labels

UNCOMPRESSED_LABEL: Final = "containerd.io/uncompressed"
PauseContainer = Callable[[], AbstractAsyncContextManager[None]]


class ContainerCommitter:
    """Commits containers to images, for one containerd namespace and storage driver."""

    def __init__(
        self, client: ContainerdConnection, driver: str, importer: Importer, clock: Clock, platform: Platform
    ) -> None:
        self._client = client
        self._driver = driver
        self._importer = importer
        self._clock = clock
        self._platform = platform
        self._lock = asyncio.Lock()

    async def commit(self, key: str, base: Image, name: str, settings: CommitSettings, pause: PauseContainer) -> Image:
        """Store the changes in container snapshot `key` as a new image on top of `base`.

        Args:
            name: the new image's name. Without a name, the image can be used and removed by its ID.
            pause: pauses the container so that its files are consistent. The pause is kept as short as possible.

        Raises:
            SwarmError: INVALID_ARGUMENT for an invalid name or change; RESOURCE_EXHAUSTED if the disk is full;
                NOT_FOUND if the base image is no longer complete. A failure leaves no image behind.
        """
        named = parse_new_name(name) if name else None
        description = named.familiar() if named else f"the image of container {short_id(key)}"
        build_commit_config(base.raw_config, base.config_digest, settings)  # validate the changes before doing any work
        async with self._lock, with_lease(self._client, f"swarmpy-commit-{key}", self._clock) as (_, client):
            try:
                manifest = await self._read_manifest(client, base)
                layer, diff_id = await self._create_layer(client, key, base, manifest, pause)
                raw_config = build_commit_config(base.raw_config, diff_id, settings)
                documents = self._build_documents(manifest, layer, raw_config, description)
                await client.content.put(raw_config)
                await client.content.put(
                    msgspec.json.encode(documents.manifest), labels=manifest_labels(documents.manifest)
                )
                names = (named or parse_reference(f"{NAMELESS}@{documents.target.digest}"),)
                return await self._importer.unpack_and_tag(client, documents, names, description)
            except SwarmError as error:
                raise classify_error(error, description) from error

    async def _read_manifest(self, client: ContainerdConnection, base: Image) -> Manifest:
        try:
            document = decode(await client.content.read_all(base.manifest_digest), "", base.name)
        except SwarmError as error:
            if error.code is Code.NOT_FOUND:
                raise not_found(f"image {base.name} is no longer complete on this node; pull it again") from error
            raise
        assert isinstance(document, Manifest), "manifest_digest always refers to a manifest"
        return document

    async def _create_layer(
        self, client: ContainerdConnection, key: str, base: Image, manifest: Manifest, pause: PauseContainer
    ) -> tuple[Descriptor, str]:
        """Create a layer from the container's changes. Return its descriptor and uncompressed digest (diff ID)."""
        snapshots = client.snapshots(self._driver)
        parent = f"{key}-below"
        try:
            lower = await snapshots.view(parent, base.chain_id)
        except SwarmError as error:
            if error.code is not Code.ALREADY_EXISTS:
                raise
            lower = await snapshots.mounts(parent)  # left by an interrupted attempt
        try:
            upper = await snapshots.mounts(key)
            async with pause():
                diff = await client.diff.compare(lower, upper, ref=f"commit-{key}")
        finally:
            with suppress_cleanup_errors(parent):
                await snapshots.remove(parent)
        diff_id = (await client.content.info(diff.digest)).labels[UNCOMPRESSED_LABEL]
        return Descriptor(gzip_layer_type(manifest.media_type), diff.digest, diff.size_bytes), diff_id

    def _build_documents(
        self, parent: Manifest, layer: Descriptor, raw_config: bytes, description: str
    ) -> ImageManifestAndConfig:
        config = Descriptor(parent.config.media_type, digest_of(raw_config), len(raw_config))
        kind = parent.media_type or OCI_MANIFEST
        manifest = Manifest(config, (*parent.layers, layer), media_type=kind)
        raw = msgspec.json.encode(manifest)
        target = Descriptor(kind, digest_of(raw), len(raw))
        return ImageManifestAndConfig(
            target, target, manifest, check_config(manifest, raw_config, self._platform, description), raw_config
        )
