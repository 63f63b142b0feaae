"""Rate limiting of TLS handshakes, which cost the gateway far more than anything else an unknown client can request."""

from __future__ import annotations

import asyncio
from typing import Final
from weakref import WeakValueDictionary

from swarmpy.clock import Clock
from swarmpy.rate_limit import RateLimiter

HANDSHAKES_PER_S: Final = 200.0
HANDSHAKE_BURST: Final = 32


class HandshakeQueue:
    """Delays handshakes above the rate limit, and serves the waiting addresses round-robin.

    None is rejected, since a valid user may share the address of a flood. `ConnectionTable` bounds how many wait.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._limit = RateLimiter(clock, per_second=HANDSHAKES_PER_S, burst=HANDSHAKE_BURST)
        self._lock = asyncio.Lock()
        self._source_locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def wait(self, source: str) -> None:
        """Return when a connection from this address may start its handshake."""
        # Locks are fair, and only one connection of each address waits for the shared one.
        async with self._source_locks.setdefault(source, asyncio.Lock()), self._lock:
            while not self._limit.allows(""):
                await self._clock.sleep(1 / HANDSHAKES_PER_S)
