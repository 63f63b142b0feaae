"""The decisions of the `backups` loop: which jobs are due, and what their outcomes do to the stored statuses. Pure.

A job is due until its outcome has been stored. A leader that is replaced meanwhile stores none, so the next one simply
runs the job again. With `@hourly`, a volume's status develops like this:

    time    event                       next backup   overdue at
    10:20   the policy is set           11:00         12:00
    11:00   the backup fails            11:05         12:00
    11:05   it fails again              11:15         12:00
    11:15   it succeeds                 12:00         13:00        then a read-back, and the swarm's state
"""

from __future__ import annotations

import dataclasses
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

from msgspec.structs import replace

from swarmpy.manager.backups import guard
from swarmpy.manager.backups.coverage import BackupSubject, coverage
from swarmpy.manager.operations import holds
from swarmpy.manager.operations.waits import Operations
from swarmpy.manager.policy.primaries import primary_task
from swarmpy.manager.store.tables import BACKUPS, NODES, TASKS, VOLUME_TRANSFERS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.model.cluster.node import is_reachable
from swarmpy.model.spec.schedule import is_too_far_ahead, next_run_after
from swarmpy.model.spec.service_spec import Schedule
from swarmpy.model.states import TaskState
from swarmpy.model.storage.backup import TRIAL_PARTS, BackupStatus, BackupWork, SavedBackup, WorkStatus
from swarmpy.util.backoff import exponential_s

MAX_JOBS: Final = {BackupWork.BACKUP: 8, BackupWork.TRIAL: 2}
MAX_JOBS_PER_NODE: Final = {BackupWork.BACKUP: 2, BackupWork.TRIAL: 1}
SLOW_DUMP_S: Final = 300.0
"""A dump that has run this long no longer counts toward the limits on concurrent jobs, since its command may hang."""
TRIAL_INTERVAL_S: Final = 7 * 86400.0
FIRST_RETRY_S: Final = {BackupWork.BACKUP: 300.0, BackupWork.TRIAL: 3600.0}
OVERDUE_AFTER_S: Final = 3600.0
"""A missing backup is overdue this long after its scheduled time, plus the duration of the previous backup."""
FORGET_AFTER_S: Final = 90 * 86400.0
"""How long the status of a volume is kept once no more backups are scheduled. The backups themselves stay."""

_is_too_far_ahead: Final = lru_cache(256)(is_too_far_ahead)
"""Cached, because every pass calls it for every volume, with the start of the current minute as the time."""


@dataclass(frozen=True, slots=True)
class Job:
    """One backup or one read-back. A backup covers either all volumes of a replica or the swarm's state.

    Attributes:
        task_id: the task that runs the dump command.
        obstacle: why the job cannot run now. If a user is waiting for the job, it starts anyway and fails with this
            message.
        may_delete: whether expired backups are deleted. It is false while a restore or a read-back reads them.
    """

    work: BackupWork
    covered: tuple[BackupSubject, ...]
    task_id: str = ""
    obstacle: str = ""
    may_delete: bool = True

    @property
    def ids(self) -> tuple[str, ...]:
        return tuple(subject.id for subject in self.covered)

    @property
    def node_id(self) -> str:
        """The id of the node that runs the job. It is empty for the swarm's state, which the leader handles itself."""
        claim = self.covered[0].claim
        return "" if claim is None else claim.node_id

    @property
    def service_id(self) -> str:
        service = self.covered[0].service
        return "" if service is None else service.id


def reconciled(status: BackupStatus | None, covered: BackupSubject, now: float) -> BackupStatus:
    """Return a status that agrees with the present settings."""
    status = status or BackupStatus(id=covered.id)
    service, claim, schedule = covered.service, covered.claim, Schedule(cron=covered.policy.schedule)
    target = "" if covered.target is None else covered.target.name
    if target != status.target:
        status = replace(_unscheduled(status), target=target, latest=None, stamp=None, has_diverged=False)
    if covered.target is not None and covered.target.is_read_only:
        status = status.without_history()  # the target's owner adds backups meanwhile
    if schedule.cron != status.schedule or _is_too_far_ahead(schedule, status.backup.next_at, now - now % 60):
        next_at = now if claim is None else next_run_after(schedule, now)
        backup = replace(status.backup, next_at=next_at)
        status = replace(status, schedule=schedule.cron, backup=backup, overdue_at=next_at + OVERDUE_AFTER_S)
    if service is not None and claim is not None:
        status = replace(status, volume=covered.name, service=service.name, stack=service.stack, node=claim.node_name)
        status = replace(
            status, source="" if covered.source == covered.name else covered.source, is_copy=covered.is_copy
        )
    return replace(status, problem=covered.problem, labels=dict(covered.labels))


