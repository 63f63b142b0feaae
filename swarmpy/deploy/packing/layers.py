"""Packing of a layer for an upload: compression, and its three digests.

A layer's digest covers the compressed file, and its diff ID the archive inside. Both change with the timestamps of its
files, which differ after every checkout or uncached build. Its content digest leaves the timestamps out.
"""

from __future__ import annotations

import contextlib
import gzip
import hashlib
import lzma
import os
import re
import shutil
import tarfile
import tempfile
import zlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import IO, Final, cast

from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.swarm_image import ImageBlob
from swarmpy.registry.manifests import OCI_LAYER_ZSTD
from swarmpy.util.archive.compression import GZIP_MAGIC, ZSTD_MAGIC
from swarmpy.util.archive.tar import clear_member_cache
from swarmpy.util.archive.zstandard import zstd

DAMAGED_ARCHIVE_ERRORS: Final = (
    tarfile.TarError,
    gzip.BadGzipFile,
    zlib.error,
    lzma.LZMAError,
    zstd.ZstdError,
    EOFError,
)
_CHUNK_BYTES: Final = 1 << 20
_TIME_HEADERS: Final = ("mtime", "atime", "ctime", "LIBARCHIVE.creationtime")
_ZSTD_METADATA_MAGIC: Final = re.compile(rb"[\x50-\x5f]\x2a\x4d\x18")
"""The start of a skippable frame, with which a zstd file may begin."""
_MAX_ZSTD_WINDOW_LOG: Final = 29
"""Docker reads files with a window of up to 512 MiB, but the library's default limit is 128 MiB."""
_MAX_ZSTD_THREADS: Final = 4
"""The limit on compression threads, of about 20 MB each. More would only wait for the thread that reads the layer."""


@dataclass(frozen=True)
class PackedLayer:
    """A compressed layer in a temporary file."""

    blob: ImageBlob
    path: Path


@dataclass(frozen=True)
class Packing:
    """How an image's layers are packed.

    Attributes:
        on_packed: called from any thread with a layer that is ready, and the diff IDs of all the image's layers. It
            may be called twice for a layer.
        needs_content_digests: whether to compute digests that ignore timestamps, so that a later build can be compared
            with these layers. If false, a layer's diff ID may be used as its content digest.
    """

    on_packed: Callable[[PackedLayer, Sequence[str]], None] | None = None
    needs_content_digests: bool = True


DEFAULT_PACKING: Final = Packing()


def pack_layer(
    source: IO[bytes], directory: Path, packing: Packing = DEFAULT_PACKING, diff_id: str = ""
) -> PackedLayer:
    """Store a layer in `directory`, compressed with zstd. The same input gives the same file, so an upload can resume.

    Args:
        source: seekable; a tar archive that is plain, or compressed with gzip or zstd.
        diff_id: the layer's diff ID, if a program on this machine has just computed it.

    Raises:
        SwarmError: CORRUPT.
    """
    with decompressed(source) as archive:
        return _compress(archive, directory, packing, diff_id)


def pack_layer_file(path: Path, packing: Packing = DEFAULT_PACKING) -> PackedLayer:
    """Like `pack_layer`, but read the layer from a file, and store the result beside it."""
    with path.open("rb") as file:
        return pack_layer(file, path.parent, packing)


def receive_layer(source: IO[bytes], path: Path, packing: Packing = DEFAULT_PACKING) -> PackedLayer | None:
    """Append a stream to the file at `path`, and pack the stream as a layer while it arrives.

    Return None if the file was not empty before, or if the stream is not a complete gzipped layer.
    """
    packed = None
    with path.open("ab") as file:
        if file.tell() == 0:
            stream = cast(IO[bytes], _TeeReader(source, (file.write,)))
            # Ignore errors: the stream may be an image config or only a part of a layer. `pack_layer_file` later
            # reports a layer that is really corrupt.
            with contextlib.suppress(SwarmError), gzip.GzipFile(fileobj=stream, mode="rb") as archive:
                packed = _compress(cast(IO[bytes], archive), path.parent, packing)
        shutil.copyfileobj(source, file, _CHUNK_BYTES)
    return packed


