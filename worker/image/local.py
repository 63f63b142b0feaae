"""Reading and parsing of images stored in containerd, by record name or by descriptor."""

from __future__ import annotations

import hashlib
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Final

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.registry.manifests import INDEXES, MANIFESTS, Descriptor, Index, Manifest, decode, select_manifest
from swarmpy.registry.platforms import Platform, normalize_platform, rank_platform
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.containerd.types import ImageRecord
from swarmpy.worker.image.config import ImageConfig
from swarmpy.worker.image.types import Image, chain_ids, index_labels, to_registry_descriptor

MAX_CACHED_IMAGES: Final = 256
MAX_DEPTH: Final = 8
"""Maximum nesting depth of image indexes."""
MAX_DOCUMENTS: Final = 256
"""Maximum number of manifests and indexes searched for a platform under one name."""


@dataclass(frozen=True, slots=True)
class ImageManifestAndConfig:
    """An image's manifest and config for one platform.

    `target` describes what the name points to (an index or a manifest); `chosen` describes the selected manifest.
    """

    target: Descriptor
    chosen: Descriptor
    manifest: Manifest
    config: ImageConfig
    raw_config: bytes

    def to_image(self, name: str) -> Image:
        chains = chain_ids(self.config.diff_ids)
        return Image(
            name=name,
            digest=self.target.digest,
            manifest_digest=self.chosen.digest,
            config_digest=self.manifest.config.digest,
            chain_id=chains[-1] if chains else "",
            config=self.config,
            raw_config=self.raw_config,
            size_bytes=self.chosen.size + self.manifest.size_bytes,
        )


class LocalImages:
    """Reads images from one containerd namespace. Parsed documents are cached by digest, since they are immutable."""

    def __init__(self, client: ContainerdConnection, driver: str) -> None:
        self._client = client
        self._snapshots = client.snapshots(driver)
        self._cache: OrderedDict[tuple[str, Platform], ImageManifestAndConfig] = OrderedDict()

    async def find_record(self, name: str) -> ImageRecord | None:
        """Return an image's record, or None if there is none."""
        try:
            return await self._client.images.get(name)
        except SwarmError as error:
            if error.code is Code.NOT_FOUND:
                return None
            raise

    async def documents(self, target: Descriptor, wanted: Platform, where: str) -> ImageManifestAndConfig | None:
        """Return the manifest and config of `target` for a platform, or None if content is missing.

        Raises:
            SwarmError: FAILED_PRECONDITION if it is not available for the platform; CORRUPT.
        """
        key = (target.digest, wanted)
        if (cached := self._cache.get(key)) is not None:
            self._cache.move_to_end(key)
            return cached
        try:
            found = await self._read(target, wanted, where)
        except SwarmError as error:
            if error.code is Code.NOT_FOUND:
                return None
            raise
        self._cache[key] = found
        if len(self._cache) > MAX_CACHED_IMAGES:
            self._cache.popitem(last=False)
        return found

    async def documents_for_any_platform(
        self, target: Descriptor, preferred: Platform, image_name: str
    ) -> ImageManifestAndConfig | None:
        """Return an image's manifest and config for a platform, or else for another platform that is stored locally."""
        if (cached := self._cache.get((target.digest, preferred))) is not None:
            return cached

        async def read(row: Descriptor) -> bytes | None:
            try:
                return await self._client.content.read_all(row.digest)
            except SwarmError as error:
                if error.code is Code.NOT_FOUND:
                    return None
                raise

        return await self.documents(target, await available_platform(target, preferred, image_name, read), image_name)

    async def find_ready(self, name: str, wanted: Platform) -> Image | None:
        """Return the named image if it is present and unpacked for the platform, otherwise None."""
        record = await self.find_record(name)
        documents = await self.documents(to_registry_descriptor(record.target), wanted, name) if record else None
        if documents is None:
            return None
        image = documents.to_image(name)
        return image if not image.chain_id or await self._snapshots.exists(image.chain_id) else None

    async def _read(self, target: Descriptor, wanted: Platform, image_name: str) -> ImageManifestAndConfig:
        async def read(row: Descriptor) -> bytes:
            return await self._client.content.read_all(row.digest)

        async def store(raw: bytes, labels: Mapping[str, str]) -> None:
            """Do nothing: the document is already stored."""

        chosen, manifest, _ = await find_manifest(target, await read(target), wanted, image_name, read, store)
        raw = await read(manifest.config)
        return ImageManifestAndConfig(target, chosen, manifest, check_config(manifest, raw, wanted, image_name), raw)


