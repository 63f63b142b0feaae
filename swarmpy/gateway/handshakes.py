"""Scheduling of TLS handshakes, which cost far more CPU time than anything else an unknown client can request."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Final
from weakref import WeakValueDictionary

from swarmpy.clock import Clock
from swarmpy.rate_limit import RateLimiter

HANDSHAKES_PER_S: Final = 200.0
HANDSHAKE_BURST: Final = 32


class HandshakeQueue:
    """Runs handshakes on one thread at a limited rate, and serves the waiting addresses round-robin.

    None is rejected, since a valid user may share the address of a flood. `ConnectionTable` bounds how many wait.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._limit = RateLimiter(clock, per_second=HANDSHAKES_PER_S, burst=HANDSHAKE_BURST)
        self._thread = ThreadPoolExecutor(1, "handshakes")
        self._lock = asyncio.Lock()
        self._source_locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def wait(self, source: str) -> None:
        """Return when a connection from this address may start its handshake."""
        # Locks are fair, and only one connection of each address waits for the shared one.
        async with self._source_locks.setdefault(source, asyncio.Lock()), self._lock:
            while not self._limit.allows(""):
                await self._clock.sleep(1 / HANDSHAKES_PER_S)
            # On a slow machine the thread is the bottleneck. The backlog must stay here, where the order is fair.
            await self.run(lambda: None)

    async def run(self, step: Callable[[], None]) -> None:
        """Run one step of a handshake. OpenSSL releases the GIL, so established connections are served meanwhile."""
        await asyncio.get_running_loop().run_in_executor(self._thread, step)

    def close(self) -> None:
        self._thread.shutdown(wait=False, cancel_futures=True)
