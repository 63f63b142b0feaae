"""What protects a service's data (backups, the volume affinity `require`, `at_most_one`), and the ways to lose it.

Backups are often turned on by a command, so the stack file, or the version that a rollback restores, may lack them.
Deploys and rollbacks therefore keep the backup policy, and a rollback also keeps `at_most_one`. Every other change that
weakens the protection gets a warning.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.errors import invalid
from swarmpy.model.spec.backup_policy import BackupPolicy, format_keep
from swarmpy.model.spec.schedule import next_run_after
from swarmpy.model.spec.service_spec import Schedule, ServiceSpec
from swarmpy.model.states import UpdateOrder, VolumeAffinity
from swarmpy.model.storage.backup_scope import has_data_to_save, is_excluded, saved_mounts
from swarmpy.model.storage.mount_records import Locality, mounts_of
from swarmpy.model.storage.volume_claim import source_label
from swarmpy.model.validate.at_most_one import check_at_most_one
from swarmpy.model.validate.backup import check_backup


def keep_backups(present: ServiceSpec, restored: ServiceSpec) -> ServiceSpec:
    """Return `restored` with the backup policy of `present`, if `restored` has none and the policy is valid for it."""
    if restored.backup is not None or present.backup is None:
        return restored
    kept = replace(restored, backup=present.backup)
    return restored if any(check_backup(kept)) else kept


def keep_at_most_one(present: ServiceSpec, restored: ServiceSpec) -> ServiceSpec:
    """Return `restored`, with `at_most_one` set if either spec has it, unless `restored` needs two tasks at once.

    The restored settings include the replica count, which a rollback may have taken from the present spec.
    """
    kept = replace(restored, at_most_one=present.at_most_one or restored.at_most_one)
    return replace(restored, at_most_one=False) if kept.release.has_canary or any(check_at_most_one(kept)) else kept


def backup_interval_s(policy: BackupPolicy) -> float:
    """Return the time between two backups. Raises INVALID_ARGUMENT if the schedule is not valid."""
    schedule = Schedule(cron=policy.schedule)
    first_at = next_run_after(schedule, 0.0)
    return next_run_after(schedule, first_at) - first_at


def check_retention(before: ServiceSpec | None, spec: ServiceSpec) -> None:
    """Raise INVALID_ARGUMENT for a new retention such as `6m`, which restic reads as months and swarmpy as minutes."""
    policy, old = spec.backup, before.backup if before else None
    if policy is None or (old is not None and old.keep_s == policy.keep_s):
        return
    minutes, seconds = divmod(policy.keep_s, 60)
    if not seconds and minutes % 60 and policy.keep_s < backup_interval_s(policy):
        raise invalid(
            f"backups would be kept for {minutes:.0f} minutes, which is less than the time between two: write "
            f"{minutes * 30:.0f}d for {minutes:.0f} months"
        )


def protection_warnings(before: ServiceSpec | None, spec: ServiceSpec, *, by_admin: bool = True) -> list[str]:
    """Return warnings if a new or changed spec protects its data less than before, or less than it appears to."""
    known = () if before is None else set(_hazards(before))
    return [
        *(() if before is None else _losses(before, spec, by_admin)),
        *(hazard for hazard in _hazards(spec) if hazard not in known),
    ]


def _losses(before: ServiceSpec, spec: ServiceSpec, by_admin: bool) -> Iterator[str]:
    if before.at_most_one and not spec.at_most_one:
        yield "it is no longer limited to at most one task, so two copies can run at once: see --at-most-one"
    old, new = before.backup, spec.backup
    if old is not None and new is None:
        yield "its backups are turned off; the existing ones stay, and --backup-schedule turns them on again"
    elif old is not None and new is not None and new.keep_s and not 0 < old.keep_s <= new.keep_s:
        shorter, longer = format_keep(new.keep_s), format_keep(old.keep_s)
        if by_admin:
            yield f"its next backup deletes those older than {shorter}; the retention was {longer}"
        else:
            yield f"new backups are kept for only {shorter}; the existing ones keep their retention of {longer}"
    was, now = (version.task.placement.volume_affinity for version in (before, spec))
    is_required = now is VolumeAffinity.REQUIRE or (not now and new is not None)
    if was is VolumeAffinity.REQUIRE and not is_required and mounts_of(spec.task).local:
        yield "its volume affinity is no longer require, so a replica may start without its data: see --volume-affinity"


def _hazards(spec: ServiceSpec) -> Iterator[str]:
    if (policy := spec.backup) is None or not has_data_to_save(spec):
        return
    if 0 < policy.keep_s < backup_interval_s(policy):
        yield (
            f"backups are kept for {format_keep(policy.keep_s)}, which is less than the time between two, so only the "
            "newest three remain: keep them longer, such as 180d for six months"
        )
    for record in mounts_of(spec.task).local:
        if record.locality is Locality.DEVICE and not is_excluded(policy.exclude, spec, record):
            yield (
                f"{record.source} is not backed up, because it mounts a device: mount that on the node and use its "
                "directory, or exclude the volume"
            )
    covered = saved_mounts(spec)
    if covered and UpdateOrder.START_FIRST in (spec.update.order, spec.rollback.order):
        yield (
            f"with the order start-first, two tasks write to {source_label(covered[0].source)} during an update, which "
            "corrupts a database: use stop-first, unless the application allows several writers"
        )
