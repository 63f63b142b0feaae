"""The leader's part in the order of backups: it begins histories, and gives out stamps.

`swarmpy/model/storage/backup_order.py` has the rules, and a worked example.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

import structlog
from msgspec.structs import replace

from swarmpy.errors import SwarmError, precondition
from swarmpy.manager.backups.calls import BackupCalls
from swarmpy.manager.backups.targets import find_target, unseal_access
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import BACKUPS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.manager.store.watch import Watch
from swarmpy.model.storage.backup import BackupPoint, BackupStatus
from swarmpy.model.storage.backup_history import current_cuts, current_owner, next_record
from swarmpy.model.storage.backup_order import cuts_for, new_history, rival_backups
from swarmpy.model.storage.backup_stamp import BackupStamp
from swarmpy.model.storage.backup_target import RepositoryAccess
from swarmpy.security.recovery_key import repository_access
from swarmpy.util.aio.cancellation import race
from swarmpy.util.aio.stalls import excused
from swarmpy.util.clock import Clock
from swarmpy.util.ids import new_id, short_id

CHECKPOINT_INTERVAL_S: Final = 3600.0
"""How often the elapsed time is stored. A restart of the leader delays the expiry of backups by at most this."""
RETRY_INTERVAL_S: Final = 60.0
_log: Final = structlog.get_logger()


@dataclass(slots=True)
class Boot:
    """Whether a manager's state came from its disk, with no leader to vouch for it, and so may be old or a copy."""

    is_pending: bool = True


class Histories:
    """Writes the `stamp` of each backup status."""

    def __init__(self, store: Store, clock: Clock, calls: BackupCalls) -> None:
        self._store, self._clock, self._calls = store, clock, calls
        self._origins_s: dict[str, tuple[str, float]] = {}
        """By status id, its history and the monotonic time at which `elapsed_s` was 0."""
        self._retry_at_s: dict[str, float] = {}

    async def end_all(self, boot: Boot) -> None:
        """End every history if the state was just booted."""

        def end(tx: Transaction, status_id: str) -> None:
            if (status := tx.get(BACKUPS, status_id)) is not None and status.has_history:
                tx.update(BACKUPS, status.without_history())

        if boot.is_pending:
            await self._store.update_each([status.id for status in self._store.view().all(BACKUPS)], end)
            boot.is_pending = False

    async def follow(self, watch: Watch) -> None:
        """Begin the missing histories at once, so that whatever a clone writes from now on is recognized."""
        while True:
            watch.drain()
            for status_id in [status.id for status in self._store.view().all(BACKUPS)]:
                if self._retry_at_s.get(status_id, 0.0) <= self._clock.monotonic():
                    self._retry_at_s.pop(status_id, None)
                    try:
                        with excused():  # a target that hangs makes the backups overdue
                            await self._begin(status_id)
                    except SwarmError as error:  # the next backup reports it
                        _log.info("backups_not_listed", id=status_id, reason=error.message)
                        self._retry_at_s[status_id] = self._clock.monotonic() + RETRY_INTERVAL_S
            statuses = self._store.view().all(BACKUPS)
            await self._store.update_each(
                [status.id for status in statuses if self._needs_checkpoint(status)], self._store_checkpoint
            )
            await race(watch.wait(), self._clock.sleep(RETRY_INTERVAL_S))

    async def stamped(self, ids: Sequence[str], repositories: Sequence[RepositoryAccess]) -> list[RepositoryAccess]:
        """Return the repositories of these statuses, each with the stamp for one attempt at a backup."""
        for status_id in ids:
            await self._begin(status_id)

        def take(tx: Transaction, status_id: str) -> BackupStamp:
            if (status := tx.get(BACKUPS, status_id)) is None or not status.has_history:
                raise precondition("the backup settings have changed")
            stamp = self._current(status)
            stamp = replace(stamp, number=stamp.number + 1)
            if status.latest is not None and status.latest.stamp is None:  # a release before 0.9.0 made it
                stamp = replace(stamp, after=max(stamp.after, status.latest.created_at))
            tx.update(BACKUPS, replace(status, stamp=stamp))
            return stamp

        stamps = await self._store.update(lambda tx: [take(tx, status_id) for status_id in ids])
        return [replace(repository, stamp=stamp) for repository, stamp in zip(repositories, stamps, strict=True)]

    async def _begin(self, status_id: str) -> None:
        """Begin a history after all backups in a status's repository, unless it has one or its target is read-only."""
        view = self._store.view()
        status = view.get(BACKUPS, status_id)
        if status is None or status.has_history or not status.target:
            return
        if (target := find_target(view, status.target)) is not None and not target.is_read_only:
            points = await self._calls.list_points(repository_access(unseal_access(view, target), status.volume))
            await self._store.update(partial(_store_history, status, short_id(new_id(os.urandom)), points))
            _log.info("backup_history_begun", id=status_id, backups=len(points))

    def _current(self, status: BackupStatus) -> BackupStamp:
        """Return the stamp of a status with the time that has elapsed by now."""
        stamp, now_s = status.stamp or BackupStamp(), self._clock.monotonic()
        if self._origins_s.get(status.id, (None,))[0] != stamp.history:
            self._origins_s[status.id] = stamp.history, now_s - stamp.elapsed_s
        return replace(stamp, elapsed_s=now_s - self._origins_s[status.id][1])

    def _needs_checkpoint(self, status: BackupStatus) -> bool:
        if status.stamp is None or not status.has_history or not status.schedule:
            return False
        return self._current(status).elapsed_s >= status.stamp.elapsed_s + CHECKPOINT_INTERVAL_S

    def _store_checkpoint(self, tx: Transaction, status_id: str) -> None:
        if (status := tx.get(BACKUPS, status_id)) is not None and self._needs_checkpoint(status):
            tx.update(BACKUPS, replace(status, stamp=self._current(status)))


def _store_history(read: BackupStatus, history: str, points: Sequence[BackupPoint], tx: Transaction) -> None:
    if (status := tx.get(BACKUPS, read.id)) is None or status.has_history or status.target != read.target:
        return
    stamp = new_history(history, get_cluster(tx).identity, status.stamp or BackupStamp(), points)
    parent = status.latest.stamp.history if status.latest and status.latest.stamp else ""
    tx.update(BACKUPS, replace(status, stamp=replace(stamp, parent=parent), has_diverged=bool(rival_backups(points))))


def reader_stamp(view: StoreView, status_id: str, target_name: str) -> BackupStamp | None:
    """Return this swarm's last stamp for a repository; None if the swarm does not continue a history there."""
    status = view.get(BACKUPS, status_id)
    return status.stamp if status is not None and status.has_history and status.target == target_name else None


async def choose_history(
    calls: BackupCalls, repository: RepositoryAccess, points: Sequence[BackupPoint], reader: BackupStamp | None
) -> bool:
    """Record that this swarm's backups count, and not those made beside them. Return whether there were any."""
    if not rival_backups(points, reader):
        return False
    if reader is None:
        raise precondition("the backups have not been read since the swarm started: try again in a minute")
    records = await calls.list_records(repository)
    cuts = cuts_for(reader, points, current_cuts(records))
    await calls.save_record(repository, replace(next_record(records, current_owner(records)), cuts=cuts))
    return True