async def find_manifest(
    target: Descriptor,
    raw: bytes,
    wanted: Platform,
    image_name: str,
    read: Callable[[Descriptor], Awaitable[bytes]],
    store: Callable[[bytes, Mapping[str, str]], Awaitable[None]],
) -> tuple[Descriptor, Manifest, bytes]:
    """Resolve `target` through any indexes to a platform's manifest. Return its descriptor, parsed form and bytes.

    Args:
        raw: the content of `target`.
        read: returns the content of a descriptor.
        store: called with each index traversed, and the garbage collection labels that retain its selected entry.
    """
    document, found = decode(raw, target.media_type, image_name), target
    for _ in range(MAX_DEPTH):
        if isinstance(document, Manifest):
            return found, document, raw
        found = select_manifest(document, wanted, image_name)
        await store(raw, index_labels(document, found))
        raw = await read(found)
        document = decode(raw, found.media_type, image_name)
    raise SwarmError(
        Code.NOT_SUPPORTED, f"{image_name} cannot be run: its indexes are nested {MAX_DEPTH} or more levels deep"
    )


async def available_platform(
    target: Descriptor, preferred: Platform, image_name: str, read: Callable[[Descriptor], Awaitable[bytes | None]]
) -> Platform:
    """Return the platform to use for a stored image.

    That is `preferred`, unless the image is stored only for other platforms. Then it is the first of those platforms.

    Args:
        read: returns the content of a descriptor, or None if it is absent.
    """
    other: Platform | None = None
    pending = deque([target])
    for _ in range(MAX_DOCUMENTS):
        if not pending:
            break
        row = pending.popleft()
        if (raw := await read(row)) is None:
            continue
        document = decode(raw, row.media_type, image_name)
        if isinstance(document, Index):
            # Attestations have the platform unknown/unknown.
            images = (
                manifest
                for manifest in document.manifests
                if manifest.platform is None or manifest.platform.as_platform()
            )
            pending.extend(image for image in images if image.media_type in MANIFESTS | INDEXES)
        elif (raw_config := await read(document.config)) is not None:
            found = ImageConfig.decode(raw_config, image_name).platform
            if not found.architecture or rank_platform(preferred, found) is not None:
                return preferred
            other = other or normalize_platform(found.os, found.architecture, found.variant)
    return other or preferred


def check_config(manifest: Manifest, raw: bytes, wanted: Platform, image_name: str) -> ImageConfig:
    """Parse an image config and validate it against the manifest's digest and layer count, and the platform.

    Raises:
        SwarmError: CORRUPT; FAILED_PRECONDITION if it is for another platform.
    """
    algorithm = manifest.config.digest.partition(":")[0]
    if f"{algorithm}:{hashlib.new(algorithm, raw).hexdigest()}" != manifest.config.digest:
        raise SwarmError(Code.CORRUPT, f"the configuration of {image_name} does not match the digest in its manifest")
    config = ImageConfig.decode(raw, image_name)
    if len(config.diff_ids) != len(manifest.layers):
        counts = f"{len(config.diff_ids)} layers in its configuration and {len(manifest.layers)} in its manifest"
        raise SwarmError(Code.CORRUPT, f"{image_name} has {counts}")
    if config.platform.architecture and rank_platform(wanted, config.platform) is None:
        raise precondition(
            f"{image_name} is built for {config.platform}, not {wanted}; build or choose an image for that platform"
        )
    return config
