"""Reading of an image from an OCI archive or a `docker save` archive, without the layers that the swarm has."""

from __future__ import annotations

import asyncio
import io
import posixpath
import tarfile
from collections.abc import AsyncIterator, Collection, Iterator
from pathlib import Path
from typing import IO, Final

import msgspec

from swarmpy.deploy.packing.images import ImageConfig, PackedImage, parse_config
from swarmpy.deploy.packing.layers import (
    DAMAGED_ARCHIVE_ERRORS,
    DEFAULT_PACKING,
    PackedLayer,
    Packing,
    decompressed,
    pack_layer,
)
from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.registry.manifests import (
    MAX_MANIFEST_BYTES,
    OCI_INDEX,
    Descriptor,
    Index,
    decode,
)

_OCI_INDEX: Final = "index.json"
_DOCKER_INDEX: Final = "manifest.json"
_NAME_ANNOTATIONS: Final = ("io.containerd.image.name", "org.opencontainers.image.ref.name")
_MAX_INDEX_DEPTH: Final = 3

_Entry = tuple[ImageConfig, list[str]]
"""The image of one platform, and the paths of its layers."""


class _DockerEntry(msgspec.Struct, rename="pascal"):
    config: str
    layers: list[str] | None = None
    repo_tags: list[str] | None = None


def read_archive(
    path: Path, directory: Path, skip: Collection[str], packing: Packing = DEFAULT_PACKING, *, is_fresh: bool = False
) -> tuple[PackedImage, str]:
    """Return the image in an archive, and its name if it has one.

    Args:
        directory: receives the packed layers.
        skip: the diff IDs of layers to leave out.
        is_fresh: a builder has just written the archive, and has checked the diff IDs while doing so. They are not
            computed again here; the node that receives the layers checks them anyway.

    Raises:
        SwarmError: INVALID_ARGUMENT unless it has exactly one image; CORRUPT.
    """
    try:
        with path.open("rb") as file, decompressed(file) as plain, tarfile.open(fileobj=plain) as archive:
            reader = _ArchiveReader(archive, path.name, skip)
            entries, name = reader.entries()
            layers = reader.pack(entries, directory, packing, is_fresh=is_fresh)
    except (*DAMAGED_ARCHIVE_ERRORS, msgspec.MsgspecError) as error:
        reason = str(error).partition("\n")[0].removesuffix(":")
        raise invalid(
            f"{path.name} is not a complete image archive ({reason}): create it with `docker save`"
        ) from error
    return PackedImage(tuple(config for config, _ in entries), layers), name


async def pack_archive_stream(
    chunks: AsyncIterator[bytes], skip: Collection[str], directory: Path, packing: Packing
) -> PackedImage:
    """Save the image archive that a node streams in `chunks`, and return its image as `read_archive` does."""
    archive = directory / "image.tar"
    with await asyncio.to_thread(archive.open, "wb") as file:
        async for chunk in chunks:
            await asyncio.to_thread(file.write, chunk)
    return (await asyncio.to_thread(read_archive, archive, directory, skip, packing))[0]


