"""The issues of backups: missing, failed, overdue and shrunk ones, and failed trial restores. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.alerts.silent_nodes import SWARM
from swarmpy.manager.policy import remedies
from swarmpy.manager.store.tables import BACKUP_TARGETS, BACKUPS, SERVICES, Table
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.written_data import status_of, written_data
from swarmpy.model.alerts.issues import ClusterIssue, Condition, Remedy, Severity, issue_key
from swarmpy.model.states import MountType
from swarmpy.model.storage.backup import BackupStatus, BackupWork, Omission
from swarmpy.model.storage.backup_target import Ownership
from swarmpy.model.storage.engines import database_mounts, is_database_path
from swarmpy.model.storage.volume_claim import VolumeClaim
from swarmpy.model.workload.update_defaults import is_database
from swarmpy.util.units import human_duration


def backup_issues(view: StoreView, now: float) -> Iterator[ClusterIssue]:
    """Yield the issues of all backups.

    An issue with a volume's backup belongs to the volume's service. An issue with a backup of the swarm's state belongs
    to the backup target.
    """
    yield from _directory_issues(view)
    yield from _narrowing_issues(view)
    for status in view.all(BACKUPS):
        kind, name = ("service", status.service) if status.volume else ("target", status.target)
        table: Table[Any] = SERVICES if status.volume else BACKUP_TARGETS
        owner = next(iter(view.find(table, "name", name)), None)
        if owner is None or not status.schedule:
            continue
        for condition, summary, found, since in _problems(view, status, now):
            yield ClusterIssue(
                key=issue_key(condition, status.id),
                severity=(Severity.CRITICAL if condition is Condition.BACKUP_DIVERGED else Severity.WARNING).value,
                kind=kind,
                object_id=owner.id,
                name=name,
                summary=f"{kind} {name} {summary}",
                cause=found.cause,
                fix=found.fix,
                since=since,
                condition=condition.value,
                remedies=found.remedies,
            )


def _directory_issues(view: StoreView) -> Iterator[ClusterIssue]:
    """Yield an issue for each database in a node's directory or file that no backup policy has covered or excluded."""
    for service in view.all(SERVICES):
        paths = [mount.source for mount in service.spec.task.container.mounts if mount.type is MountType.BIND]
        has_policy = service.spec.backup is not None
        may_have_data = paths and (has_policy or is_database(service.spec) or any(map(is_database_path, paths)))
        if not may_have_data or service.spec.mode.kind.is_job:
            continue
        mounts = database_mounts(service.effective_spec) if is_database(service.spec) else []
        for data in written_data(view, service):
            is_database_file = data.claim.is_local_file and is_database_path(data.source)
            has_database = is_database_file or (data.claim.is_local and data.mount in mounts)
            if has_policy and data.omission is Omission.UNTIL_DEPLOY and data.claim.is_local:
                what, fix = "a directory", "once the upgrade is finalized, deploy it again; or exclude the directory"
            elif not has_policy and has_database and not _is_saved(view, data.claim):
                what, fix = "its database", "unless you back it up in another way, set `x-swarmpy.backup`"
            else:
                continue
            yield ClusterIssue(
                key=issue_key(Condition.BACKUP_MISSING, service.id),
                severity=Severity.WARNING.value,
                kind="service",
                object_id=service.id,
                name=service.name,
                summary=f"service {service.name} has no backup of {what}",
                cause=f"its data is in {data.claim.location}, which no backup covers",
                fix=fix,
                condition=Condition.BACKUP_MISSING.value,
            )
            break


def _narrowing_issues(view: StoreView) -> Iterator[ClusterIssue]:
    """Yield an issue for each volume whose backups a deployer has narrowed, also if its service is gone since."""
    for status in view.all(BACKUPS):
        if status.guard is None or not (narrowings := status.guard.narrowings):
            continue
        service = next(iter(view.find(SERVICES, "name", status.service)), None)
        accept = remedies.accept_narrowing(status.volume)
        yield ClusterIssue(
            key=issue_key(Condition.BACKUP_NARROWED, status.id),
            severity=Severity.WARNING.value,
            kind="service" if service else SWARM,
            object_id=service.id if service else SWARM,
            name=service.name if service else SWARM,
            summary=f"a deployer has narrowed the backups of {status.label}",
            cause="; ".join(narrowings),
            fix=f"undo the change if it was not intended, and have an admin run {accept.quoted}; until then, the last "
            "backup from before it is kept",
            condition=Condition.BACKUP_NARROWED.value,
            remedies=(accept,),
        )


def _is_saved(view: StoreView, claim: VolumeClaim) -> bool:
    return (status := status_of(view, claim)) is not None and bool(status.schedule)


def restore_advice(view: StoreView, claims: Iterable[VolumeClaim], now: float) -> IssueAdvice | None:
    """Return advice on restoring a replica's lost data, and on which writes that loses; None without backups."""
    found = (status_of(view, claim) for claim in sorted(claims, key=lambda claim: claim.source))
    statuses = list({status.id: status for status in found if status and status.latest}.values())
    if not statuses:
        return None
    restore = remedies.restore_volumes(status.volume for status in statuses)
    when = "from before it shrank" if any(status.shrinkage for status in statuses) else _age(statuses[0], now)
    fix = f"have an admin run {restore.quoted}, which loses the writes since its backup {when}"
    return IssueAdvice("", fix, (restore,))


