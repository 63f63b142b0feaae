"""Ownership checks before a backup: this swarm must own the target, and the stack the volume's repository.

The records are in the target (`swarmpy/model/storage/backup_history.py`), since two swarms share nothing else. Every
recovery gives a swarm a new identity, so the hosts that it has replaced stop writing if they return:

    event                              record   the original      the recovered swarm
    `backup target add`                A        own
    a snapshot is restored elsewhere   A        own               inherited, read-only
    it makes the target writable       B        own               own
    the original's next job is due     B        lost, read-only   own
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from functools import partial

from msgspec.structs import replace

from swarmpy.errors import precondition
from swarmpy.manager.backups.calls import BackupCalls
from swarmpy.manager.backups.coverage import BackupSubject, foreign_repository_problem, is_named_after
from swarmpy.manager.backups.histories import reader_stamp
from swarmpy.manager.backups.targets import unseal_access, with_ownership
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import BACKUP_TARGETS, BACKUPS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.model.storage.backup import BackupPoint, BackupStatus
from swarmpy.model.storage.backup_history import current_owner, next_record, without_other_swarms
from swarmpy.model.storage.backup_order import divergence_error, rival_backups
from swarmpy.model.storage.backup_target import BackupTarget, Ownership, RepositoryAccess, TargetAccess
from swarmpy.security.recovery_key import repository_access
from swarmpy.util.clock import Clock


async def claim_target(
    calls: BackupCalls, view: StoreView, target: BackupTarget, state: RepositoryAccess, *, take_over: bool = False
) -> BackupTarget:
    """Record this swarm as a target's owner if that is allowed, and return the target's row with the new ownership.

    Release 0.4.0 recorded no owner. A target without an owner belongs to the swarm that writes to it. Any swarm may
    claim such a target if it has no backups.

    Args:
        target: the stored row. A target that is being added must be passed as read-only.
    """
    records, identity = await calls.list_records(state), get_cluster(view).identity
    if (owner := current_owner(records)) != identity:
        if target.ownership is Ownership.INHERITED:
            may_claim = owner in ("", target.other_owner)
        else:
            may_claim = not owner and not (target.is_read_only and await calls.list_points(state))
        if not (may_claim or take_over):
            return with_ownership(target, Ownership.FOREIGN if target.is_read_only else Ownership.LOST, owner)
        await calls.save_record(state, next_record(records, identity))
    return with_ownership(target, Ownership.OWN)


async def restorable_points(
    calls: BackupCalls,
    store: ApiStore,
    target: BackupTarget,
    volume: str,
    now: float,
    *,
    is_explicit: bool,
    at: float = 0.0,
) -> list[BackupPoint]:
    """Return the backups of a volume that a restore may choose from.

    Backups that another swarm made, or that have shrunk, are included only if the user has named a backup. Raises if
    only the user can choose: a clone has made backups too, or the last backup up to the time `at` has shrunk.
    """
    access = unseal_access(store.view(), target)
    repository = repository_access(access, volume)
    points = await calls.list_points(repository)
    if is_explicit:
        return points
    view = store.view()  # read after the listing, so that it knows of every backup that this swarm has made
    if points and (owner := await _other_stack(calls, view, target, repository)) is not None:
        problem = foreign_repository_problem(volume, owner, target.name)
        raise precondition(f"volume {volume}: {problem}. To restore a backup anyway, name it with --backup")
    if rivals := rival_backups(points, reader := reader_stamp(view, volume, target.name)):
        fix = f", or choose this swarm's history with `swarmpy backup accept {volume}`"
        raise divergence_error(f"volume {volume} in {target.name}", rivals, reader, fix)
    own, identity = points, get_cluster(view).identity
    if any(point.stamp is None or point.stamp.owner != identity for point in points):
        own = without_other_swarms(points, await calls.list_records(repository_access(access)), identity)
    trusted = [point for point in own if not (point.shrunk_from_bytes or point.is_rejected)]
    last = next((point for point in reversed(own) if point.began_by(at) and not point.is_rejected), None)
    if last is not None and last.shrunk_from_bytes:
        raise precondition(
            f"backup {last.short_id} of volume {volume} has shrunk, so data may have been lost before it was made: "
            f"name it or an earlier one from `swarmpy backup ls {volume}` with --backup"
        )
    known = status.latest if (status := view.get(BACKUPS, volume)) else None
    if known is not None and known.stamp is None and known in trusted:
        # Without stamps, only the status shows that a backup which is dated in the future was not made last.
        trusted = [point for point in trusted if point == known or point.stamp or not point.is_dated_after(now)]
    if points and not trusted:
        fix = f"to restore anyway, name a backup from `swarmpy backup ls {volume}` with --backup"
        raise precondition(f"the backups of volume {volume} in {target.name} were made by another swarm: {fix}")
    return trusted


async def _other_stack(
    calls: BackupCalls, view: StoreView, target: BackupTarget, repository: RepositoryAccess
) -> str | None:
    """Return the stack that owns a volume's backups if a different stack now uses the volume's name; otherwise None."""
    volume, status = repository.volume, view.get(BACKUPS, repository.volume)
    if status is None or status.target != target.name:
        return None
    if any(backup.is_barred and backup.volume == volume for backup in view.all(BACKUPS)):
        return status.stack
    if status.latest is not None or not is_named_after(volume, status.stack):
        return None
    owner = current_owner(await calls.list_records(repository))  # no backup has verified the owner yet
    return None if owner in ("", status.stack) else owner


class OwnerChecks:
    """The ownership checks that the leader runs before each job.

    Both methods raise SwarmError if the job must not run.
    """

    def __init__(self, store: Store, clock: Clock, calls: BackupCalls) -> None:
        self._store, self._clock, self._calls = store, clock, calls
        self._locks: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._target_checked_at_s: dict[str, float] = {}
        self._checked_stacks: dict[str, tuple[BackupTarget, str]] = {}

    async def check_target(self, target: BackupTarget, access: TargetAccess) -> None:
        """Raise unless this swarm owns the target.

        Jobs that are due together share one check, since a check runs restic.
        """
        due_at_s = self._clock.monotonic()
        async with self._locks[target.id]:
            if self._target_checked_at_s.get(target.id, -1.0) >= due_at_s:
                return
            started_at_s = self._clock.monotonic()
            found = await claim_target(self._calls, self._store.view(), target, repository_access(access))
            if found != target:
                await self._store.update(partial(_store_if_unchanged, found))
            if found.is_read_only:
                raise precondition(f"backup target {found.name} belonged to {found.owner_label}")
            self._target_checked_at_s[target.id] = started_at_s

    async def check_stack(self, covered: BackupSubject, status: BackupStatus, repository: RepositoryAccess) -> None:
        """Raise if another stack owns the volume's backup repository. Otherwise record this stack as the owner.

        A volume whose name does not start with the stack's name is skipped. An admin has allowed the stack to use such
        a volume, but the stack never becomes its owner.
        """
        volume, stack, target = status.volume, status.stack, covered.target
        if target is None or not is_named_after(volume, stack):
            return
        if status.latest is not None and self._checked_stacks.get(volume) == (target, stack):
            return
        records = await self._calls.list_records(repository)
        if (owner := current_owner(records)) not in covered.stacks:
            points = await self._calls.list_points(repository)
            if points and owner:
                await self._store.update(partial(self._return_status, status, owner, points[-1]))
            # Backups made by swarmpy 0.4.0 have no recorded owner. If this swarm has no record of an earlier backup of
            # the volume either, they could belong to any stack.
            if points and (owner or (status.latest is None and covered.is_confined)):
                raise precondition(foreign_repository_problem(volume, owner, target.name))
            await self._calls.save_record(repository, next_record(records, stack))
        self._checked_stacks[volume] = (target, stack)

    def _return_status(self, status: BackupStatus, owner: str, latest: BackupPoint, tx: Transaction) -> None:
        """Assign a volume's backup status to `owner`, the stack that made the backups.

        That stack's status had expired.
        """
        if (stored := tx.get(BACKUPS, status.id)) is not None:
            retired = BackupStatus(id=status.id, volume=status.volume, stack=owner, target=status.target, latest=latest)
            tx.update(BACKUPS, replace(retired, version=stored.version, updated_at=self._clock.now()))


def _store_if_unchanged(target: BackupTarget, tx: Transaction) -> None:
    if (stored := tx.get(BACKUP_TARGETS, target.id)) is not None and stored.version == target.version:
        tx.update(BACKUP_TARGETS, target)
