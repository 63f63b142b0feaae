"""The rules that keep users other than admins from expiring a volume's existing backups. Pure.

A status remembers the settings with which its volume was last backed up. If the present ones protect less, and no admin
has made the change, the status gets a *hold*. The hold pins the earlier backups for as long as the earlier settings
would have kept them. With daily backups:

    day   event                                   the holds pin
    0     a deployer shortens 30d to 1h           the backups up to day 0, until each is 30 days old
    5     a deployer excludes a directory         also the backup of day 5, at any age
    9     an admin runs `backup accept`           only the backups up to day 0
    31                                            nothing, so the hold is dropped

The newest three backups never expire, and a deployer could displace them with extra ones. So an extra backup deletes
nothing, and a hold counts only *regular* backups: those of the earlier schedule, and those that an admin requests.

Because the rules compare states, they do not depend on how a change was made. `track_backup_changes` applies them in
the API's transactions, where the caller is known. The `backups` loop applies them to whatever changes later, such as a
service that is deployed again, and then assumes that no admin was involved.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import Any, Final

from msgspec.structs import replace

from swarmpy.backup.restic.snapshots import MIN_KEPT
from swarmpy.manager.access.caller import Principal
from swarmpy.manager.backups.coverage import BackupSubject, coverage
from swarmpy.manager.backups.targets import find_target
from swarmpy.manager.store.commit import RowChange
from swarmpy.manager.store.tables import BACKUP_TARGETS, BACKUPS, SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.written_data import WrittenData, written_data
from swarmpy.model.access.users import LOCAL_USER
from swarmpy.model.spec.backup_policy import BackupMode, BackupPolicy
from swarmpy.model.spec.schedule import next_run_after
from swarmpy.model.spec.service_spec import Schedule
from swarmpy.model.storage.backup import BackupPoint, BackupStatus, Omission
from swarmpy.model.storage.backup_guard import BackupGuard, BackupHold
from swarmpy.model.storage.backup_order import age_s
from swarmpy.model.storage.backup_scope import excluded_patterns
from swarmpy.model.storage.changes.protection import backup_interval_s
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.workload.service import Service
from swarmpy.util.clock import Clock

MAX_HOLDS: Final = 32
"""Beyond this number, a new hold is merged into the previous one for its target, which keeps more and never less."""
_DAY_S: Final = 86400.0


def track_backup_changes(clock: Clock, tx: Transaction, caller: Principal, changes: Sequence[RowChange[Any]]) -> None:
    """Update the guards of the stacks in which a transaction changes backup settings or mounts. A write hook."""
    changed = [change for change in changes if change.table is SERVICES and _affects_backups(change)]
    stacks = {row.stack for change in changed for row in (change.before, change.after) if row is not None}
    statuses = [status for status in tx.all(BACKUPS) if status.guard and status.stack in stacks] if stacks else []
    covered = coverage(tx) if statuses else {}
    for status in statuses:
        guarded = reconciled(tx, status, covered.get(status.id), clock.now(), by_admin=caller.is_admin)
        if caller.is_admin and status.id not in covered and not _writers(tx, status):
            guarded = _before_first_task(tx, guarded, changed)
        if guarded != status:
            tx.update(BACKUPS, guarded)


def _affects_backups(change: RowChange[Service]) -> bool:
    before, after = (row and (row.spec.backup, row.spec.task.container.mounts) for row in (change.before, change.after))
    return before != after


def _before_first_task(view: StoreView, status: BackupStatus, changes: Iterable[RowChange[Service]]) -> BackupStatus:
    """Accept an admin's settings for a service that is about to use a volume again, which the loop sees only later."""
    assert status.guard is not None
    for change in changes:
        if change.after is None or (change.before and change.before.spec.backup == change.after.spec.backup):
            continue
        spec = change.after.effective_spec
        mounts = [record for record in mounts_of(spec.task).all if record.source == _source(status)]
        if mounts or spec.name == status.service:
            if (policy := spec.backup) is None:
                return replace(status, guard=replace(status.guard, is_off=True))
            exclude = tuple(pattern for record in mounts for pattern in excluded_patterns(policy.exclude, spec, record))
            return replace(status, guard=_accepted(status.guard, _recorded(view, policy, exclude)))
    return status


