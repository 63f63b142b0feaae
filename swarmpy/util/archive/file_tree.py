"""The archive format in which a project's files reach the nodes. Pure.

An archive is a list of parts, each small enough to be a secret. Entries are spread over buckets by a hash of their
paths. A bucket is a MessagePack array, compressed with zlib and cut into parts:

    bucket 0: app.py, static/, static/logo.png    parts "1" and "1-2"
    bucket 1: (the root), views.py                part "2"

An edit of `views.py` thus changes only part "2", and only that part is sent and stored again. There are no owners or
timestamps, so that every checkout of a commit gives the same parts.
"""

from __future__ import annotations

import re
import stat
import zlib
from collections.abc import Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Annotated, Final

import msgspec

from swarmpy.errors import SwarmError, invalid
from swarmpy.util.units import human_bytes

MAX_ENTRIES: Final = 10_000
MAX_BYTES: Final = 50 * 1024 * 1024
"""The total size limit for all archives of one task. It is small because nodes keep the files in memory."""

_BUCKET_BYTES: Final = 1024 * 1024
_MAX_OVERHEAD_BYTES: Final = 4 * 1024 * 1024  # for paths and modes
# In MessagePack: the header of a bucket, and the start of an entry with an empty path and a 16-bit mode.
_ROOT_ENTRY: Final = re.compile(rb"(?:[\x91-\x9f]|\xdc..)\x93\xc4\x00\xcd(..)", re.DOTALL)
_MAX_ROOT_BYTES: Final = 9


class TreeEntry(msgspec.Struct, frozen=True, array_like=True):
    """A file, directory or symbolic link.

    Attributes:
        path: relative to the root, whose own path is empty. The root is a file or a directory.
        mode: the type and permissions, as in `st_mode`.
        data: a file's content, or a link's target.
    """

    path: bytes
    mode: int
    data: bytes = b""


_DECODER: Final = msgspec.msgpack.Decoder(Annotated[list[TreeEntry], msgspec.Meta(max_length=MAX_ENTRIES)])


def content_bytes(entries: Iterable[TreeEntry]) -> int:
    return sum(len(entry.data) for entry in entries)


def pack_tree(entries: Sequence[TreeEntry], max_part_bytes: int) -> dict[str, bytes]:
    """Pack entries into an archive, and return its parts in order. Part names stay the same when files are edited."""
    count = 1 << (content_bytes(entries) // _BUCKET_BYTES).bit_length()
    buckets: list[list[TreeEntry]] = [[] for _ in range(count)]
    for entry in sorted(entries, key=lambda entry: entry.path):
        buckets[zlib.crc32(entry.path) % count].append(entry)
    with ThreadPoolExecutor() as threads:  # compression takes most of the time, and releases the GIL
        compressed = threads.map(
            lambda bucket: zlib.compress(msgspec.msgpack.encode(bucket)) if bucket else b"", buckets
        )
    parts = {}
    for number, packed in enumerate(compressed, 1):
        for piece, start in enumerate(range(0, len(packed), max_part_bytes), 1):
            parts[f"{number}-{piece}" if piece > 1 else str(number)] = packed[start : start + max_part_bytes]
    return parts


def unpack_tree(parts: Iterable[bytes], max_bytes: int = MAX_BYTES, max_entries: int = MAX_ENTRIES) -> list[TreeEntry]:
    """Return the entries of an untrusted archive, parents first. Writing them in that order never follows a symlink.

    Raises:
        SwarmError: INVALID_ARGUMENT if the archive is malformed or exceeds a limit.
    """
    entries: list[TreeEntry] = []
    try:
        for bucket in _decompress(parts, max_bytes + _MAX_OVERHEAD_BYTES):
            entries += _DECODER.decode(bucket)
            if len(entries) > max_entries:
                raise _too_large_error()
    except (zlib.error, msgspec.DecodeError) as error:
        raise _malformed_error(str(error)) from error
    if content_bytes(entries) > max_bytes:
        raise _too_large_error()
    entries.sort(key=lambda entry: entry.path)
    _check_structure(entries)
    return entries


def is_directory_archive(first_part: bytes) -> bool:
    """Return whether an archive holds a directory. This reads only the root's entry, which comes first."""
    try:
        root = _ROOT_ENTRY.match(zlib.decompressobj().decompress(first_part, _MAX_ROOT_BYTES))
    except zlib.error:
        return False  # the node rejects it, with the reason
    return root is not None and stat.S_ISDIR(int.from_bytes(root[1]))


def _decompress(parts: Iterable[bytes], max_bytes: int) -> Iterator[bytes]:
    stream, pieces = zlib.decompressobj(), []
    for part in parts:
        pieces.append(stream.decompress(part, max_bytes + 1))
        max_bytes -= len(pieces[-1])
        if max_bytes < 0:
            raise _too_large_error()
        if stream.eof:
            yield b"".join(pieces)
            stream, pieces = zlib.decompressobj(), []
    if pieces:
        raise _malformed_error("a part is missing")


def _check_structure(entries: Sequence[TreeEntry]) -> None:
    """Check that the sorted entries form a tree: paths are unique, and each parent is a directory in the archive."""
    if not entries or entries[0].path or stat.S_ISLNK(entries[0].mode & 0xFFFF):
        raise _malformed_error("its root is neither a file nor a directory")
    kinds: dict[bytes, int] = {}
    for entry in entries:
        parent, _, name = entry.path.rpartition(b"/")
        kind = stat.S_IFMT(entry.mode & 0xFFFF)
        is_named = name not in (b"", b".", b"..") and b"\0" not in name and not entry.path.startswith(b"/")
        is_placed = not entry.path or (is_named and kinds.get(parent) == stat.S_IFDIR)
        is_link = kind == stat.S_IFLNK and b"\0" not in entry.data
        is_supported = (kind in (stat.S_IFREG, stat.S_IFDIR) or is_link) and entry.mode == kind | entry.mode & 0o777
        if entry.path in kinds or not is_placed or not is_supported:
            raise _malformed_error("an entry has an invalid path or type")
        kinds[entry.path] = kind


def _malformed_error(cause: str) -> SwarmError:
    return invalid(f"the archive is malformed ({cause}): deploy the stack again")


def _too_large_error() -> SwarmError:
    return invalid(
        f"a task can have at most {MAX_ENTRIES} uploaded files and {human_bytes(MAX_BYTES)} in total: "
        "mount fewer or smaller files"
    )
