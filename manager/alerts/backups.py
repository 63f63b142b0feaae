"""The issues of backups: missing, failed, overdue and shrunk ones, and those that fail their checks. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.alerts.findings import SWARM, Owner, new_issue
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.policy import remedies
from swarmpy.manager.policy.primaries import primary_task
from swarmpy.manager.store.tables import BACKUP_TARGETS, BACKUPS, SERVICES, Table
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.users import claimed_mount, running_member
from swarmpy.manager.volumes.written_data import status_of, written_data
from swarmpy.model.alerts.issues import ClusterIssue, Condition, Remedy, Severity
from swarmpy.model.storage.backup import BackupStatus, BackupWork, Omission
from swarmpy.model.storage.backup_target import Ownership
from swarmpy.model.storage.engines import is_database_path
from swarmpy.model.storage.mount_records import Sharing, database_mounts, mounts_of
from swarmpy.model.storage.volume_claim import VolumeClaim
from swarmpy.model.workload.update_defaults import is_database
from swarmpy.util.units import human_duration


def backup_issues(observed: Observations) -> Iterator[ClusterIssue]:
    """Yield the issues of all backups.

    An issue with a volume's backup belongs to the volume's service. An issue with a backup of the swarm's state belongs
    to the backup target.
    """
    view = observed.view
    yield from _directory_issues(view)
    yield from _narrowing_issues(view)
    for status in view.all(BACKUPS):
        kind, name = ("service", status.service) if status.volume else ("target", status.target)
        table: Table[Any] = SERVICES if status.volume else BACKUP_TARGETS
        owner = next(iter(view.find(table, "name", name)), None)
        if owner is not None and status.schedule:
            yield from _status_issues(view, Owner(kind, owner.id, name), status, observed.now)


def _directory_issues(view: StoreView) -> Iterator[ClusterIssue]:
    """Yield an issue for each database in a node's directory or file that no backup policy has covered or excluded."""
    for service in view.all(SERVICES):
        has_policy = service.spec.backup is not None
        if not mounts_of(service.spec.task).binds or service.spec.mode.kind.is_job:
            continue
        mounts = database_mounts(service.mounts.local) if is_database(service.spec) else []
        for data in written_data(view, service):
            is_database_file = data.claim.is_local_file and is_database_path(data.source)
            has_database = (
                is_database_file or data.claim.has_database or (data.claim.is_local and data.record in mounts)
            )
            if has_policy and data.omission is Omission.UNTIL_DEPLOY and data.claim.is_local:
                what, fix = "a directory", "once the upgrade is finalized, deploy it again; or exclude the directory"
            elif not has_policy and has_database and not _is_saved(view, data.claim):
                what, fix = "its database", "unless you back it up in another way, set `x-swarmpy.backup`"
            else:
                continue
            found = IssueAdvice(f"its data is in {data.claim.location}, which no backup covers", fix)
            condition = Condition.BACKUP_FAILED if has_policy else Condition.BACKUP_MISSING
            yield new_issue(condition, service, f"has no backup of {what}", found)
            break


def _narrowing_issues(view: StoreView) -> Iterator[ClusterIssue]:
    """Yield an issue for each volume whose backups a deployer has narrowed, also if its service is gone since."""
    for status in view.all(BACKUPS):
        if status.guard is None or not (narrowings := status.guard.narrowings):
            continue
        owner = next(iter(view.find(SERVICES, "name", status.service)), None) or SWARM
        accept = remedies.accept_narrowing(status.volume)
        fix = (
            f"undo the change if it was not intended, and have an admin run {accept.quoted}; until then, the last "
            "backup from before it is kept"
        )
        summary, found = (
            f"has narrowed the backups of {status.label}",
            IssueAdvice("; ".join(narrowings), fix, (accept,)),
        )
        yield new_issue(Condition.BACKUP_NARROWED, owner, summary, found, subject="a deployer", key_id=status.id)


def _is_saved(view: StoreView, claim: VolumeClaim) -> bool:
    return (status := status_of(view, claim)) is not None and bool(status.schedule)


def restore_advice(view: StoreView, claims: Sequence[VolumeClaim], now: float) -> IssueAdvice | None:
    """Return advice on restoring a replica's lost data, and on which writes that loses; None without backups.

    A standby is restored from its primary instead. Any other member may be, so it gets no restore as a remedy.
    """
    if (from_primary := _standby_advice(view, claims)) is not None:
        return from_primary
    found = (status_of(view, claim) for claim in sorted(claims, key=lambda claim: claim.source))
    statuses = list({status.id: status for status in found if status and status.latest}.values())
    if not statuses:
        return None
    restore = remedies.restore_volumes(status.volume for status in statuses)
    fix = f"have an admin run {restore.quoted}"
    if member := running_member(view, claims[0]):
        fix = f"unless it gets its data from other replicas such as {member}, {fix}"
    if any(status.shrinkage for status in statuses):
        return IssueAdvice("", f"{fix} with --backup, since the latest backup has shrunk")
    fix += f", which loses the writes since its backup {_age(statuses[0], now)}"
    return IssueAdvice("", fix, () if member else (restore,))