def reconciled(
    view: StoreView, status: BackupStatus, subject: BackupSubject | None, now: float, *, by_admin: bool | None = None
) -> BackupStatus:
    """Return a stored status with its guard updated for the present settings.

    Args:
        subject: None if the volume is not backed up.
        by_admin: whether an admin has made the change; None if that is not known.
    """
    if subject is None:
        return _without_backups(view, status, now, by_admin=by_admin)
    service = subject.service and view.get(SERVICES, subject.service.id)
    if service is None or subject.service is None or service.spec != subject.service.spec:
        return status  # the swarm's state, or settings that have changed since the subject was read
    guard, policy = status.guard, _recorded(view, subject.policy, subject.exclude)
    if guard is None:
        guard = BackupGuard(policy=policy)
        is_unknown = not (status.schedule and status.latest) and (subject.is_confined or _is_remote(service))
        return replace(status, guard=_entering(guard, policy.target) if is_unknown and subject.target else guard)
    if by_admin:
        return replace(status, guard=_accepted(guard, policy))
    old = guard.policy
    if old.target != policy.target and not view.count(BACKUP_TARGETS, "name", old.target):
        old = replace(old, target=policy.target)  # only an admin removes a target
    narrowing = _narrowing(old, policy, now)
    if narrowing or not _outlasts(policy.keep_s, old.keep_s) or old.schedule != policy.schedule:
        guard = _held(replace(guard, policy=old), narrowing if _is_reported(view, status, by_admin) else "")
    if old.target != policy.target and subject.target is not None:
        guard = _entering(guard, policy.target)
    return replace(status, guard=replace(guard, policy=policy, is_off=False))


def _is_remote(service: Service) -> bool:
    return service.origin is not None and service.origin.user not in ("", LOCAL_USER)


def _is_reported(view: StoreView, status: BackupStatus, by_admin: bool | None) -> bool:
    """Return whether a narrowing needs an admin's acceptance: there is a backup, and a deployer may have caused it."""
    if status.latest is None or by_admin:
        return False
    return by_admin is False or any(map(_is_remote, view.find(SERVICES, "stack", status.stack)))


def _entering(guard: BackupGuard, target: str) -> BackupGuard:
    """Hold any backups that a target already has, for good, unless a hold records their retention."""
    if any(hold.target == target for hold in guard.holds):
        return guard
    return replace(guard, holds=(*guard.holds, BackupHold(target=target)))


def _without_backups(view: StoreView, status: BackupStatus, now: float, *, by_admin: bool | None) -> BackupStatus:
    """Handle a volume that is not backed up. That narrows the backups only while a service still writes to it."""
    if (guard := status.guard) is None or guard.is_off:
        return status
    if not (writers := _writers(view, status)):
        return status
    for service, data in writers:
        policy = None if data.omission is Omission.EXCLUDED else service.spec.backup
        if policy and not _narrowing(guard.policy, _recorded(view, policy, data.exclude), now):
            return status  # its backups continue under another name, or wait for a node
    if _is_reported(view, status, by_admin):
        guard = _held(guard, "the backups were turned off")
    return replace(status, guard=replace(guard, is_off=True))


def _writers(view: StoreView, status: BackupStatus) -> list[tuple[Service, WrittenData]]:
    services = view.find(SERVICES, "stack", status.stack)
    return [(s, data) for s in services for data in written_data(view, s) if data.source == _source(status)]


def _narrowing(old: BackupPolicy, new: BackupPolicy, now: float) -> str:
    """Return how new backups may hold less than the earlier ones, or an empty string if they cannot."""
    if new.target != old.target:
        return f"the target was changed from {old.target}"
    if set(new.exclude) - set(old.exclude):
        return "more files were left out"
    if new.mode is not old.mode and (old.mode, new.mode) != (BackupMode.LIVE, BackupMode.PAUSE):
        return f"the mode was changed from {old.mode} to {new.mode}"
    if new.mode is BackupMode.DUMP and new.dump_command != old.dump_command:
        return "the dump command was changed"
    if new.schedule != old.schedule:
        gap_s = max(backup_interval_s(new), next_run_after(Schedule(cron=new.schedule), now) - now)
        if gap_s > max(backup_interval_s(old), _DAY_S):
            return f"the schedule was changed from {old.schedule} to {new.schedule}"
    return ""


def _accepted(guard: BackupGuard, policy: BackupPolicy) -> BackupGuard:
    """Return a guard with an admin's settings. A shorter retention then applies to all backups in its target."""
    holds = guard.holds
    if not _outlasts(policy.keep_s, guard.policy.keep_s):
        shortened = (
            replace(hold, keep_s=policy.keep_s, regular=MIN_KEPT) if hold.target == policy.target else hold
            for hold in holds
            if hold.narrowing or hold.target != policy.target
        )
        holds = tuple(shortened)
    return replace(guard, policy=policy, is_off=False, holds=holds)


def _held(guard: BackupGuard, narrowing: str = "") -> BackupGuard:
    """Return a guard that holds all existing backups under the settings that it has recorded."""
    policy, holds = guard.policy, list(guard.holds)
    new = BackupHold(
        target=policy.target, keep_s=policy.keep_s, interval_s=backup_interval_s(policy), narrowing=narrowing
    )
    last = next((hold for hold in reversed(holds) if hold.target == new.target), None)
    if last is not None and (not last.through or len(holds) >= MAX_HOLDS):
        holds.remove(last)
        moves_pin = bool(last.through and last.narrowing)
        new = replace(
            new,
            keep_s=0.0 if moves_pin else longest((last.keep_s, new.keep_s)),
            interval_s=max(last.interval_s, new.interval_s),
            narrowing=last.narrowing or narrowing,
        )
    return replace(guard, holds=(*holds, new))


