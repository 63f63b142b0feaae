"""Parsing and validation of OCI and Docker manifests and indexes, and platform selection. Pure."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from typing import Final, TypeVar

import msgspec

from swarmpy.errors import Code, SwarmError, invalid, precondition
from swarmpy.registry.platforms import Platform, best_platform_index
from swarmpy.registry.reference import is_digest
from swarmpy.util import lenient_json

Document = TypeVar("Document")

OCI_MANIFEST: Final = "application/vnd.oci.image.manifest.v1+json"
OCI_INDEX: Final = "application/vnd.oci.image.index.v1+json"
OCI_CONFIG: Final = "application/vnd.oci.image.config.v1+json"
OCI_LAYER: Final = "application/vnd.oci.image.layer.v1.tar"
OCI_LAYER_GZIP: Final = f"{OCI_LAYER}+gzip"
OCI_LAYER_ZSTD: Final = f"{OCI_LAYER}+zstd"
DOCKER_LAYER_GZIP: Final = "application/vnd.docker.image.rootfs.diff.tar.gzip"
DOCKER_MANIFEST: Final = "application/vnd.docker.distribution.manifest.v2+json"
DOCKER_INDEX: Final = "application/vnd.docker.distribution.manifest.list.v2+json"
SCHEMA_1: Final = "application/vnd.docker.distribution.manifest.v1"
MANIFESTS: Final = frozenset({OCI_MANIFEST, DOCKER_MANIFEST})
INDEXES: Final = frozenset({OCI_INDEX, DOCKER_INDEX})
ACCEPT: Final = ", ".join([OCI_INDEX, DOCKER_INDEX, OCI_MANIFEST, DOCKER_MANIFEST, "*/*;q=0.1"])
LAYERS: Final = {
    OCI_LAYER: "",
    OCI_LAYER_GZIP: "gzip",
    OCI_LAYER_ZSTD: "zstd",
    "application/vnd.oci.image.layer.nondistributable.v1.tar": "",
    "application/vnd.oci.image.layer.nondistributable.v1.tar+gzip": "gzip",
    "application/vnd.oci.image.layer.nondistributable.v1.tar+zstd": "zstd",
    "application/vnd.docker.image.rootfs.diff.tar": "",
    DOCKER_LAYER_GZIP: "gzip",
    "application/vnd.docker.image.rootfs.diff.tar.zstd": "zstd",
    "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip": "gzip",
}
"""The media types of file system layers, and how each is compressed."""
MAX_MANIFEST_BYTES: Final = 4 << 20
MAX_LAYERS: Final = 500


class IndexPlatform(msgspec.Struct, frozen=True):
    """The platform of an entry in an index."""

    os: str = ""
    architecture: str = ""
    variant: str = ""

    def as_platform(self) -> Platform | None:
        """Convert to a `Platform`. Return None for `unknown/unknown`, which marks attestations."""
        return None if "unknown" in (self.os, self.architecture) else Platform(self.os, self.architecture, self.variant)


class Descriptor(msgspec.Struct, frozen=True, rename="camel", omit_defaults=True):
    """An OCI content descriptor. `size` is in bytes."""

    media_type: str
    digest: str
    size: int
    platform: IndexPlatform | None = None
    annotations: Mapping[str, str] = {}
    urls: tuple[str, ...] = ()

    @property
    def is_referrer(self) -> bool:
        """Whether this entry of an archive's index is a signature or an attestation of another entry."""
        return "io.containerd.manifest.subject" in self.annotations


class Manifest(msgspec.Struct, frozen=True, rename="camel"):
    """An image manifest: the config and the layers, base layer first."""

    config: Descriptor
    layers: tuple[Descriptor, ...] = ()
    schema_version: int = 2
    media_type: str = ""

    @property
    def size_bytes(self) -> int:
        return self.config.size + sum(layer.size for layer in self.layers)


class Index(msgspec.Struct, frozen=True, rename="camel"):
    """An image index (manifest list): images for several platforms under one name."""

    manifests: tuple[Descriptor, ...]
    schema_version: int = 2
    media_type: str = ""


class _ManifestTypeFields(msgspec.Struct, frozen=True, rename="camel"):
    """The fields used to detect whether a document is a manifest or an index."""

    schema_version: int = 0
    media_type: str = ""
    manifests: object = None
    layers: object = None
    config: object = None


