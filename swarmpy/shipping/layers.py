"""Packing of a layer for an upload: compression, and its three digests.

A layer's digest covers the compressed file, and its diff ID the archive inside. Both change with the timestamps of its
files, which differ after every checkout or uncached build. Its content digest leaves the timestamps out.
"""

from __future__ import annotations

import contextlib
import gzip
import hashlib
import shutil
import sys
import tarfile
import tempfile
import zlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Final, cast

from isal import igzip_threaded

from swarmpy.archive.compression import GZIP_MAGIC, ZSTD_MAGIC
from swarmpy.errors import Code, SwarmError
from swarmpy.model.swarm_image import ImageBlob
from swarmpy.registry.manifests import OCI_LAYER_GZIP

if sys.version_info >= (3, 14):
    from compression import zstd
else:
    from backports import zstd

_CHUNK_BYTES: Final = 1 << 20
_TIME_HEADERS: Final = ("mtime", "atime", "ctime", "LIBARCHIVE.creationtime")


@dataclass(frozen=True)
class PackedLayer:
    """A gzipped layer in a temporary file."""

    blob: ImageBlob
    path: Path


def pack_layer(source: IO[bytes], directory: Path) -> PackedLayer:
    """Store a layer in `directory`, gzipped. The same input gives the same file, so that an upload can resume.

    Args:
        source: seekable; a tar archive that is plain, or compressed with gzip or zstd.

    Raises:
        SwarmError: CORRUPT.
    """
    head = source.read(len(ZSTD_MAGIC))
    source.seek(0)
    if head == ZSTD_MAGIC:  # the swarm stores only gzip; the diff ID stays the same
        try:
            with zstd.ZstdFile(source) as unpacked:
                return pack_layer(cast(IO[bytes], unpacked), directory)
        except (zstd.ZstdError, EOFError) as error:
            raise _corrupt(error) from error
    with tempfile.NamedTemporaryFile(dir=directory, delete=False) as file:
        if head.startswith(GZIP_MAGIC):
            shutil.copyfileobj(source, file, _CHUNK_BYTES)
            file.flush()
            return describe_layer(Path(file.name))
        with igzip_threaded.open(file, "wb") as compressor:  # type: ignore[no-untyped-call]  # it has no annotations
            digests = _archive_digests(source, compressor.write)
    return _packed(Path(file.name), *digests)


def describe_layer(path: Path) -> PackedLayer:
    """Compute the digests of a gzipped layer, or gzip it first if it is not. Raises as `pack_layer` does."""
    with path.open("rb") as file:
        if file.read(len(GZIP_MAGIC)) != GZIP_MAGIC:
            file.seek(0)
            return pack_layer(file, path.parent)
    with gzip.open(path) as unpacked:
        return _packed(path, *_archive_digests(cast(IO[bytes], unpacked)))


def receive_layer(source: IO[bytes], path: Path) -> PackedLayer | None:
    """Append a stream to a file, and compute its digests while it arrives.

    Return None unless the file then holds just that stream, and it is a whole gzipped layer.
    """
    with path.open("ab") as file:
        is_first, stream, digests = file.tell() == 0, _TeeReader(source, (file.write,)), None
        # It may be a config or a part of a layer. `describe_layer` reports a layer that is really corrupt.
        with contextlib.suppress(SwarmError), gzip.GzipFile(fileobj=cast(IO[bytes], stream), mode="rb") as unpacked:
            digests = _archive_digests(cast(IO[bytes], unpacked)) if is_first else None
        shutil.copyfileobj(source, file, _CHUNK_BYTES)
    return digests and _packed(path, *digests)


def _packed(path: Path, diff_id: str, content_digest: str) -> PackedLayer:
    with path.open("rb") as file:
        digest = hashlib.file_digest(file, "sha256").hexdigest()
    blob = ImageBlob(
        digest=f"sha256:{digest}",
        size_bytes=path.stat().st_size,
        media_type=OCI_LAYER_GZIP,
        diff_id=diff_id,
        content_digest=content_digest,
    )
    return PackedLayer(blob, path)


def _archive_digests(source: IO[bytes], *copies: Callable[[bytes], None]) -> tuple[str, str]:
    """Return the diff ID and the content digest of a plain archive. All its bytes are also passed to `copies`."""
    hasher = hashlib.sha256()
    archive = _TeeReader(source, (hasher.update, *copies))
    try:
        content_digest = _content_digest(cast(IO[bytes], archive))
        while archive.read(_CHUNK_BYTES):  # the padding after the last file counts for the diff ID
            pass
    except (tarfile.TarError, gzip.BadGzipFile, zlib.error, EOFError) as error:
        raise _corrupt(error) from error
    return f"sha256:{hasher.hexdigest()}", content_digest


def _corrupt(error: Exception) -> SwarmError:
    return SwarmError(Code.CORRUPT, f"a layer of the image is corrupt ({error}): build or save it again")


def _content_digest(stream: IO[bytes]) -> str:
    hasher = hashlib.sha256()
    with tarfile.open(fileobj=stream, mode="r|", bufsize=64 * 1024) as archive:
        for member in archive:
            headers = sorted(item for item in member.pax_headers.items() if item[0] not in _TIME_HEADERS)
            identity = (member.name, member.type, member.linkname, member.size, member.devmajor, member.devminor)
            hasher.update(ascii((*identity, member.mode, member.uid, member.gid, headers)).encode())
            content = archive.extractfile(member) if member.isreg() else None
            while content is not None and (chunk := content.read(_CHUNK_BYTES)):
                hasher.update(chunk)
    return f"sha256:{hasher.hexdigest()}"


class _TeeReader:
    def __init__(self, source: IO[bytes], copies: Sequence[Callable[[bytes], object]]) -> None:
        self._source, self._copies = source, copies

    def read(self, size: int) -> bytes:
        data = self._source.read(size)
        for copy in self._copies:
            copy(data)
        return data