def with_extra_backup(status: BackupStatus) -> BackupStatus:
    """Return a status whose next backup was requested by a user who is not an admin, or by that user's deploy."""
    if (guard := status.guard) is None:
        return status
    settings = (guard.policy.target, guard.policy.keep_s, backup_interval_s(guard.policy), 0)
    if not any((hold.target, hold.keep_s, hold.interval_s, hold.regular) == settings for hold in guard.holds):
        guard = _held(guard)
    return replace(status, guard=replace(guard, is_extra=True))


def with_narrowings_accepted(status: BackupStatus) -> BackupStatus:
    """Return a status without its narrowings. The backups from before them then expire by their own retention."""
    if status.guard is None:
        return status
    return replace(
        status, guard=replace(status.guard, holds=tuple(replace(hold, narrowing="") for hold in status.guard.holds))
    )


def has_holds(status: BackupStatus) -> bool:
    """Return whether `before_backup` needs the volume's backups."""
    guard = status.guard
    return guard is not None and (guard.is_extra or any(hold.target == status.target for hold in guard.holds))


def before_backup(status: BackupStatus, points: Sequence[BackupPoint]) -> tuple[BackupStatus, set[str]]:
    """Return a status without the holds that have ended, and the ids of the backups that the next one must not delete.

    Args:
        points: the volume's backups in its present target, oldest first.
    """
    assert status.guard is not None
    guard, ids, holds = status.guard, [point.id for point in points], []
    pinned = set(ids) if guard.is_extra else set()
    for hold in guard.holds:
        if hold.target != status.target:
            holds.append(hold)
        elif points:
            end = ids.index(hold.through) + 1 if hold.through in ids else len(ids)
            own = set(_pinned(hold, points[:end], points[end:], guard.policy, _is_regular(status, hold)))
            pinned |= own
            holds += [replace(hold, through=ids[end - 1])] if own else []
    return replace(status, guard=replace(guard, holds=tuple(holds))), pinned


def _pinned(
    hold: BackupHold, held: Sequence[BackupPoint], later: Sequence[BackupPoint], policy: BackupPolicy, is_regular: bool
) -> Iterator[str]:
    """Yield the held backups that the earlier settings would keep at the next backup, unlike the present ones."""
    latest = (later or held)[-1]
    good = [point.id for point in held if not point.shrunk_from_bytes and not point.is_rejected]
    if hold.narrowing:
        yield from (held[-1].id, *good[-1:])
    # A faster schedule makes no regular backups, so count those that the earlier schedule would have made.
    periods = int(age_s(later[0], latest) / hold.interval_s) if later and hold.interval_s else 0
    if (protected := MIN_KEPT - max(hold.regular + is_regular, periods)) > 0:
        yield from good[-protected:]
    margin_s = 0.0 if is_regular else hold.interval_s  # the earlier schedule may not have been due yet
    if margin_s or not _outlasts(policy.keep_s, hold.keep_s):
        yield from (point.id for point in held if not hold.keep_s or age_s(point, latest) <= hold.keep_s + margin_s)


def _is_regular(status: BackupStatus, hold: BackupHold) -> bool:
    """Return whether the backup that is due would also have been made without the change that `hold` answers."""
    assert status.guard is not None
    if status.guard.is_extra:
        return False
    return status.backup.is_requested or backup_interval_s(status.guard.policy) >= hold.interval_s


def after_backup(status: BackupStatus, before: BackupStatus) -> BackupStatus:
    """Return a status after a successful backup. `before` is the status at its start."""
    if (guard := status.guard) is None or before.guard is None:
        return status
    holds = (
        replace(hold, regular=min(MIN_KEPT, hold.regular + _is_regular(before, hold)))
        if hold.through and hold.target == status.target
        else hold
        for hold in guard.holds
    )
    is_extra = guard.is_extra and status.backup.is_requested
    return replace(status, guard=replace(guard, holds=tuple(holds), is_extra=is_extra))


def state_keep_s(view: StoreView, target: str, keep_s: float) -> float:
    """Return the retention of the swarm's state, which must also outlast held backups and those of removed services."""
    guards = [status.guard for status in view.all(BACKUPS) if status.guard is not None]
    holds = (hold for guard in guards for hold in guard.holds if hold.interval_s)  # with a known retention
    keeps_s = [hold.keep_s for hold in holds if hold.target == target]
    return longest((keep_s, *keeps_s, *(guard.policy.keep_s for guard in guards if guard.policy.target == target)))


def longest(keeps_s: Collection[float]) -> float:
    return max(keeps_s) if all(keeps_s) else 0.0  # 0 stands for forever


def _outlasts(keep_s: float, other_s: float) -> bool:
    return longest((keep_s, other_s)) == keep_s


def _recorded(view: StoreView, policy: BackupPolicy, exclude: tuple[str, ...]) -> BackupPolicy:
    """Return a policy as a guard records it: with its target's name, and the patterns that apply to one volume."""
    target = find_target(view, policy.target)
    return replace(policy, target=policy.target if target is None else target.name, exclude=exclude)


def _source(status: BackupStatus) -> str:
    return status.source or status.volume
