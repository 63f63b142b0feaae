"""Reading single files of a backup."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import cast

from swarmpy.backup.restic.files import BackupReader
from swarmpy.backup.restic.process import CHUNK_BYTES, ResticCommand
from swarmpy.model.storage.backup import BackupPoint

PIECES = [bytes([number % 256]) * 1000 for number in range(1200)]


class TricklingRestic:
    """Writes `PIECES`, and lets the reader run after each."""

    @contextlib.asynccontextmanager
    async def start(self, *_arguments: str, max_retries: float) -> AsyncIterator[asyncio.StreamReader]:
        output = asyncio.StreamReader()

        async def feed() -> None:
            for piece in PIECES:
                output.feed_data(piece)
                await asyncio.sleep(0)
            output.feed_eof()

        async with asyncio.TaskGroup() as group:
            group.create_task(feed())
            yield output


async def test_download_merges_small_writes_into_full_chunks() -> None:
    chunks: list[bytes] = []

    async def write(chunk: bytes) -> None:
        chunks.append(chunk)

    await BackupReader(cast(ResticCommand, TricklingRestic()), BackupPoint(id="1")).download("", write)
    assert b"".join(chunks) == b"".join(PIECES)
    assert {len(chunk) for chunk in chunks[:-1]} == {CHUNK_BYTES}
