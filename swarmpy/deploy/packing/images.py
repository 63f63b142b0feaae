"""Images on the client, and the manifests and fingerprint with which they are uploaded. Pure."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

import msgspec

from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.swarm_image import ImageBlob
from swarmpy.registry.manifests import (
    OCI_CONFIG,
    OCI_INDEX,
    OCI_MANIFEST,
    Descriptor,
    Index,
    IndexPlatform,
    Manifest,
    digest_of,
    oci_layer_type,
)
from swarmpy.registry.platforms import Platform, normalize_platform
from swarmpy.util import lenient_json

if TYPE_CHECKING:
    from swarmpy.deploy.packing.layers import PackedLayer

_BUILD_TRACES: Final = ("Hostname", "Image")
"""Settings in which builders leave the IDs of their temporary containers and images. Runtimes ignore them."""


class _RootFs(msgspec.Struct, frozen=True):
    diff_ids: tuple[str, ...] | None = None


class _ConfigFields(msgspec.Struct, frozen=True):
    os: str = "linux"
    architecture: str = ""
    variant: str | None = None
    config: dict[str, Any] | None = None
    rootfs: _RootFs = _RootFs()


@dataclass(frozen=True)
class ImageConfig:
    """The config of an image for one platform. `settings` are the container defaults, such as the command."""

    raw: bytes
    platform: Platform
    diff_ids: tuple[str, ...]
    settings: Mapping[str, Any]


@dataclass(frozen=True)
class PackedImage:
    """An image ready for upload: a config for each platform, and the layers that the swarm lacks, by diff ID.

    `fingerprint`, if set, is stored instead of the one in `ImageDocuments`.
    """

    configs: tuple[ImageConfig, ...]
    layers: Mapping[str, PackedLayer]
    fingerprint: str = ""


@dataclass(frozen=True)
class ImageDocuments:
    """The manifest or index of an image, followed by the documents that it refers to.

    Two images have the same `fingerprint` if they differ only in timestamps and build history. `content_digests` maps
    each layer's digest to a digest that ignores timestamps. It includes the layers that are not sent, because later
    fingerprints are computed from it.
    """

    documents: tuple[bytes, ...]
    fingerprint: str
    content_digests: Mapping[str, str]

    @property
    def digest(self) -> str:
        return digest_of(self.documents[0])


def parse_config(raw: bytes) -> ImageConfig:
    """Parse an image's config. Raises CORRUPT."""
    try:
        fields = lenient_json.decode(raw, _ConfigFields)
    except msgspec.MsgspecError as error:
        raise SwarmError(Code.CORRUPT, f"the image's configuration cannot be read: {error}") from error
    platform = normalize_platform(fields.os, fields.architecture, fields.variant or "")
    settings = {key: value for key, value in (fields.config or {}).items() if value and key not in _BUILD_TRACES}
    return ImageConfig(raw, platform, fields.rootfs.diff_ids or (), settings)


def reuse_layers(image: PackedImage, known: Mapping[str, ImageBlob]) -> PackedImage:
    """Return the image with new layers replaced by `known` layers that differ from them only in timestamps.

    A build without a cache then uploads no more than a build with a cache would.
    """
    by_content = {blob.content_digest: diff_id for diff_id, blob in known.items()}
    same = {
        k: by_content[layer.blob.content_digest]
        for k, layer in image.layers.items()
        if layer.blob.content_digest in by_content
    }

    def rewritten(config: ImageConfig) -> ImageConfig:
        if same.keys().isdisjoint(config.diff_ids):
            return config
        rootfs = {"type": "layers", "diff_ids": [same.get(diff_id, diff_id) for diff_id in config.diff_ids]}
        return parse_config(json.dumps({**json.loads(config.raw), "rootfs": rootfs}).encode())

    layers = {diff_id: layer for diff_id, layer in image.layers.items() if diff_id not in same}
    return PackedImage(tuple(map(rewritten, image.configs)), layers)


def assemble(configs: Sequence[ImageConfig], blobs: Mapping[str, ImageBlob]) -> ImageDocuments:
    """Return an image's manifests and configs, plus an index if it has several platforms.

    `blobs` must have all of the image's layers, by diff ID.
    """
    documents: list[bytes] = []
    entries, contents = [], []
    for config in sorted(configs, key=lambda config: str(config.platform)):
        layers, platform = [blobs[diff_id] for diff_id in config.diff_ids], config.platform
        descriptors = tuple(
            Descriptor(oci_layer_type(layer.media_type), layer.digest, layer.size_bytes) for layer in layers
        )
        own = Descriptor(OCI_CONFIG, digest_of(config.raw), len(config.raw))
        manifest = msgspec.json.encode(Manifest(own, descriptors, media_type=OCI_MANIFEST))
        documents += (manifest, config.raw)
        listed = IndexPlatform(platform.os, platform.architecture, platform.variant)
        entries.append(Descriptor(OCI_MANIFEST, digest_of(manifest), len(manifest), listed))
        contents.append((str(platform), config.settings, [layer.content_digest or layer.diff_id for layer in layers]))
    if len(entries) > 1:
        documents.insert(0, msgspec.json.encode(Index(tuple(entries), media_type=OCI_INDEX)))
    used = (blobs[diff_id] for config in configs for diff_id in config.diff_ids)
    fingerprint = digest_of(json.dumps(contents, sort_keys=True).encode())
    return ImageDocuments(tuple(documents), fingerprint, {blob.digest: blob.content_digest for blob in used})