class _ArchiveReader:
    def __init__(self, archive: tarfile.TarFile, where: str, skip: Collection[str]) -> None:
        self._archive, self._where, self._skip = archive, where, skip
        self._members = {posixpath.normpath(member.name): member for member in archive}

    def entries(self) -> tuple[list[_Entry], str]:
        """Return an entry for each platform whose needed layers are in the archive, and the image's name, if any."""
        if _OCI_INDEX in self._members:
            index = decode(self._read(_OCI_INDEX), OCI_INDEX, self._where)
            roots = index.manifests if isinstance(index, Index) else ()
            entries = [entry for root in {root.digest: root for root in roots}.values() for entry in self._walk(root)]
            names = [root.annotations[key] for key in _NAME_ANNOTATIONS for root in roots if key in root.annotations]
        elif _DOCKER_INDEX in self._members:
            rows = msgspec.json.decode(self._read(_DOCKER_INDEX), type=list[_DockerEntry])
            entries = [(parse_config(self._read(row.config)), row.layers or []) for row in rows]
            names = [name for row in rows for name in row.repo_tags or ()]
        else:
            raise invalid(f"{self._where} is not an image archive: create it with `docker save`, not `docker export`")
        if not entries:
            raise invalid(
                f"{self._where} has no complete image: save it again. Docker's containerd image store can omit layers "
                "that another image shares; then upgrade Docker and pull the image again, or use it from its registry"
            )
        if len({config.platform for config, _ in entries}) < len(entries):
            raise invalid(f"{self._where} has {len(entries)} images: save each to an archive of its own")
        return entries, names[0] if names else ""

    def pack(
        self, entries: list[_Entry], directory: Path, packing: Packing, *, is_fresh: bool
    ) -> dict[str, PackedLayer]:
        paths: dict[str, str] = {}
        for config, files in entries:
            if len(files) != len(config.diff_ids):
                raise self._corrupt(f"it lists {len(files)} layers, and its configuration {len(config.diff_ids)}")
            paths.update(zip(config.diff_ids, files, strict=True))
        missing = [diff_id for diff_id in paths if diff_id not in self._skip]
        if not isinstance(self._archive.fileobj, io.BufferedReader):
            # Read the layers in archive order, because each backward seek in a compressed archive restarts
            # decompression.
            positions = {name: member.offset for name, member in self._members.items()}
            missing.sort(key=lambda diff_id: positions.get(paths[diff_id], 0))
        layers = {}
        for diff_id in missing:
            layer = layers[diff_id] = pack_layer(
                self._open(paths[diff_id]), directory, packing, diff_id if is_fresh else ""
            )
            if layer.blob.diff_id != diff_id:
                raise self._corrupt(f"layer {paths[diff_id]} does not match its digest")
            if packing.on_packed is not None and len(entries) == 1:
                packing.on_packed(layer, entries[0][0].diff_ids)
        return layers

    def _walk(self, row: Descriptor, depth: int = 0) -> Iterator[_Entry]:
        is_attestation = row.is_referrer or (row.platform is not None and row.platform.as_platform() is None)
        if is_attestation or _blob_path(row) not in self._members or depth > _MAX_INDEX_DEPTH:
            return
        document = decode(self._read(_blob_path(row)), row.media_type, self._where)
        if isinstance(document, Index):
            for child in {manifest.digest: manifest for manifest in document.manifests}.values():
                yield from self._walk(child, depth + 1)
        elif _blob_path(document.config) in self._members:
            config = parse_config(self._read(_blob_path(document.config)))
            paths = [_blob_path(layer) for layer in document.layers]
            # `pack` reports it if the numbers of layers differ.
            needed = (path for diff_id, path in zip(config.diff_ids, paths, strict=False) if diff_id not in self._skip)
            if all(path in self._members for path in needed):
                yield config, paths

    def _read(self, name: str) -> bytes:
        data = self._open(name).read(MAX_MANIFEST_BYTES + 1)
        if len(data) > MAX_MANIFEST_BYTES:
            raise self._corrupt(f"{name} has more than {MAX_MANIFEST_BYTES} bytes")
        return data

    def _open(self, name: str) -> IO[bytes]:
        try:
            file = self._archive.extractfile(self._members[posixpath.normpath(name)])
        except (KeyError, RecursionError):  # also for a link without a target, or a loop of links
            file = None
        if file is None:
            raise self._corrupt(f"it has no file {name}")
        return file

    def _corrupt(self, reason: str) -> SwarmError:
        return SwarmError(Code.CORRUPT, f"{self._where} is corrupt: {reason}; save the image again")


def _blob_path(row: Descriptor) -> str:
    return f"blobs/{row.digest.replace(':', '/')}"
