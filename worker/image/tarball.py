"""Reader for image archives, in OCI layout or legacy `docker save` format. Nothing is extracted to disk."""

from __future__ import annotations

import hashlib
import lzma
import os
import tarfile
import zlib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import IO, Final

import msgspec

from swarmpy.errors import Code, SwarmError, invalid
from swarmpy.registry.manifests import (
    MAX_MANIFEST_BYTES,
    OCI_CONFIG,
    OCI_LAYER,
    OCI_MANIFEST,
    Descriptor,
    Index,
    Manifest,
    decode,
    digest_of,
)
from swarmpy.util import lenient_json
from swarmpy.util.archive.compression import GZIP_MAGIC, ZSTD_MAGIC
from swarmpy.util.archive.tar import UntrustedTar

MAX_HEADERS_BYTES: Final = 32 << 20
"""Limit on the total size of tar headers, which are kept in memory. Allows about 60,000 members."""
MAX_LINKS: Final = 8
CHUNK_BYTES: Final = 1 << 20
NAME_ANNOTATIONS: Final = ("io.containerd.image.name", "org.opencontainers.image.ref.name")
COMPRESSION_MAGIC: Final = ((GZIP_MAGIC, "+gzip"), (ZSTD_MAGIC, "+zstd"))


@dataclass(frozen=True, slots=True)
class ArchivedImage:
    """An image in an archive: its root descriptor and the names that the archive gives it."""

    target: Descriptor
    names: tuple[str, ...]


class _DockerManifestEntry(msgspec.Struct, rename="pascal"):
    config: str
    layers: tuple[str, ...] = ()
    repo_tags: tuple[str, ...] = ()