def decompressed(source: IO[bytes]) -> contextlib.AbstractContextManager[IO[bytes]]:
    """Open the tar archive in a seekable file, which is plain, or compressed with gzip or zstd."""
    magic = _magic(source)
    if magic == ZSTD_MAGIC or _ZSTD_METADATA_MAGIC.fullmatch(magic):
        options: dict[int, int] = {zstd.DecompressionParameter.window_log_max: _MAX_ZSTD_WINDOW_LOG}
        return cast(IO[bytes], zstd.ZstdFile(source, options=options))
    if magic.startswith(GZIP_MAGIC):
        return cast(IO[bytes], gzip.GzipFile(fileobj=source, mode="rb"))
    return contextlib.nullcontext(source)


def read_members(source: IO[bytes]) -> Iterator[tuple[tarfile.TarInfo, IO[bytes] | None]]:
    """Yield each member of an uncompressed tar stream, with its content if it is a regular file."""
    with tarfile.open(fileobj=source, mode="r|", bufsize=64 * 1024) as archive:
        while (member := archive.next()) is not None:
            yield member, archive.extractfile(member) if member.isreg() else None
            clear_member_cache(archive)


def _magic(source: IO[bytes]) -> bytes:
    magic = source.read(len(ZSTD_MAGIC))
    source.seek(0)
    return magic


def _compress(archive: IO[bytes], directory: Path, packing: Packing, diff_id: str = "") -> PackedLayer:
    """Compress an archive in other threads, while this thread hashes it."""
    parameter = zstd.CompressionParameter.nb_workers  # the output is the same for any number above 0
    threads = min(os.cpu_count() or 1, _MAX_ZSTD_THREADS, parameter.bounds()[1])
    with (
        tempfile.NamedTemporaryFile(dir=directory, delete=False) as file,
        zstd.ZstdFile(file, "wb", options={parameter: threads}) as compressed,
    ):
        digests = _archive_digests(archive, packing, compressed.write, diff_id=diff_id)
    return _packed(Path(file.name), *digests)


def _packed(path: Path, diff_id: str, content_digest: str) -> PackedLayer:
    with path.open("rb") as file:
        digest = hashlib.file_digest(file, "sha256").hexdigest()
    blob = ImageBlob(
        digest=f"sha256:{digest}",
        size_bytes=path.stat().st_size,
        media_type=OCI_LAYER_ZSTD,
        diff_id=diff_id,
        content_digest=content_digest,
    )
    return PackedLayer(blob, path)


def _archive_digests(
    source: IO[bytes], packing: Packing, *copies: Callable[[bytes], object], diff_id: str
) -> tuple[str, str]:
    """Return the diff ID and the content digest of an uncompressed archive.

    The diff ID is computed only if it is not given. Each function in `copies` receives all bytes of the archive.
    """
    hasher = hashlib.sha256()
    archive = _TeeReader(source, copies if diff_id else (hasher.update, *copies))
    content_digest = ""
    try:
        # Docker accepts some layers that tarfile does not, such as a layer of zero bytes.
        with contextlib.suppress(tarfile.TarError):
            content_digest = _content_digest(cast(IO[bytes], archive)) if packing.needs_content_digests else ""
        while archive.read(_CHUNK_BYTES):  # the diff ID covers all bytes, including the padding after the last file
            pass
        if archive.first_block.strip(b"\0"):
            tarfile.TarInfo.frombuf(archive.first_block, "utf-8", "surrogateescape")  # raises unless it is a tar header
    except DAMAGED_ARCHIVE_ERRORS as error:
        raise _corrupt(error) from error
    diff_id = diff_id or f"sha256:{hasher.hexdigest()}"
    return diff_id, content_digest or diff_id


def _corrupt(error: Exception) -> SwarmError:
    return SwarmError(Code.CORRUPT, f"a layer of the image is corrupt ({error}): build or save it again")


def _content_digest(stream: IO[bytes]) -> str:
    hasher = hashlib.sha256()
    for member, content in read_members(stream):
        headers = sorted(item for item in member.pax_headers.items() if item[0] not in _TIME_HEADERS)
        identity = (member.name, member.type, member.linkname, member.size, member.devmajor, member.devminor)
        hasher.update(ascii((*identity, member.mode, member.uid, member.gid, headers)).encode())
        while content is not None and (chunk := content.read(_CHUNK_BYTES)):
            hasher.update(chunk)
    return f"sha256:{hasher.hexdigest()}"


class _TeeReader:
    def __init__(self, source: IO[bytes], copies: Sequence[Callable[[bytes], object]]) -> None:
        self._source, self._copies = source, copies
        self.first_block = b""

    def read(self, size: int) -> bytes:
        data = self._source.read(size)
        self.first_block += data[: tarfile.BLOCKSIZE - len(self.first_block)]
        for copy in self._copies:
            copy(data)
        return data
