"""A build's context: extraction of its archive, digests of its files, and `.dockerignore` patterns."""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import os
import posixpath
import tempfile
from collections.abc import AsyncIterator, Sequence
from pathlib import Path
from typing import IO, Final

from swarmpy.errors import invalid
from swarmpy.util.archive import tar
from swarmpy.util.archive.compression import decompress_stream
from swarmpy.util.encodings import decode_text

DOCKERIGNORE: Final = ".dockerignore"
_NEGATION: Final = "!"


async def receive_context(chunks: AsyncIterator[bytes], context: Path) -> None:
    """Extract a streamed tar archive, compressed or not, into the new directory `context`."""
    with tempfile.TemporaryFile(dir=context.parent) as archive_file:
        async for chunk in decompress_stream(chunks):
            await asyncio.to_thread(archive_file.write, chunk)
        await asyncio.to_thread(_extract_context, archive_file, context)


def _extract_context(archive_file: IO[bytes], context: Path) -> None:
    """Extract the tar archive in the file `archive_file` into the new directory `context`."""
    context.mkdir()
    archive_file.seek(0)
    tar.unpack(archive_file, context, owners=can_keep_owners())


def can_keep_owners() -> bool:
    """Return whether a context's files get the owners that the client reports. Only root can chown."""
    return os.geteuid() == 0


def change_digest(path: Path) -> str:
    """Return a digest that changes with a file's content or mode, or with the metadata of anything in a directory.

    The files of a directory are not read, since it may be large and mostly ignored.
    """
    hasher = hashlib.sha256()
    with contextlib.suppress(FileNotFoundError, PermissionError):  # the builder reports these if they matter
        if path.is_file():
            with path.open("rb") as file:
                hasher.update(b"%o " % path.stat().st_mode + hashlib.file_digest(file, "sha256").digest())
    for parent, directories, files in os.walk(path):
        directories.sort()
        for name in (*directories, *sorted(files)):
            with contextlib.suppress(FileNotFoundError, PermissionError):
                found = os.lstat(entry := Path(parent, name))
                hasher.update(ascii((str(entry), found.st_mode, found.st_size, found.st_ctime_ns)).encode())
    return hasher.hexdigest()


def read_build_file(path: Path) -> str:
    """Return the text of a Dockerfile or an ignore file. Bytes that are not UTF-8 are kept, since Docker allows them.

    Raises:
        SwarmError: INVALID_ARGUMENT if it is damaged UTF-16.
    """
    try:
        return decode_text(path.read_bytes(), "surrogateescape")
    except UnicodeError as error:
        raise invalid(f"cannot read {path.name}: {error}") from error


def parse_patterns(text: str) -> tuple[str, ...]:
    """Return the normalized patterns of an ignore file; negations keep their leading `!`."""
    found = []
    for line in text.split("\n"):
        word = line.strip()
        if not word or line.startswith("#"):
            continue
        path = word.removeprefix(_NEGATION).strip()
        if path:
            clean = posixpath.normpath(path)
            found.append((_NEGATION if word.startswith(_NEGATION) else "") + (clean.lstrip("/") or "/"))
    return tuple(found)


def sendable_patterns(all_patterns: Sequence[str]) -> tuple[str, ...]:
    """Return the patterns that can be sent to the client, since gRPC metadata must be ASCII.

    Without some ignore patterns, the client may send too many files, but it must never send too few. So if a negated
    pattern cannot be sent, the result is empty.
    """
    sendable = tuple(pattern for pattern in all_patterns if pattern.isascii() and pattern.isprintable())
    return () if any(pattern.startswith(_NEGATION) for pattern in set(all_patterns) - set(sendable)) else sendable
