"""Raft log compaction: snapshots the store after a set number of entries or bytes.

Runs on every manager, not only the leader. Bytes count because an entry holds up to 200 changes, and a restarted
manager must replay all of them before it serves requests.

A manager that cannot save a snapshot keeps serving. Its log grows until the disk is full, and then it rejects writes.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Final, Protocol

import structlog

from swarmpy.errors import SwarmError
from swarmpy.manager.raft.types import RaftStatus, SnapshotMark
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.view import cluster_spec
from swarmpy.util.clock import Clock, until_tick_s

log = structlog.get_logger()

CHECK_INTERVAL_S: Final = 1.0
RETRY_DELAY_S: Final = 30.0
MIN_LOG_LIMIT_BYTES: Final = 16 * 1024 * 1024
MAX_LOG_LIMIT_BYTES: Final = 128 * 1024 * 1024


class RaftLog(Protocol):
    """The part of the Raft log interface that compaction needs."""

    def status(self) -> RaftStatus: ...

    async def snapshot(self, index: int, chunks: Iterable[bytes]) -> SnapshotMark: ...


class LogCompactor:
    """Checks once a second whether the log has outgrown the cluster's snapshot interval or its size limit.

    The log may grow as large as the last snapshot, so that a large store is not rewritten constantly. The cap is 128
    MiB, because the entries are also held in memory.
    """

    def __init__(self, store: Store, raft: RaftLog, clock: Clock, applied_bytes: Callable[[], int] = lambda: 0) -> None:
        """`applied_bytes` returns the size of all entries that were applied since this process started."""
        self._store = store
        self._raft = raft
        self._clock = clock
        self._applied_bytes = applied_bytes
        self._applied_bytes_at_snapshot = 0
        self.problem = ""
        """The error of the last snapshot attempt; empty if it succeeded."""
        self._snapshot_bytes = 0

    async def run(self) -> None:
        """Take snapshots when they are due, until cancelled. A failed snapshot is retried later."""
        while True:
            await self._clock.sleep(until_tick_s(self._clock, CHECK_INTERVAL_S))
            if not self._is_due():
                continue
            snapshot, applied_bytes = self._store.snapshot(), self._applied_bytes()
            try:
                mark = await self._raft.snapshot(snapshot.index, self._count_bytes(snapshot))
            except SwarmError as error:
                # Just retry later. If the Raft log itself has failed, the log reports that and stops the manager.
                self.problem = error.message
                log.warning("snapshot_failed", reason=error.message)
                await self._clock.sleep(RETRY_DELAY_S)
            except Exception as error:
                self.problem = f"internal error in swarmpy, please report it: {error!r}"
                log.error("snapshot_failed", exc_info=error)
                await self._clock.sleep(RETRY_DELAY_S)
            else:
                self.problem = ""
                self._applied_bytes_at_snapshot = applied_bytes
                log.info("snapshot_taken", index=mark.index, size_bytes=self._snapshot_bytes)

    def _is_due(self) -> bool:
        entries = self._store.index - self._raft.status().snapshot.index
        size_bytes = self._applied_bytes() - self._applied_bytes_at_snapshot
        long_log = size_bytes >= max(MIN_LOG_LIMIT_BYTES, min(MAX_LOG_LIMIT_BYTES, self._snapshot_bytes))
        return entries >= self._snapshot_interval() or (entries > 0 and long_log)

    def _count_bytes(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        self._snapshot_bytes = 0
        for chunk in chunks:
            self._snapshot_bytes += len(chunk)
            yield chunk

    def _snapshot_interval(self) -> int:
        spec = cluster_spec(self._store.view())
        return spec.snapshot_interval
