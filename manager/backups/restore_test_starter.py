"""The part of the `backups` loop that starts and concludes restore tests, as `restore_tests.py` decides."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from functools import partial
from typing import Final, Protocol

from msgspec.structs import replace

from swarmpy.manager.backups import restore_tests
from swarmpy.manager.backups.coverage import BackupSubject
from swarmpy.manager.backups.restore_tests import Replica
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import BACKUPS, NODES, VOLUME_TRANSFERS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.cluster.node import Node
from swarmpy.model.reports.stats import NodeStats, TaskStats
from swarmpy.model.storage.backup import BackupStatus
from swarmpy.model.workload.service import Service
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes, new_id

FIRST_STATS_S: Final = 30.0
"""How long after its start a leader may still lack a node's stats."""


class Stats(Protocol):
    def nodes(self, chosen: Sequence[Node]) -> list[NodeStats]: ...

    def tasks(self, service: Service) -> list[TaskStats]: ...


class RestoreTestStarter:
    def __init__(self, store: Store, clock: Clock, random_bytes: RandomBytes, stats: Stats) -> None:
        self._store, self._clock, self._random_bytes, self._stats = store, clock, random_bytes, stats
        self._started_s = clock.monotonic()

    async def reconcile(self, covered: Mapping[str, BackupSubject], busy: Collection[str]) -> None:
        """Record the tests that have ended, and start the next one unless one is running.

        Args:
            busy: the ids of the statuses with a running job, which may be deleting backups.
        """
        tests = [transfer for transfer in self._store.view().all(VOLUME_TRANSFERS) if transfer.is_test]
        ended = [transfer.id for transfer in tests if transfer.has_ended]
        await self._store.update_each(ended, partial(restore_tests.conclude, self._clock.now()))
        replicas = restore_tests.tested_replicas(self._store.view(), covered)
        await self._apply_settings(replicas)
        if len(ended) < len(tests):
            return
        statuses = filter(None, (self._store.view().get(BACKUPS, status_id) for status_id in replicas))
        for status in sorted(statuses, key=lambda status: (not status.is_test_requested, status.id)):
            replica = replicas[status.id]
            if not any(subject.id in busy for subject in replica.subjects) and await self._try_start(status, replica):
                return

    async def _apply_settings(self, replicas: Mapping[str, Replica]) -> None:
        def desired(status: BackupStatus) -> BackupStatus:
            return replace(status, test=restore_tests.reconciled(status, replicas.get(status.id), self._clock.now()))

        def write(tx: Transaction, status_id: str) -> None:
            if (status := tx.get(BACKUPS, status_id)) is not None:
                tx.update(BACKUPS, desired(status))

        changed = [status.id for status in self._store.view().all(BACKUPS) if desired(status) != status]
        await self._store.update_each(changed, write)

    async def _try_start(self, status: BackupStatus, replica: Replica) -> bool:
        """Start a replica's test if it is due and can run, and return whether it was started."""
        view, now = self._store.view(), self._clock.now()
        backups, node = restore_tests.backups_of(view, replica), view.get(NODES, replica.node_id)
        if not restore_tests.is_due(status, sum(backup.point.size_bytes for backup in backups), now):
            return False
        if not (cause := restore_tests.obstacle(view, replica)) and node is not None:
            (stats,), tasks = self._stats.nodes([node]), self._stats.tasks(replica.service)
            if stats.unknown_reason and self._clock.monotonic() < self._started_s + FIRST_STATS_S:
                return False
            server_bytes = max((task.usage.memory_bytes or 0 for task in tasks if task.node_id == node.id), default=0)
            cause = restore_tests.shortage(backups, stats, server_bytes)
        if cause:
            await self._store.update(partial(restore_tests.postpone, status.id, cause))
            return False
        await self._store.update(partial(restore_tests.start, replica, new_id(self._random_bytes), now))
        return True