def retired(status: BackupStatus, has_target: bool, now: float) -> BackupStatus | None:
    """Return the status of something that is no longer backed up, or None if it is of no further use."""
    is_useful = has_target and status.latest is not None and now < status.updated_at + FORGET_AFTER_S
    is_useful |= status.guard is not None and bool(status.guard.narrowings)
    return _unscheduled(status) if is_useful else None


def _unscheduled(status: BackupStatus) -> BackupStatus:
    backup, trial = (
        WorkStatus(requested=work.requested, served=work.requested) for work in (status.backup, status.trial)
    )
    return replace(
        status,
        schedule="",
        problem="",
        left_out="",
        retention_error="",
        image_error="",
        overdue_at=0.0,
        backup=backup,
        trial=trial,
    )


def with_work(status: BackupStatus, work: BackupWork, **fields: float | str) -> BackupStatus:
    return replace(status, **{work.value: replace(status.work(work), **fields)})


def ended(
    status: BackupStatus, work: BackupWork, served: int, error: str, now: float, *, is_transient: bool = False
) -> BackupStatus:
    """Return a status after a run. A failed run is retried with backoff, but not later than the next regular one.

    Args:
        is_transient: the error, such as a lost node, says nothing about the data. A read-back is then retried with
            the same backoff as a backup.
    """
    failures = status.work(work).failures + 1 if error else 0
    is_backup = work is BackupWork.BACKUP
    next_at = next_run_after(Schedule(cron=status.schedule), now) if is_backup else now + TRIAL_INTERVAL_S
    if error:
        base_s = FIRST_RETRY_S[BackupWork.BACKUP if is_transient else work]
        next_at = now + exponential_s(failures - 1, base_s=base_s, cap_s=next_at - now)
    return with_work(
        status, work, served=served, next_at=next_at, running_since=0.0, ended_at=now, error=error, failures=failures
    )


def request(
    tx: Transaction, covered: BackupSubject, work: BackupWork, now: float, *, by_admin: bool = False
) -> BackupStatus:
    """Ask the loop for a run that starts after this transaction, and return the stored status.

    A backup deletes expired ones only if an admin has requested it.
    """
    stored = tx.get(BACKUPS, covered.id)
    status = reconciled(guard.reconciled(tx, stored or BackupStatus(id=covered.id), covered, now), covered, now)
    if work is BackupWork.BACKUP and not by_admin:
        status = guard.with_extra_backup(status)
    status = with_work(status, work, requested=status.work(work).requested + 1)
    return (tx.update if stored else tx.create)(BACKUPS, replace(status, updated_at=now))


def with_cancel_request(status: BackupStatus, work: BackupWork) -> BackupStatus:
    """Return a status that asks the loop to give up the run that is in progress or due."""
    number = status.work(work).requested + 1
    return with_work(status, work, requested=number, canceled=number)


def canceled(status: BackupStatus, work: BackupWork, now: float) -> BackupStatus:
    """Return the status after a canceled run. The run counts as failed, but is not retried ahead of the schedule."""
    regular = ended(status, work, status.work(work).canceled, "", now)
    return with_work(regular, work, error="it was canceled", failures=status.work(work).failures)


def next_trial_part(status: BackupStatus) -> int:
    """Return which part of the data the next read-back reads, or 0 for all of it. A failed part is read again."""
    if status.trial.is_requested or not status.trial.ended_at:
        return 0
    return status.trial_part if status.trial.error else status.trial_part % TRIAL_PARTS + 1


def with_backup(status: BackupStatus, saved: SavedBackup, duration_s: float) -> BackupStatus:
    """Return `status` with the result of a backup added. `status` must be the result of `ended`."""
    if saved.is_first:  # the repository is new, so earlier read-backs say nothing about it
        status = with_work(status, BackupWork.TRIAL, next_at=0.0, ended_at=0.0, error="", failures=0)
    overdue_at = status.backup.next_at + duration_s + OVERDUE_AFTER_S
    if saved.left_out:
        return replace(status, left_out=saved.left_out, overdue_at=overdue_at)
    if saved.is_overtaken:  # a restore would not choose this backup, so make another at once
        status = with_work(status.without_history(), BackupWork.BACKUP, next_at=status.backup.ended_at)
    return replace(
        status,
        latest=saved.point,
        left_out="",
        pause_s=saved.pause_s,
        has_diverged=saved.has_diverged,
        retention_error=saved.retention_error,
        image_error=saved.image_error,
        overdue_at=overdue_at,
    )


