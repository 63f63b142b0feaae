"""Keeps a deployed service's backups and its volume affinity `require` until a stack file explicitly turns them off."""

from __future__ import annotations

import dataclasses
from collections.abc import Iterable

from msgspec.structs import replace

from swarmpy.compose.convert import ConvertedStack
from swarmpy.compose.file_owners import owner_notes
from swarmpy.compose.order import StackService
from swarmpy.compose.service.container import child_mapping
from swarmpy.errors import precondition
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import VolumeAffinity
from swarmpy.model.storage.backup_scope import has_data_to_save
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.validate.backup import check_backup
from swarmpy.model.workload.service import Service


def keep_protection(stack: ConvertedStack, existing: Iterable[Service]) -> tuple[ConvertedStack, list[str]]:
    """Keep the deployed services' backup and volume affinity settings where the stack file does not mention them.

    Return the resulting stack, and a note for each setting that was kept.

    Raises:
        SwarmError: FAILED_PRECONDITION if a service still has volumes, but its backup settings no longer fit them.
    """
    deployed, services, notes = {service.name: service.spec for service in existing}, [], list[str]()
    for service in stack.services:
        spec = service.spec
        if (before := deployed.get(spec.name)) is not None:
            notes += owner_notes(spec, before)
            if _keeps_backups(service, before):
                spec = replace(spec, backup=before.backup)
                _check_fit(spec)
                notes.append(_note(spec, "backups", "backup", "{schedule: none}"))
            if _keeps_affinity(service.mounted_spec, before):
                placement = replace(spec.task.placement, volume_affinity=VolumeAffinity.REQUIRE)
                spec = replace(spec, task=replace(spec.task, placement=placement))
                notes.append(_note(spec, "volume affinity require", "volume_affinity", "prefer"))
        services.append(dataclasses.replace(service, spec=spec))
    return dataclasses.replace(stack, services=services), notes


def _keeps_backups(service: StackService, before: ServiceSpec) -> bool:
    task = service.spec.task
    is_mentioned = service.node is not None and "backup" in child_mapping(service.node.mapping, "x-swarmpy")
    has_data = has_data_to_save(service.spec) and task.placement.volume_affinity is not VolumeAffinity.NONE
    return before.backup is not None and has_data and not is_mentioned


def _keeps_affinity(spec: ServiceSpec, before: ServiceSpec) -> bool:
    was_required = before.task.placement.volume_affinity is VolumeAffinity.REQUIRE
    return was_required and not spec.task.placement.volume_affinity and bool(mounts_of(spec.task).local)


def _check_fit(spec: ServiceSpec) -> None:
    for problem in check_backup(spec):
        raise precondition(
            f"service {spec.name} has backup settings that conflict with the stack file ({problem.message}). "
            "Put new settings in `x-swarmpy.backup`, or turn backups off there with `{schedule: none}`"
        )


def _note(spec: ServiceSpec, what: str, key: str, off: str) -> str:
    return f"{spec.name} keeps its {what}, which the file lacks: add `x-swarmpy.{key}`, or opt out with `{off}` there"
