"""A concurrency limit for CPU-bound work that does not count operations that block for long."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager


class ExpiringSemaphore:
    """A semaphore with `most` slots, each released automatically after `brief_s` seconds.

    A slow operation keeps running but lets the next one start. One that hangs, on an unreachable file server or an
    unkillable process, therefore does not block the others.
    """

    def __init__(self, most: int, brief_s: float) -> None:
        self._places = asyncio.Semaphore(most)
        self._brief_s = brief_s

    @asynccontextmanager
    async def take(self) -> AsyncIterator[ExitStack]:
        """Acquire a slot. It is released when the context exits or the yielded stack is closed."""
        await self._places.acquire()
        with ExitStack() as turn:
            turn.callback(self._places.release)
            timer = asyncio.get_running_loop().call_later(self._brief_s, turn.close)
            turn.callback(timer.cancel)
            yield turn
