"""The small and the large directory that the groups for images and data work on, and their shared helpers."""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import AsyncIterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from scripts.bench.feature_timing.containers import expect
from scripts.bench.feature_timing.harness import Action, Trial, run

LARGE_FILE: Final = "large.bin"
SMALL_FILES: Final = "small"
_FILES_PER_DIRECTORY: Final = 25
_MEAN_FILE_BYTES: Final = 1500


@dataclass(frozen=True)
class Tree:
    """A directory with one file that does not compress, and with small text files whose names end with `.txt`."""

    megabytes: int
    files: int

    def __str__(self) -> str:
        return f"{self.megabytes} MB and {self.files:,} files"

    def write(self, directory: Path) -> Path:
        rng = random.Random(self.files)
        for number in range(self.files):
            parent = directory / SMALL_FILES / str(number // _FILES_PER_DIRECTORY)
            parent.mkdir(parents=True, exist_ok=True)
            (parent / f"{number}.txt").write_text(rng.randbytes(int(rng.expovariate(2 / _MEAN_FILE_BYTES))).hex())
        (directory / LARGE_FILE).write_bytes(os.urandom(self.megabytes * 10**6))
        return directory

    async def check_listing(self, *command: str | Path) -> None:
        """Raise unless a command lists all the files."""
        listing = await run(*command)
        expect((listing.count(".txt\n"), listing.count(f"{LARGE_FILE}\n")), (self.files, 1))

    async def check_archive(self, archive: Path) -> None:
        await self.check_listing("tar", "--list", "--file", archive)
        await asyncio.to_thread(archive.unlink)


TREES: Final = (Tree(1, 20), Tree(100, 20_000))


def program(
    *command: str | Path, stdout: Path | None = None, before: Action | None = None, after: Action | None = None
) -> Trial:
    return Trial(partial(run, *command, stdout=stdout), before, after)


async def write_chunks(chunks: AsyncIterator[bytes], path: Path) -> None:
    with await asyncio.to_thread(path.open, "wb") as file:
        async for chunk in chunks:
            file.write(chunk)


async def read_chunks(path: Path) -> AsyncIterator[bytes]:
    with await asyncio.to_thread(path.open, "rb") as file:
        while chunk := file.read(1 << 20):
            yield chunk