def _problems(view: StoreView, status: BackupStatus, now: float) -> Iterator[tuple[Condition, str, IssueAdvice, float]]:
    """Yield each issue of a backup status as a tuple of its condition, summary, advice and start time."""
    label, ended_at = status.label, status.backup.ended_at
    last = "there is no backup yet"
    if status.latest:
        last = f"the last {'' if status.shrinkage else 'good '}backup was made {_age(status, now)}"
    retry, commands = _retry(view, status)
    if status.has_diverged:
        yield Condition.BACKUP_DIVERGED, f"has two histories of backups of {label}", _for_divergence(status), 0.0
    if status.latest and status.shrinkage:
        yield Condition.BACKUP_SHRUNK, f"has much less data in {label}", _for_shrinkage(status), 0.0
    if status.omission_error:
        cause, _, fix = status.omission_error.partition(": ")
        yield Condition.BACKUP_MISSING, f"has no backup of {label}", IssueAdvice(cause, fix), 0.0
    if error := status.problem or status.backup.error:
        found = IssueAdvice(error, f"{retry}; {last}", commands)
        yield Condition.BACKUP_FAILED, f"failed to back up {label}", found, ended_at
    elif status.image_error:
        found = IssueAdvice(status.image_error, retry, commands)
        yield Condition.BACKUP_FAILED, "lacks swarm images that are in use", found, ended_at
    elif status.retention_error:
        forever = "--backup-keep forever"
        if not status.volume:
            forever = f"swarmpy backup target update --keep-state forever {status.target}"
        found = IssueAdvice(status.retention_error, f"{retry}; for an append-only target, use `{forever}`", commands)
        yield Condition.BACKUP_FAILED, f"cannot delete the expired backups of {label}", found, ended_at
    if now >= status.overdue_at:
        found = IssueAdvice(last, retry, commands) if status.problem or status.is_barred else _for_overdue(status, last)
        yield Condition.BACKUP_OVERDUE, f"has an overdue backup of {label}", found, status.overdue_at
    if status.trial.error:
        verify = remedies.run_backup(status, BackupWork.TRIAL)
        found = IssueAdvice(
            status.trial.error, f"fix that, and run {verify.quoted}", () if status.problem else (verify,)
        )
        yield Condition.BACKUP_UNVERIFIED, f"failed the trial restore of {label}", found, status.trial.ended_at


def _retry(view: StoreView, status: BackupStatus) -> tuple[str, tuple[Remedy, ...]]:
    """Return advice on how to get the next backup made, and the commands that the advice quotes.

    The advice never suggests taking over a backup target that an unrelated or a newer swarm owns, because only a person
    can know which swarm should own the target.
    """
    if status.is_barred:
        accept = remedies.accept_backups(status.volume)
        return f"have an admin run {accept.quoted}", (accept,)
    target = next(iter(view.find(BACKUP_TARGETS, "name", status.target)), None)
    if target is not None and target.is_read_only and target.ownership not in (Ownership.LOST, Ownership.FOREIGN):
        resume = remedies.resume_backups(target)
        return f"have an admin run {resume.quoted} to {resume.description}", (resume,)
    run = remedies.run_backup(status)
    return f"fix that, and run {run.quoted}", () if status.problem else (run,)


def _for_divergence(status: BackupStatus) -> IssueAdvice:
    accept = remedies.choose_own_history(status)
    cause = f"a copy of this swarm, such as a cloned server, also makes backups in {status.target}"
    fix = f"shut down the copy, and have an admin run {accept.quoted} in the real swarm"
    return IssueAdvice(cause, f"{fix}; until then, no backup expires, and a restore needs --backup", (accept,))


def _for_shrinkage(status: BackupStatus) -> IssueAdvice:
    restore, accept = remedies.restore_volumes([status.volume]), remedies.accept_backups(status.volume)
    fix = f"if it is, have an admin run {restore.quoted}, and otherwise {accept.quoted}"
    return IssueAdvice(status.shrinkage, f"{fix}; until then, no earlier backup expires", (restore, accept))


def _for_overdue(status: BackupStatus, last: str) -> IssueAdvice:
    run = remedies.run_backup(status)
    if not status.backup.running_since:
        return IssueAdvice(last, f"run {run.quoted}, which reports what is in the way", (run,))
    cancel = remedies.cancel_backup(status, BackupWork.BACKUP)
    fix = f"if it hangs, run {cancel.quoted}, and then {run.quoted}"
    return IssueAdvice(f"{last}, and the present one is still running", fix, (cancel,))


def _age(status: BackupStatus, now: float) -> str:
    assert status.latest is not None
    return f"{human_duration(max(0.0, now - status.latest.created_at)).lower()} ago"