def digest_of(data: bytes, algorithm: str = "sha256") -> str:
    return f"{algorithm}:{hashlib.new(algorithm, data).hexdigest()}"


def gzip_layer_type(manifest_type: str) -> str:
    """Return the media type of a gzipped layer in a manifest of the given type."""
    return DOCKER_LAYER_GZIP if manifest_type == DOCKER_MANIFEST else OCI_LAYER_GZIP


def oci_layer_type(media_type: str) -> str:
    """Convert a layer's media type, a key of `LAYERS`, to the OCI media type with the same compression."""
    compression = LAYERS[media_type]
    return f"{OCI_LAYER}+{compression}" if compression else OCI_LAYER


def media_type_of(raw: bytes, content_type: str, where: str) -> str:
    """Return the media type of a manifest or index.

    The document's own `mediaType` is used first, then the HTTP header `content_type`, then the document's structure.

    Raises:
        SwarmError: NOT_SUPPORTED for a Docker schema 1 manifest; CORRUPT if it is not a manifest or index.
    """
    shape = _decode(raw, _ManifestTypeFields, where)
    kind = shape.media_type or content_type.partition(";")[0].strip()
    if kind.startswith(SCHEMA_1) or shape.schema_version == 1:
        message = f"{where} uses the obsolete Docker schema 1 format (before 2016): push it again with a current client"
        raise SwarmError(Code.NOT_SUPPORTED, message)
    if kind in MANIFESTS or kind in INDEXES:
        return kind
    if shape.manifests is not None:
        return OCI_INDEX
    if shape.layers is not None or shape.config is not None:
        return OCI_MANIFEST
    raise SwarmError(Code.CORRUPT, f"{where} is not an image manifest: it is {kind or 'of an unknown type'}")


def decode(raw: bytes, media_type: str, where: str) -> Manifest | Index:
    """Parse a manifest or index, validating its digests and sizes. `where` names it in error messages.

    Raises:
        SwarmError: CORRUPT; NOT_SUPPORTED if it is not a runnable image.
    """
    kind = media_type_of(raw, media_type, where)
    if kind in INDEXES:
        index = _decode(raw, Index, where)
        _check_descriptors(index.manifests, where)
        return index
    manifest = _decode(raw, Manifest, where)
    _check_descriptors((manifest.config, *manifest.layers), where)
    if len(manifest.layers) > MAX_LAYERS:
        raise SwarmError(Code.CORRUPT, f"{where} has {len(manifest.layers)} layers, more than {MAX_LAYERS}")
    for layer in manifest.layers:
        if layer.media_type not in LAYERS:
            kind = layer.media_type[:100]
            raise SwarmError(Code.NOT_SUPPORTED, f"{where} has a layer of type {kind}: it is not a runnable image")
    return manifest


def select_manifest(index: Index, wanted: Platform, where: str) -> Descriptor:
    """Return the manifest or nested index that best matches a platform. Other kinds of entries are ignored.

    Raises:
        SwarmError: FAILED_PRECONDITION if none matches; the message lists the available platforms.
    """
    known = [row for row in index.manifests if row.media_type in MANIFESTS or row.media_type in INDEXES]
    offers = [row.platform.as_platform() if row.platform else None for row in known]
    position = best_platform_index(wanted, offers)
    if position is None:
        # Fall back to an entry without a platform; its config or nested index is checked later.
        if unnamed := next((row for row in known if row.platform is None), None):
            return unnamed
        available = ", ".join(sorted({str(offer) for offer in offers if offer})) or "none with a declared platform"
        raise precondition(f"{where} has no image for {wanted}; available platforms: {available}")
    return known[position]


def _check_descriptors(rows: tuple[Descriptor, ...], where: str) -> None:
    for row in rows:
        if not is_digest(row.digest):
            raise SwarmError(Code.CORRUPT, f"{where} contains the invalid digest {row.digest[:80]!r}")
        if row.size < 0:
            raise SwarmError(Code.CORRUPT, f"{where} declares an invalid size of {row.size} bytes for {row.digest}")


def _decode(raw: bytes, kind: type[Document], where: str) -> Document:
    if len(raw) > MAX_MANIFEST_BYTES:
        raise invalid(f"{where} has {len(raw)} bytes, more than the {MAX_MANIFEST_BYTES} a manifest may have")
    try:
        return lenient_json.decode(raw, kind)
    except msgspec.MsgspecError as error:
        raise SwarmError(Code.CORRUPT, f"{where} is not an image manifest: {error}") from error
