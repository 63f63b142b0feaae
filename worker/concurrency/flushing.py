"""Periodic flushes during a long write, so that the disk works while the data arrives."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Final

from swarmpy.util.aio.exception_groups import unwrap_exception_group
from swarmpy.util.clock import Clock, wait_with_timeout

FLUSH_INTERVAL_S: Final = 1.0


@asynccontextmanager
async def flushing(clock: Clock, flush: Callable[[], Awaitable[None]]) -> AsyncIterator[None]:
    """Call `flush` periodically during the block, and end the block if it fails.

    Without this, the kernel would keep gigabytes in memory, and the caller would wait for them in its final flush.
    """
    is_done = asyncio.Event()

    async def flush_until_done() -> None:
        await wait_with_timeout(clock, FLUSH_INTERVAL_S, is_done.wait())
        while not is_done.is_set():
            await flush()
            await wait_with_timeout(clock, FLUSH_INTERVAL_S, is_done.wait())

    with unwrap_exception_group():
        async with asyncio.TaskGroup() as group:
            group.create_task(flush_until_done())
            yield
            # Let a running flush finish. Cancelling it could hide a write error, which the kernel reports only once.
            is_done.set()
