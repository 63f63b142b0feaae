"""Protection from garbage collection: holds on images that are in use, and containerd leases on unfinished work."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Hashable, Iterable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Final

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.util.clock import Clock
from swarmpy.worker.containerd.client import ContainerdConnection

MAX_TRACKED_IMAGES: Final = 4096

log = structlog.get_logger()

LEASE_TTL_S: Final = 24 * 3600.0
"""Lease lifetime: how long partial work is kept for the next attempt to resume."""
WORK_LABEL: Final = "swarmpy.work"


class InUseImageTracker:
    """Images in use that no container record refers to yet: those of tasks being prepared, of pushes and of saves.

    Each image is protected (held) under a key, which is its ID or one of its short names. The garbage collector takes
    `lock` while it checks the holds and deletes an image. Looking up an image for a task and writing an image's names
    take `lock` too. So if a caller holds a name and then finds the image, the image will not be deleted.
    """

    def __init__(self) -> None:
        self.lock = asyncio.Lock()
        self._keys: dict[Hashable, set[str]] = {}
        self._used_at_s: dict[str, float] = {}

    def hold(self, holder: Hashable, key: str) -> None:
        self._keys.setdefault(holder, set()).add(key)

    def release(self, holder: Hashable, now_s: float) -> None:
        """Stop protecting one holder's images from garbage collection, and record the wall time as their last use."""
        for key in self._keys.pop(holder, ()):
            self._used_at_s.pop(key, None)
            self._used_at_s[key] = now_s
        while len(self._used_at_s) > MAX_TRACKED_IMAGES:
            del self._used_at_s[next(iter(self._used_at_s))]

    @contextmanager
    def holding(self, keys: Iterable[str]) -> Iterator[None]:
        """Protect images from garbage collection for the duration of the block, without updating their last use."""
        holder = object()
        self._keys[holder] = set(keys)
        try:
            yield
        finally:
            del self._keys[holder]

    def held_keys(self) -> frozenset[str]:
        """Return the IDs and names of all images that are currently protected from garbage collection."""
        return frozenset().union(*self._keys.values())

    def used_at_s(self, key: str) -> float:
        """Return the wall time of an image's last use; 0 if it was not used since the worker started."""
        return self._used_at_s.get(key, 0.0)


@asynccontextmanager
async def with_lease(
    client: ContainerdConnection, lease: str, clock: Clock
) -> AsyncIterator[tuple[str, ContainerdConnection]]:
    """Create or reuse the lease with this id. Yield the id and a client that uses the lease.

    The lease is deleted when the block exits, except after a retryable error or cancellation. The next attempt can then
    resume; if there is none, the lease expires.
    """
    now_s = clock.now()
    for old in await client.leases.list(f"id=={lease}"):
        if old.id == lease and now_s - old.created_at_s > LEASE_TTL_S / 2:
            await _delete_lease(client, lease, sync=False)
    try:
        await client.leases.create(lease, {WORK_LABEL: "image"}, expires_at_s=now_s + LEASE_TTL_S)
    except SwarmError as error:
        if error.code is not Code.ALREADY_EXISTS:
            raise
    try:
        yield lease, client.with_lease(lease)
    except SwarmError as error:
        if not error.retryable:
            with suppress_cleanup_errors(lease):
                await _delete_lease(client, lease, sync=True)
        raise
    await _delete_lease(client, lease, sync=False)


@contextmanager
def suppress_cleanup_errors(what: str) -> Iterator[None]:
    """Log and suppress cleanup errors, so that they do not mask the original error.

    containerd deletes any leftovers when their lease ends.
    """
    try:
        yield
    except SwarmError as error:
        log.warning("image_cleanup_failed", what=what, reason=error.message)


async def _delete_lease(client: ContainerdConnection, lease: str, *, sync: bool) -> None:
    try:
        await client.leases.delete(lease, sync=sync)
    except SwarmError as error:
        if error.code is not Code.NOT_FOUND:
            raise
