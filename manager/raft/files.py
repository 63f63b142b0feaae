"""Snapshot file I/O on a separate thread, so that no event loop blocks on disk."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from concurrent.futures import Executor
from contextlib import asynccontextmanager, suppress
from typing import TypeVar

from swarmpy.errors import SwarmError
from swarmpy.manager.raft.log.snapshot_file import SnapshotReader, SnapshotWriter

T = TypeVar("T")


class AsyncSnapshotWriter:
    """An async writer of a snapshot file.

    Args:
        check: called before each write; raises to abort.
    """

    def __init__(self, writer: SnapshotWriter, files: Executor, check: Callable[[], None]) -> None:
        self._writer, self._files, self._check = writer, files, check

    async def write(self, chunk: bytes) -> None:
        """Append a chunk; see `SnapshotWriter.write`."""
        self._check()
        await run(self._files, lambda: self._writer.write(chunk))

    async def finish(self) -> None:
        """Make the file durable; see `SnapshotWriter.finish`."""
        await run(self._files, self._writer.finish)


@asynccontextmanager
async def open_writer(
    files: Executor, opener: Callable[[], SnapshotWriter], check: Callable[[], None]
) -> AsyncIterator[AsyncSnapshotWriter]:
    """Create a snapshot file, which is removed on exit unless it was finished."""
    opened: list[SnapshotWriter] = []  # filled on the file thread, even if the caller is cancelled

    def abort() -> None:
        for writer in opened:
            writer.abort()

    try:
        await run(files, lambda: opened.append(opener()))
        yield AsyncSnapshotWriter(opened[0], files, check)
    finally:
        await asyncio.shield(run(files, abort))


@asynccontextmanager
async def keep_open(files: Executor, opener: Callable[[], SnapshotReader | None]) -> AsyncIterator[None]:
    """Keep a snapshot file open while it is deleted, and close it on the file thread.

    The file's blocks are freed on the last close. That takes 80 ms for 150 MB, and would otherwise block the Raft
    thread.
    """
    opened: list[SnapshotReader | None] = []

    def open_reader() -> None:
        with suppress(SwarmError):  # a corrupt file is deleted all the same
            opened.append(opener())

    def close() -> None:
        for reader in opened:
            if reader is not None:
                reader.close()

    try:
        await run(files, open_reader)
        yield
    finally:
        await asyncio.shield(run(files, close))


async def read(files: Executor, reader: SnapshotReader) -> AsyncGenerator[bytes, None]:
    """Yield a snapshot's chunks."""
    chunks = reader.chunks()
    while (chunk := await run(files, lambda: next(chunks, None))) is not None:
        yield chunk


async def run(files: Executor, work: Callable[[], T]) -> T:
    """Run `work` on the file thread and return its result."""
    return await asyncio.get_running_loop().run_in_executor(files, work)
