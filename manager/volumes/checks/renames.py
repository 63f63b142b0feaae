"""Checks for a deploy that renames a service, so that a new service replaces a deployed one. Pure.

These need the whole stack file. `manager/volumes/checks/rename_checks.py` has the problems that a single spec reveals.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from itertools import product
from typing import Final

from swarmpy.model.deploys.stack_plan import Finding, PlanRequest, Severity
from swarmpy.model.old_formats import legacy_volumes
from swarmpy.model.spec.service_spec import STACK_LABEL, Mount, ServiceSpec
from swarmpy.model.storage.changes import renames
from swarmpy.model.storage.changes.replaced_mounts import keeping_edit, replaced_mounts
from swarmpy.model.storage.image_volumes import with_image_volumes
from swarmpy.model.storage.mount_records import describe_mount
from swarmpy.model.storage.volume_claim import source_label
from swarmpy.model.workload.service import Service

_MOUNTS: Final = "task.container.mounts"
_STAYS_DEPLOYED: Final = (
    "stays deployed although the file no longer has it: if it was renamed, deploy with --prune, which stops it first; "
    "if both are meant to run, keep both in the file"
)


def find_renames(
    request: PlanRequest, chosen: Sequence[ServiceSpec], deployed: Sequence[Service], empty_directories: Collection[str]
) -> list[Finding]:
    """Return an error or a warning for each renamed service that would run beside the old service, or lack its data.

    Args:
        chosen: the services to deploy.
        empty_directories: the paths in which no node has files.
    """
    declared, prune = [*(desired.spec for desired in request.services), *request.unchosen], request.prune
    declared_names, deployed_names = {spec.name for spec in declared}, {service.name for service in deployed}
    leftovers = [service.effective_spec for service in deployed if service.name not in declared_names]
    # Several files can each deploy part of one stack, so a deployed service that this file lacks may come from another
    # file. Assume that it came from this file only with `prune`, or if this file declares some other deployed service.
    is_same_file = prune or not declared_names.isdisjoint(deployed_names)
    severity, findings = Severity.ERROR if is_same_file else Severity.WARNING, []
    added = [spec for spec in declared if spec.name not in deployed_names]  # any of these may be the renamed service
    for new, old in product((spec for spec in chosen if spec.name not in deployed_names), leftovers):
        if not prune and renames.may_be_second_copy(old, new):
            findings.append(Finding(severity, new.name, _second_copy(old), "task.container.image"))
        for mount in () if prune else renames.contested_mounts(old, new):
            if renames.is_taken_over(mount, old, new, is_same_file=is_same_file):
                findings.append(Finding(Severity.ERROR, new.name, _two_writers(old, mount), _MOUNTS))
            elif describe_mount(mount).volume:
                findings.append(Finding(Severity.WARNING, new.name, _two_writers(old, mount), _MOUNTS))
        findings += (
            Finding(severity, new.name, _empty_start(old, mount), _MOUNTS)
            for mount in _replaced_data(old, new, empty_directories)
            if not any(_has_source(other, mount) for other in added if other.name != new.name)
        )
    return findings


def _replaced_data(old: ServiceSpec, new: ServiceSpec, empty_directories: Collection[str]) -> Iterator[Mount]:
    """Yield the volumes and directories of `old` in whose place `new`, with the same image, would have new storage."""
    if not renames.has_same_image(old, new) or new.mode.kind.is_job:
        return
    # The new service gets image volumes of its own.
    for mount, storage in replaced_mounts(old, with_image_volumes(new, legacy_volumes(old))):
        directory = "" if storage.mount is None else describe_mount(storage.mount).path
        if not directory or (directory in empty_directories and directory != describe_mount(mount).path):
            yield mount


def _has_source(spec: ServiceSpec, mount: Mount) -> bool:
    return not renames.is_per_service(mount) and any(
        other.source == mount.source for other in spec.task.container.mounts
    )


def _second_copy(old: ServiceSpec) -> str:
    return f"service {old.name} has the same image and may run at most one task, but {_STAYS_DEPLOYED}"


def _two_writers(old: ServiceSpec, mount: Mount) -> str:
    return f"service {old.name} also writes to {source_label(mount.source)}, and {_STAYS_DEPLOYED}"


def _empty_start(old: ServiceSpec, mount: Mount) -> str:
    return (
        f"{mount.target} would start empty, while service {old.name} has its data in {source_label(mount.source)}: "
        f"if that service was renamed, {keeping_edit(old.labels[STACK_LABEL], mount)}, and deploy with --prune; to "
        f"start empty, run `swarmpy service rm {old.name}` first"
    )