def _standby_advice(view: StoreView, claims: Sequence[VolumeClaim]) -> IssueAdvice | None:
    """Return the advice to start empty, if the claims are a replica's own, and another replica is the primary."""
    mounts = [claimed_mount(view, claim) for claim in claims]
    if not mounts or not all(mount and mount.sharing is Sharing.SLOT for mount in mounts):
        return None
    for service in view.find(SERVICES, "name", claims[0].service):
        if (primary := primary_task(view, service.id)) is not None and primary.slot != claims[0].slot:
            abandon_data = remedies.abandon_data_of(f"{service.name}.{claims[0].slot}")
            purpose = f"to let it copy the data of the primary, {service.name}.{primary.slot}"
            return IssueAdvice("", f"a deployer can run {abandon_data.quoted} {purpose}", (abandon_data,))
    return None


def _status_issues(view: StoreView, owner: Owner, status: BackupStatus, now: float) -> Iterator[ClusterIssue]:
    issue = partial(new_issue, key_id=status.id)
    label, ended_at = status.label, status.backup.ended_at
    last = "there is no backup yet"
    if status.latest:
        last = f"the last {'' if status.shrinkage else 'good '}backup was made {_age(status, now)}"
    retry, commands = _retry(view, status)
    if status.has_diverged:
        summary = f"has two histories of backups of {label}"
        yield issue(Condition.BACKUP_DIVERGED, owner, summary, _for_divergence(status), Severity.CRITICAL)
    if status.latest and status.shrinkage:
        yield issue(Condition.BACKUP_SHRUNK, owner, f"has much less data in {label}", _for_shrinkage(status))
    if error := status.problem or status.backup.error:
        found = IssueAdvice(error, f"{retry}; {last}", commands)
        yield issue(Condition.BACKUP_FAILED, owner, f"failed to back up {label}", found, since=ended_at)
    elif status.omission_error:
        cause, _, fix = status.omission_error.partition(": ")
        yield issue(Condition.BACKUP_FAILED, owner, f"has no backup of {label}", IssueAdvice(cause, fix))
    elif status.image_error:
        found = IssueAdvice(status.image_error, retry, commands)
        yield issue(Condition.BACKUP_FAILED, owner, "lacks swarm images that are in use", found, since=ended_at)
    elif status.retention_error:
        forever = "--backup-keep forever"
        if not status.volume:
            forever = f"swarmpy backup target update --keep-state forever {status.target}"
        found = IssueAdvice(status.retention_error, f"{retry}; for an append-only target, use `{forever}`", commands)
        yield issue(
            Condition.BACKUP_FAILED, owner, f"cannot delete the expired backups of {label}", found, since=ended_at
        )
    if now >= status.overdue_at:
        found = IssueAdvice(last, retry, commands) if status.problem or status.is_barred else _for_overdue(status, last)
        yield issue(
            Condition.BACKUP_OVERDUE, owner, f"has an overdue backup of {label}", found, since=status.overdue_at
        )
    if status.trial.error:
        verify = remedies.run_backup(status, BackupWork.TRIAL)
        found = IssueAdvice(
            status.trial.error, f"fix that, and run {verify.quoted}", () if status.problem else (verify,)
        )
        summary = f"failed the read-back of {label}"
        yield issue(Condition.BACKUP_UNVERIFIED, owner, summary, found, since=status.trial.ended_at)
    elif status.test is not None and status.test_error:
        run, verify = remedies.run_backup(status), remedies.run_backup(status, BackupWork.TRIAL)
        fix = (
            f"fix that, and run {run.quoted} and {verify.quoted}; if the server cannot start without a network, set "
            "`test: false` in `x-swarmpy.backup`"
        )
        found = IssueAdvice(status.test_error, fix, () if status.problem else (run, verify))
        summary = f"failed the restore test of {label}"
        yield issue(Condition.BACKUP_UNVERIFIED, owner, summary, found, since=status.test.tested_at)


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
    fix = f"if it is, have an admin run {restore.quoted} with --backup, and otherwise {accept.quoted}"
    return IssueAdvice(status.shrinkage, f"{fix}; until then, no earlier backup expires", (accept,))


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