class Tarball:
    """An open image archive, whose blobs are read by digest. Blocking: use it in a thread.

    Raises:
        SwarmError: from any method; INVALID_ARGUMENT if it holds no image, CORRUPT if it is damaged.
    """

    def __init__(self, file: IO[bytes], name: str) -> None:
        self._name = name
        self._generated: dict[str, bytes] = {}
        self._members_by_digest: dict[str, tarfile.TarInfo] = {}
        try:
            self._archive = UntrustedTar.open(fileobj=file, mode="r:*")
            self._members = self._index_members()
        except (tarfile.TarError, OSError, EOFError, zlib.error, lzma.LZMAError) as error:
            raise self._corrupt_error(error) from error

    def close(self) -> None:
        self._archive.close()

    def images(self) -> tuple[ArchivedImage, ...]:
        if "oci-layout" in self._members and "index.json" in self._members:
            return self._read_oci_layout()
        if "manifest.json" in self._members:
            return self._read_docker_archive()
        raise invalid(f"{self._name} contains no image: it is neither an OCI layout nor a `docker save` archive")

    def has(self, digest: str) -> bool:
        return digest in self._generated or self._find_member(digest) is not None

    def size_bytes(self, digest: str) -> int:
        info = self._find_member(digest)
        return info.size if info is not None else len(self._generated[digest])

    def read(self, digest: str) -> bytes:
        """Read a small blob and verify its digest."""
        if self.size_bytes(digest) > MAX_MANIFEST_BYTES:
            raise invalid(f"{digest} in {self._name} is too large for a manifest or a configuration")
        data = b"".join(self.iter_chunks(digest))
        if digest_of(data, digest.partition(":")[0]) != digest:
            raise SwarmError(
                Code.CORRUPT, f"{digest} in {self._name} does not match its digest: the archive is damaged"
            )
        return data

    def iter_chunks(self, digest: str, offset: int = 0) -> Iterator[bytes]:
        """Yield a blob from `offset` on."""
        info = self._find_member(digest)
        if info is None:
            if digest not in self._generated:
                raise SwarmError(Code.CORRUPT, f"{self._name} lacks {digest}: the archive is incomplete")
            yield self._generated[digest][offset:]
            return
        yield from self._read_member(info, offset)

    def _read_oci_layout(self) -> tuple[ArchivedImage, ...]:
        index = decode(
            self._read_small_file("index.json"),
            "application/vnd.oci.image.index.v1+json",
            f"index.json of {self._name}",
        )
        if not isinstance(index, Index):
            raise SwarmError(Code.CORRUPT, f"index.json of {self._name} is not an image index")
        found: dict[str, tuple[Descriptor, list[str]]] = {}
        for row in (manifest for manifest in index.manifests if not manifest.is_referrer):
            name = next((row.annotations[key] for key in NAME_ANNOTATIONS if row.annotations.get(key)), "")
            target = Descriptor(row.media_type, row.digest, row.size)
            found.setdefault(row.digest, (target, []))[1].extend([name] if name else [])
        return tuple(ArchivedImage(target, tuple(names)) for target, names in found.values())

    def _read_docker_archive(self) -> tuple[ArchivedImage, ...]:
        """Read a legacy `docker save` archive, generating an OCI manifest for each image since the format has none."""
        try:
            rows = lenient_json.decode(self._read_small_file("manifest.json"), tuple[_DockerManifestEntry, ...])
        except msgspec.MsgspecError as error:
            raise SwarmError(Code.CORRUPT, f"manifest.json of {self._name} cannot be read: {error}") from error
        return tuple(ArchivedImage(self._generate_manifest(row), row.repo_tags) for row in rows)

    def _generate_manifest(self, row: _DockerManifestEntry) -> Descriptor:
        config = self._describe_member(row.config, OCI_CONFIG)
        layers = tuple(self._describe_member(path, OCI_LAYER) for path in row.layers)
        manifest = Manifest(config, layers, media_type=OCI_MANIFEST)
        raw = msgspec.json.encode(manifest)
        digest = digest_of(raw)
        self._generated[digest] = raw
        return Descriptor(OCI_MANIFEST, digest, len(raw))

    def _describe_member(self, path: str, kind: str) -> Descriptor:
        """Hash an archive member and return its descriptor. A layer's compression is detected from its magic bytes."""
        info = self._resolve_member(path)
        hasher, first = hashlib.sha256(), b""
        for chunk in self._read_member(info, 0):
            first = first or chunk[:4]
            hasher.update(chunk)
        digest = f"sha256:{hasher.hexdigest()}"
        self._members_by_digest[digest] = info
        suffix = (
            next((suffix for magic, suffix in COMPRESSION_MAGIC if first.startswith(magic)), "")
            if kind == OCI_LAYER
            else ""
        )
        return Descriptor(kind + suffix, digest, info.size)

    def _find_member(self, digest: str) -> tarfile.TarInfo | None:
        return self._members_by_digest.get(digest) or self._members.get(f"blobs/{digest.replace(':', '/')}")

    def _read_small_file(self, path: str) -> bytes:
        info = self._resolve_member(path)
        if info.size > MAX_MANIFEST_BYTES:
            raise invalid(f"{path} of {self._name} has {info.size} bytes, more than {MAX_MANIFEST_BYTES}")
        return b"".join(self._read_member(info, 0))

    def _read_member(self, info: tarfile.TarInfo, offset: int) -> Iterator[bytes]:
        try:
            file = self._archive.extractfile(info)
            if file is None:
                raise SwarmError(Code.CORRUPT, f"{info.name} in {self._name} is not a regular file")
            with file:
                file.seek(offset)
                remaining = info.size - offset
                while remaining > 0 and (chunk := file.read(min(CHUNK_BYTES, remaining))):
                    remaining -= len(chunk)
                    yield chunk
        except (tarfile.TarError, OSError, EOFError, zlib.error, lzma.LZMAError) as error:
            raise self._corrupt_error(error) from error
        if remaining > 0:
            raise SwarmError(Code.CORRUPT, f"{self._name} ends in the middle of {info.name}: it is incomplete")

    def _index_members(self) -> dict[str, tarfile.TarInfo]:
        found: dict[str, tarfile.TarInfo] = {}
        for member in self._archive:
            if self._archive.header_bytes > MAX_HEADERS_BYTES:
                raise invalid(f"{self._name} has too many entries to be an image archive")
            if member.issparse():
                raise invalid(f"{member.name} of {self._name} is a sparse file: pack the archive without --sparse")
            if member.isfile() or member.issym() or member.islnk():
                found[str(PurePosixPath(member.name))] = member
        return found

    def _resolve_member(self, path: str) -> tarfile.TarInfo:
        """Return a member, following the links that old archives use for duplicate layers."""
        name = str(PurePosixPath(path))
        for _ in range(MAX_LINKS):
            member = self._members.get(name)
            if member is None:
                break
            if member.isfile():
                return member
            parent = PurePosixPath(name).parent if member.issym() else PurePosixPath()
            parts: list[str] = []
            for part in (parent / member.linkname).parts:
                if part == "..":
                    parts = parts[:-1]
                else:
                    parts.append(part)
            name = "/".join(parts)
        raise SwarmError(Code.CORRUPT, f"{self._name} lacks {path}: the archive is incomplete")

    def _corrupt_error(self, error: Exception) -> SwarmError:
        return SwarmError(
            Code.CORRUPT,
            f"{self._name} cannot be read as a tar file: {str(error).partition(os.linesep)[0].rstrip(':')}",
        )


def open_tarball(path: Path, display_name: str = "") -> Tarball:
    """Open an image archive, which may be compressed. Errors refer to it by `display_name`, or else by its path.

    Raises:
        SwarmError: NOT_FOUND or FAILED_PRECONDITION if the file cannot be read; CORRUPT if it is not an archive.
    """
    try:
        file = path.open("rb")
    except FileNotFoundError as error:
        raise SwarmError(Code.NOT_FOUND, f"there is no file {path}") from error
    except OSError as error:
        raise SwarmError(Code.FAILED_PRECONDITION, f"cannot read {path}: {error.strerror}") from error
    try:
        return FileOwningTarball(file, display_name or str(path))
    except SwarmError:
        file.close()
        raise


class FileOwningTarball(Tarball):
    """A Tarball that closes its file."""

    def __init__(self, file: IO[bytes], name: str) -> None:
        super().__init__(file, name)
        self._file = file

    def close(self) -> None:
        super().close()
        self._file.close()
