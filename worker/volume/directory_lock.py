"""A lock on a directory that child processes inherit, so that it lasts as long as they do, even if the worker dies."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

from swarmpy.errors import Code, SwarmError, not_found
from swarmpy.util.files import try_lock

WAIT_S: Final = 5.0
_POLL_INTERVAL_S: Final = 0.05


@asynccontextmanager
async def exclusive_directory(path: Path) -> AsyncIterator[int]:
    """Lock a directory, and yield the descriptor to pass to the programs that write to it.

    Raises:
        SwarmError: NOT_FOUND; UNAVAILABLE if another holder keeps it for `WAIT_S`.
    """
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    except FileNotFoundError as error:
        raise not_found(f"{path} has been removed") from error
    try:
        for _ in range(round(WAIT_S / _POLL_INTERVAL_S)):
            if try_lock(descriptor):
                break
            await asyncio.sleep(_POLL_INTERVAL_S)
        else:
            raise SwarmError(Code.UNAVAILABLE, f"another process is still writing to {path}: try again")
        yield descriptor
    finally:
        os.close(descriptor)