def is_obsolete(view: StoreView, job: Job, covered: Mapping[str, BackupSubject], now: float) -> bool:
    """Return whether to stop a running job: it was canceled, its settings changed, or another operation goes first."""

    def settings(subject: BackupSubject | None) -> object:
        target = subject and subject.target and (subject.target.id, subject.target.sealed_access)
        return subject and (subject.policy, target, subject.problem, subject.claim and subject.claim.node_id)

    if any(status.work(job.work).is_canceled for status_id in job.ids if (status := view.get(BACKUPS, status_id))):
        return True
    has_changed = any(settings(subject) != settings(covered.get(subject.id)) for subject in job.covered)
    # A job that deletes old backups could delete one that is being restored. Stop the job, so that it is restarted with
    # deletion turned off.
    could_delete_source = job.may_delete and _is_restored(view, job.ids)
    return has_changed or could_delete_source or must_wait(view, Operations(view), job, now)


def _is_restored(view: StoreView, volumes: Collection[str]) -> bool:
    """Return whether a restore is reading a backup of one of the volumes. A restore does not lock the backup."""
    sources = (
        backup.volume
        for transfer in view.all(VOLUME_TRANSFERS)
        if not transfer.has_ended
        for backup in transfer.backups
    )
    return any(volume in volumes for volume in sources)


def must_wait(view: StoreView, operations: Operations, job: Job, now: float) -> bool:
    """Return whether a job must wait for another operation, or would pause a replica while another is down."""
    statuses = filter(None, (view.get(BACKUPS, status_id) for status_id in job.ids))
    return any(operations.wait(holds.of_backup(view, status, job.work), now) for status in statuses)


def jobs_to_start(
    view: StoreView, covered: Mapping[str, BackupSubject], running: Collection[Job], now: float
) -> list[Job]:
    """Return the due jobs for which there is capacity: requested ones first, then those that have waited longest.

    A service has only one backup running at a time, so that the members of a quorum are never paused together. A backup
    never waits for a read-back. A read-back waits for a backup of its volume, which may be deleting snapshots.
    """
    due = sorted(_due_jobs(view, covered, now), key=lambda job: _rank(view, job))
    jobs = list(running)
    for job in due:
        peers = [other for other in jobs if other.work is job.work]
        per_node = Counter(other.node_id for other in peers if not _is_slow_dump(view, other, now))
        has_capacity = per_node.total() < MAX_JOBS[job.work] and per_node[job.node_id] < MAX_JOBS_PER_NODE[job.work]
        if job.work is BackupWork.TRIAL:
            is_busy = _shares_data(job, jobs)
        else:
            is_busy = _shares_data(job, peers) or any(job.service_id == peer.service_id != "" for peer in peers)
        if has_capacity and not is_busy:
            jobs.append(dataclasses.replace(job, may_delete=job.may_delete and not _shares_data(job, jobs)))
    return jobs[len(running) :]


def _shares_data(job: Job, others: Collection[Job]) -> bool:
    return any(set(job.ids) & set(other.ids) for other in others)


def _is_slow_dump(view: StoreView, job: Job, now: float) -> bool:
    status = view.get(BACKUPS, job.ids[0]) if job.task_id else None
    return status is not None and 0 < status.backup.running_since <= now - SLOW_DUMP_S


def is_requested(view: StoreView, job: Job) -> bool:
    return any(_status(view, subject).work(job.work).is_requested for subject in job.covered)


def _rank(view: StoreView, job: Job) -> tuple[bool, bool, float]:
    works = [_status(view, subject).work(job.work) for subject in job.covered]
    return (
        not is_requested(view, job),
        job.work is BackupWork.TRIAL,
        min(work.next_at for work in works),
    )


def run_together(view: StoreView, status_id: str, work: BackupWork) -> list[BackupStatus]:
    """Return the statuses that one job updates. A backup covers all volumes of a replica; a read-back, only one."""
    covered, ids = coverage(view), [status_id]
    if work is BackupWork.BACKUP and status_id in covered:
        ids = [subject.id for subject in covered.values() if replica_key(subject) == replica_key(covered[status_id])]
    return list(filter(None, (view.get(BACKUPS, member_id) for member_id in ids)))


def replica_key(covered: BackupSubject) -> object:
    """Return a key that is the same for all volumes and directories that are saved together."""
    claim = covered.claim
    return covered.id if claim is None else (claim.service, claim.slot, claim.node_id)


