"""Parsing of an uploaded image's index, manifests and configs into its row. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

import msgspec

from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.model.spec.swarm_image import ImageBlob, SwarmImage, repository
from swarmpy.registry.manifests import LAYERS, MAX_LAYERS, Descriptor, Index, Manifest, decode, digest_of, media_type_of
from swarmpy.registry.platforms import normalize_platform
from swarmpy.registry.reference import is_digest
from swarmpy.util import lenient_json

MAX_DOCUMENT_BYTES: Final = 3 << 20
MAX_PLATFORMS: Final = 16
MAX_BLOBS: Final = 600
MAX_TEXT_LENGTH: Final = 100
"""The maximum length of an uploaded string such as a media type. It is small because every manager stores a copy."""


class _RootFs(msgspec.Struct):
    diff_ids: list[str] | None = None


class _Config(msgspec.Struct):
    os: str | None = None
    architecture: str | None = None
    variant: str | None = None
    rootfs: _RootFs = msgspec.field(default_factory=_RootFs)


def parse_image(
    stack: str, name: str, documents: Sequence[bytes], fingerprint: str, content_digests: Mapping[str, str]
) -> SwarmImage:
    """Return the row of an image, given its manifest or index and then the documents that it refers to.

    Raises:
        SwarmError: INVALID_ARGUMENT, CORRUPT or NOT_SUPPORTED.
    """
    where = repository(stack, name)
    if not documents or sum(map(len, documents)) > MAX_DOCUMENT_BYTES:
        raise invalid(
            f"{where} needs a manifest, and may have up to {MAX_DOCUMENT_BYTES} bytes of manifests and configs"
        )
    root = Descriptor(media_type_of(documents[0], "", where), digest_of(documents[0]), len(documents[0]))
    reader = _ImageReader(where, {digest_of(raw): raw for raw in documents}, content_digests)
    reader.add_root(root)
    blobs = tuple(reader.blobs.values())
    if len(blobs) > MAX_BLOBS:
        raise invalid(f"{where} has {len(blobs)} layers and documents, more than {MAX_BLOBS}: merge some layers")
    if reader.documents.keys() - reader.blobs.keys():
        raise invalid(f"the upload of {where} has a document that the image does not refer to")
    texts = (
        fingerprint,
        *reader.platforms,
        *(text for blob in blobs for text in (blob.media_type, blob.content_digest)),
    )
    if max(map(len, texts)) > MAX_TEXT_LENGTH:
        raise invalid(f"{where} has a platform, media type or fingerprint of more than {MAX_TEXT_LENGTH} characters")
    platforms = tuple(dict.fromkeys(reader.platforms))
    return SwarmImage(
        id=f"{where}@{root.digest}", stack=stack, name=name, blobs=blobs, platforms=platforms, fingerprint=fingerprint
    )


def parse_part(stack: str, name: str, layers: Sequence[ImageBlob]) -> SwarmImage:
    """Return the row for a partial upload of an image's layers. Unlike an image's row, it keeps duplicate layers.

    Raises:
        SwarmError: INVALID_ARGUMENT or CORRUPT.
    """
    where = repository(stack, name)
    if len(layers) > MAX_LAYERS or any(layer.media_type not in LAYERS for layer in layers):
        raise invalid(f"a part of {where} may have up to {MAX_LAYERS} layers, each with the media type of a layer")
    reader = _ImageReader(where, {}, {})
    for layer in layers:
        reader.add_layer(Descriptor(layer.media_type, layer.digest, layer.size_bytes), layer.diff_id)
    blobs = tuple(reader.blobs[layer.digest] for layer in layers)
    return SwarmImage(id=f"{where}@{digest_of(msgspec.json.encode(blobs))}", stack=stack, name=name, blobs=blobs)


class _ImageReader:
    """Collects the blobs and platforms of an image. `documents` has the uploaded manifests and configs by digest."""

    def __init__(self, where: str, documents: Mapping[str, bytes], content_digests: Mapping[str, str]) -> None:
        self._where, self._content_digests = where, content_digests
        self.documents = documents
        self.blobs: dict[str, ImageBlob] = {}
        self.platforms: list[str] = []

    def add_root(self, root: Descriptor) -> None:
        document = decode(self._read(root), root.media_type, self._where)
        if isinstance(document, Manifest):
            self._add_manifest(document)
            return
        if not 0 < len(document.manifests) <= MAX_PLATFORMS:
            raise invalid(f"the index of {self._where} must have 1 to {MAX_PLATFORMS} platforms")
        for entry in document.manifests:
            manifest = decode(self._read(entry), entry.media_type, self._where)
            if isinstance(manifest, Index):
                raise invalid(f"{self._where} has a nested image index, which is not supported: upload the inner index")
            self._add_manifest(manifest)

    def _add_manifest(self, manifest: Manifest) -> None:
        try:
            config = lenient_json.decode(self._read(manifest.config), _Config)
        except msgspec.MsgspecError as error:
            raise self._corrupt(f"its configuration cannot be read: {error}") from error
        if not config.architecture:
            raise invalid(f"{self._where} names no architecture: pull or build it with `--platform`")
        diff_ids = config.rootfs.diff_ids or []
        if len(diff_ids) != len(manifest.layers):
            raise self._corrupt(f"its configuration has {len(diff_ids)} layers, its manifest {len(manifest.layers)}")
        for layer, diff_id in zip(manifest.layers, diff_ids, strict=True):
            self.add_layer(layer, diff_id)
        self.platforms.append(str(normalize_platform(config.os or "linux", config.architecture, config.variant or "")))

    def add_layer(self, layer: Descriptor, diff_id: str) -> None:
        if not all(is_digest(digest) and digest.startswith("sha256:") for digest in (layer.digest, diff_id)):
            raise self._corrupt(f"layer {layer.digest[:MAX_TEXT_LENGTH]} has a digest other than SHA-256")
        self._add(layer, diff_id)

    def _read(self, document: Descriptor) -> bytes:
        raw = self.documents.get(document.digest)
        if raw is None or len(raw) != document.size:
            raise self._corrupt(f"the upload has no document {document.digest} of {document.size} bytes")
        self._add(document, "")
        return raw

    def _add(self, found: Descriptor, diff_id: str) -> None:
        blob = ImageBlob(
            digest=found.digest,
            size_bytes=found.size,
            media_type=found.media_type,
            diff_id=diff_id,
            content_digest=self._content_digests.get(found.digest, ""),
        )
        known = self.blobs.setdefault(blob.digest, blob)
        if (known.size_bytes, known.diff_id) != (blob.size_bytes, blob.diff_id) or not 0 < blob.size_bytes < 2**50:
            raise self._corrupt(f"it declares an impossible size or diff ID for {blob.digest}")

    def _corrupt(self, problem: str) -> SwarmError:
        return SwarmError(Code.CORRUPT, f"{self._where} is damaged: {problem}; build or export the image again")
