"""Checks of a service's backup settings against the cluster's targets and its earlier backups."""

from __future__ import annotations

from swarmpy.errors import not_found
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.access.visibility import unfiltered, visible
from swarmpy.manager.backups.targets import all_targets
from swarmpy.manager.store.tables import BACKUPS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.storage.changes.protection import check_retention, protection_warnings
from swarmpy.model.storage.mount_records import mounts_of


def check_backups(view: StoreView, before: ServiceSpec | None, spec: ServiceSpec, deploy_id: str) -> list[str]:
    """Check the backup settings of a service that is being created or updated, and return warnings about them.

    Raises:
        SwarmError: NOT_FOUND if the spec names an unknown backup target. A stack deploy gets only a warning, since its
            file may also be meant for other swarms.
    """
    if not deploy_id:  # a deploy's dry run has checked it, and its rollback may restore any retention
        check_retention(before, spec)
    if not deploy_id and all_targets(unfiltered(view)) and (problem := _unknown_target(view, before, spec)):
        raise not_found(problem)
    return backup_warnings(view, before, spec)


def backup_warnings(view: StoreView, before: ServiceSpec | None, spec: ServiceSpec) -> list[str]:
    """Return what the user should know about the protection of a service's data when `spec` replaces `before`."""
    warnings = protection_warnings(before, spec, by_admin=current_caller().is_admin)
    if problem := _unknown_target(view, before, spec):
        warnings.append(f"it gets no backups, because {problem}")
    if before is None and spec.backup is None:
        sources = {record.source for record in mounts_of(spec.task).backed_up}
        for status in visible(view).all(BACKUPS) if sources else ():
            if status.latest and (status.service == spec.name or (status.volume in sources and not status.schedule)):
                fix = "set --backup-schedule or `x-swarmpy.backup`"
                return [*warnings, f"volume {status.volume} used to be backed up, but is not now: {fix}"]
    return warnings


def _unknown_target(view: StoreView, before: ServiceSpec | None, spec: ServiceSpec) -> str:
    if spec.backup is None or (before and before.backup and before.backup.target == spec.backup.target):
        return ""
    name, names = spec.backup.target, [target.name for target in all_targets(unfiltered(view))]
    if name in names or (names and not name):
        return ""
    choice = f"use {' or '.join(names)}, or " if names else ""
    return f"there is no backup target{name and ' '}{name}: {choice}have an admin run `swarmpy backup target add`"