def _due_jobs(view: StoreView, covered: Mapping[str, BackupSubject], now: float) -> Iterator[Job]:
    groups: dict[object, list[BackupSubject]] = {}
    for subject in covered.values():
        if not subject.problem and view.get(BACKUPS, subject.id) is not None:
            groups.setdefault(replica_key(subject), []).append(subject)
    operations = Operations(view)
    for group in groups.values():
        jobs = [_job(view, BackupWork.BACKUP, group)]
        jobs += (_job(view, BackupWork.TRIAL, [member]) for member in group if _status(view, member).latest is not None)
        for job in jobs:
            works = [_status(view, subject).work(job.work) for subject in job.covered]
            is_scheduled = any(work.next_at <= now for work in works)
            is_scheduled = is_scheduled or _follows_volumes(view, job, now) or _follows_repair(view, job, now)
            is_due = any(work.is_requested for work in works) or (is_scheduled and not job.obstacle)
            if is_due and not must_wait(view, operations, job, now):
                yield dataclasses.replace(job, may_delete=not _is_restored(view, job.ids))


def _follows_volumes(view: StoreView, job: Job, now: float) -> bool:
    """Return whether to back up the swarm's state now, because volumes were backed up or moved after its last backup.

    It waits for the volume backups that are still running, unless its last backup is older than `OVERDUE_AFTER_S`.
    """
    if job.node_id or job.work is not BackupWork.BACKUP:
        return False
    state = _status(view, job.covered[0])
    volumes = [backup for backup in view.all(BACKUPS) if backup.volume and backup.target == state.target]
    if state.backup.error or state.latest is None:
        return False
    saved_at = 0.0 if state.latest.is_dated_after(now) and state.backup.ended_at > now else state.latest.created_at
    is_behind = any(saved_at < volume.backup.ended_at <= now and not volume.backup.error for volume in volumes)
    moves = (transfer for transfer in view.all(VOLUME_TRANSFERS) if transfer.is_committed and not transfer.is_in_place)
    is_behind |= any(saved_at < move.updated_at <= now for move in moves)
    is_round_over = not any(volume.backup.running_since for volume in volumes)
    return is_behind and (is_round_over or now >= state.backup.ended_at + OVERDUE_AFTER_S)


def _follows_repair(view: StoreView, job: Job, now: float) -> bool:
    """Return whether a backup job covers a volume that had shrunk, and whose data a transfer has replaced since.

    Until the new data is backed up, users would still be advised to restore the volume.
    """
    shrunk = (status for subject in job.covered if (status := _status(view, subject)).shrinkage)
    return job.work is BackupWork.BACKUP and any(
        transfer.is_committed
        and (status.source or status.volume) in transfer.volumes
        and status.backup.ended_at < transfer.updated_at <= now
        for status in shrunk
        for transfer in view.all(VOLUME_TRANSFERS)
    )


def _job(view: StoreView, work: BackupWork, group: list[BackupSubject]) -> Job:
    service, claim = group[0].service, group[0].claim
    if service is None or claim is None:
        return Job(work, tuple(group))
    node = view.get(NODES, claim.node_id)
    if not is_reachable(node):
        obstacle = f"node {claim.node_name}, which has the data, is down or removed: see `swarmpy alert issues`"
        return Job(work, tuple(group), obstacle=obstacle)
    if work is BackupWork.TRIAL or not any(subject.is_dumped for subject in group):
        return Job(work, tuple(group))
    if any(subject.is_cluster for subject in group):
        primary = primary_task(view, service.id)
        if primary is None or primary.slot != claim.slot:  # a standby may lag, or belong to an earlier history
            obstacle = f"{service.name} has no primary for the dump: see `swarmpy service ps {service.name}`"
            return Job(work, tuple(group), obstacle=obstacle)
    for task in view.find(TASKS, "slot", f"{service.id}/{claim.slot or node.id}"):
        if task.state is TaskState.RUNNING and task.is_wanted and task.node_id == node.id:
            return Job(work, tuple(group), task_id=task.id)
    replica = f"{service.name}.{claim.slot or node.name}"
    obstacle = f"{replica} has no running task for the dump: see `swarmpy service ps {service.name}`"
    return Job(work, tuple(group), obstacle=obstacle)


def _status(view: StoreView, covered: BackupSubject) -> BackupStatus:
    status = view.get(BACKUPS, covered.id)
    assert status is not None, "only what has a status is planned"
    return status
