"""Extraction of a build context archive into a new directory."""

from __future__ import annotations

import asyncio
import os
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path
from typing import IO

from swarmpy import archive
from swarmpy.compression import unpacked


async def receive(pieces: AsyncIterator[bytes], context: Path) -> None:
    """Extract a streamed tar archive, compressed or not, into the new directory `context`."""
    with tempfile.TemporaryFile(dir=context.parent) as draft:
        async for piece in unpacked(pieces):
            await asyncio.to_thread(draft.write, piece)
        await asyncio.to_thread(unpack, draft, context)


def unpack(draft: IO[bytes], context: Path) -> None:
    """Extract the tar archive in the file `draft` into the new directory `context`."""
    context.mkdir()
    draft.seek(0)
    archive.unpack(draft, context, owners=os.geteuid() == 0)  # only root can chown
