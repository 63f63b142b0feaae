"""Pacing of the clients that have waited for a service at zero replicas, or for the new task of an update.

If these clients all connected at once, they would overflow the listen backlog of the service's first task. The kernel
would then drop their packets, and their retransmissions would collide again at growing intervals.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from itertools import islice
from typing import Final

from swarmpy.model.networking.endpoints import WAKE_CLIENTS_PER_S
from swarmpy.worker.dataplane.proxy.pool import BackendPool, StreamClient

_INTERVAL_S: Final = 0.01
_BATCH_SIZE: Final = round(WAKE_CLIENTS_PER_S * _INTERVAL_S)


class WakePacer:
    """Lets the waiting clients of a pool connect a few at a time, in order of arrival."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._releasing: set[BackendPool] = set()

    def release(self, pool: BackendPool) -> None:
        """Let the pool's waiting clients retry, a few at a time. Do nothing if the pool is already being released."""
        if pool.waiting and pool not in self._releasing:
            self._releasing.add(pool)
            self._release_batch(pool, (client for client in tuple(pool.waiting) if client in pool.waiting))

    def _release_batch(self, pool: BackendPool, clients: Iterator[StreamClient]) -> None:
        batch = list(islice(clients, _BATCH_SIZE))
        if len(batch) == _BATCH_SIZE:
            self._loop.call_later(_INTERVAL_S, self._release_batch, pool, clients)
        else:
            self._releasing.remove(pool)
        for client in batch:
            del pool.waiting[client]
            client.retry()
