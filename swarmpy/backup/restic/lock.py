"""The lock that orders one process's work on a repository, so that a backup does not wait for a prune."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Coroutine
from typing import Any, Final

from swarmpy.util.aio.cancellation import race

MAX_INTERRUPTIONS: Final = 10
"""How often a prune may be interrupted before it keeps the lock.

Without a limit, a prune that never fits between two backups would let the target fill up.
"""


class RepositoryLock:
    def __init__(self) -> None:
        self._lock, self._is_wanted, self._users = asyncio.Lock(), asyncio.Event(), 0

    @contextlib.asynccontextmanager
    async def hold(self) -> AsyncIterator[None]:
        """Hold the lock. Requesting it interrupts any work that `run_when_idle` is running."""
        self._users += 1
        self._is_wanted.set()
        try:
            async with self._lock:
                yield
        finally:
            self._users -= 1
            if not self._users:
                self._is_wanted.clear()

    async def run_when_idle(self, work: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Run `work` with the lock. If another caller wants the lock, cancel `work`, and restart it afterwards."""
        for _ in range(MAX_INTERRUPTIONS):
            async with self._lock:
                was_interrupted = await race(work(), self._is_wanted.wait())
            if not was_interrupted:
                return
        async with self._lock:
            await work()
