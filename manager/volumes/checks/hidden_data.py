"""The guard against a spec that puts empty storage or sent files where a service has its data.

`swarmpy/model/storage/changes/replaced_mounts.py` compares the specs, and the claims say which storage has data.
Rollbacks do not pass through this guard.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterator
from typing import Final

from msgspec.structs import replace

from swarmpy.errors import Problem
from swarmpy.manager.access.admission import may_bind
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.policy.history import earlier_versions
from swarmpy.manager.store.tables import BACKUPS, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.data_moves import replica_data, with_known_volumes
from swarmpy.manager.volumes.data_users import DataUsers
from swarmpy.manager.volumes.location import claims_by, newest_first
from swarmpy.manager.volumes.written_data import written_data
from swarmpy.model.spec.service_spec import STACK_LABEL, Mount, ServiceSpec
from swarmpy.model.states import MountType, TaskState
from swarmpy.model.storage.backup_scope import dumped_mounts, moves_as_dump
from swarmpy.model.storage.changes.replaced_mounts import Storage, keeping_edit, replaced_mounts, storage_by_target
from swarmpy.model.storage.engines import is_scratch
from swarmpy.model.storage.image_volumes import is_image_volume, volume_name
from swarmpy.model.storage.mount_records import Origin, describe_mount, has_disposable_data
from swarmpy.model.storage.volume import PROJECT_PATH_LABEL
from swarmpy.model.storage.volume_claim import VolumeClaim, source_label
from swarmpy.model.workload.service import Service

_IMAGE_VOLUME_SUFFIX: Final = re.compile(r"(-[A-Za-z0-9]*-[0-9a-f]{8})(-\d+)?")


def hidden_data_problems(
    view: StoreView, spec: ServiceSpec, before: Service | None, empty_directories: Collection[str]
) -> list[Problem]:
    """Return a problem for each mount of `spec` that would hide data. `view` must include the rows of all stacks.

    Args:
        empty_directories: the paths in which no node has files. Any other directory may have been filled by hand.
    """
    replaced = [] if before is None else list(_replaced_data(view, spec, before, empty_directories))
    return replaced or list(_unmounted_data(view, spec, before) if STACK_LABEL in spec.labels else ())


def _replaced_data(
    view: StoreView, spec: ServiceSpec, service: Service, empty_directories: Collection[str]
) -> Iterator[Problem]:
    before = service.effective_spec
    for old, new in replaced_mounts(before, spec, service.id):
        is_move = moves_as_dump(before, spec) and any(record.mount == old for record in dumped_mounts(before))
        if _is_ready_to_move(view, service, new) if is_move else _is_undo(view, service, new):
            continue
        what = _describe_if_empty(view, spec, before, old, new.mount, empty_directories)
        if is_move and not what:  # the volume is left from an earlier move
            what = "outdated data"
        if what and (location := _data_location(view, service, old)):
            consent = f"run `swarmpy service rm {spec.name}` first"
            if is_move:
                consent += "; to move it, back it up, stop its clients, deploy only it, and restore the dump"
            elif new.mount is not None and new.is_from_project:
                consent += ", and mount a new named volume"
            elif new.mount is not None and describe_mount(new.mount).path:
                consent += "; to move it, stop the service and copy the files first"
            yield Problem(
                new.field,
                f"{spec.name} would start with {what} at {new.target}, while its data is in {location}: to keep the "
                f"data, {keeping_edit(service.stack, old)}; to start without it, {consent}",
            )


def _is_ready_to_move(view: StoreView, service: Service, new: Storage) -> bool:
    """Return whether a database has a dump to restore, and no client that would find it empty or outdated meanwhile.

    Undoing a move needs no dump, since the new database may never have worked.
    """
    statuses = (view.get(BACKUPS, data.name) for data in written_data(view, service))
    has_dump = any(status and status.latest and status.latest.is_stream for status in statuses)
    return (has_dump or _is_undo(view, service, new)) and not DataUsers(view, ()).has_running_client(service)


def _is_undo(view: StoreView, service: Service, new: Storage) -> bool:
    """Return whether the service had this storage before its last change, or in its previous version."""
    specs = (service.previous_spec, *(entry.spec for entry in earlier_versions(view, service.id)[:1]))
    earlier = (storage_by_target(spec, service.id).get(new.target) for spec in specs if spec is not None)
    return any(storage is not None and storage.identity == new.identity for storage in earlier)


def _describe_if_empty(
    view: StoreView,
    spec: ServiceSpec,
    before: ServiceSpec,
    old: Mount,
    new: Mount | None,
    empty_directories: Collection[str],
) -> str:
    """Describe the storage that replaces `old`. Return an empty string if it may have the data."""
    if new is None:
        return "the project's files"
    record = describe_mount(new)
    if directory := record.path:
        is_empty = directory in empty_directories and directory != describe_mount(old).path
        return f"the empty directory {directory}" if is_empty else ""
    if record.origin is Origin.TMPFS:
        return "an empty tmpfs"
    path = new.labels.get(PROJECT_PATH_LABEL)
    if path and (new.source == old.source or "subpath" in new.options):
        return f"another part of the volume for {path}"
    # A volume that the service already mounts at another path has that path's data.
    if is_image_volume(old) and any(mount.source == new.source for mount in before.task.container.mounts):
        return f"the volume {new.source}"
    if _claims(view, spec, new):
        return ""
    return f"a new, empty volume for {path}" if path else f"the new, empty volume {new.source}"


def _data_location(view: StoreView, service: Service, mount: Mount) -> str:
    """Return where the data of a deployed mount is; empty if it has none."""
    record = describe_mount(mount)
    if record.origin is Origin.NODE and is_scratch(record.source):
        return ""
    if not service.spec.mode.kind.is_global and not record.is_remote:
        claims = _claims(view, service.effective_spec, mount)
        return next((claim.location for claim in claims if not claim.is_released), "")
    # Global services and volumes on file servers have no claims. Only tasks that never started rule out data.
    tasks = view.find(TASKS, "service_id", service.id)
    has_run = not tasks or any(task.state is TaskState.RUNNING or task.exit_code is not None for task in tasks)
    return source_label(mount.source) if has_run else ""


def _claims(view: StoreView, spec: ServiceSpec, mount: Mount) -> list[VolumeClaim]:
    """Return the claims on the data in a mount, with the replicas' own first. The service may have no replicas."""
    task = replace(spec.task, container=replace(spec.task.container, mounts=(mount,)))
    only = replace(spec, task=task, mode=replace(spec.mode, replicas=max(spec.mode.replicas, 1)))
    implied = {other.source for other in with_known_volumes(view, only).task.container.mounts} - {mount.source}
    own = [data.claim for data in replica_data(view, only) if data.claim.source not in implied]
    # A renamed service has no claims until it runs. Another stack's directory of that name may be on another node.
    prefix = "" if describe_mount(mount).volume else f"{spec.labels.get(STACK_LABEL)}_".casefold()
    stored = claims_by(view, "volume", mount.source)
    return own + newest_first(claim for claim in stored if claim.has_data and claim.service.startswith(prefix))


def _unmounted_data(view: StoreView, spec: ServiceSpec, before: Service | None) -> Iterator[Problem]:
    """Yield a problem for each new project volume, if the service has earlier data that the spec does not mount.

    The user has not asked for a new volume, so `./data` may well mean that data. This also holds after `stack rm`.
    """
    deployed = {mount.source for mount in before.spec.task.container.mounts} if before else set()
    for new in () if has_disposable_data(spec) else storage_by_target(spec).values():
        mount = new.mount
        if mount is None or not new.is_from_project or mount.source in deployed or _claims(view, spec, mount):
            continue
        if (before is None or not _is_undo(view, before, new)) and (claims := _unmounted_claims(view, spec)):
            choices = "; ".join(_offer(view, spec.labels[STACK_LABEL], claim, mount) for claim in claims)
            yield Problem(
                new.field,
                f"{mount.labels[PROJECT_PATH_LABEL]} would become a new, empty volume, while {spec.name} has data that "
                f"it would not mount: {choices}; to start empty, mount a new named volume",
            )


def _unmounted_claims(view: StoreView, spec: ServiceSpec) -> list[VolumeClaim]:
    """Return the newest claim on each volume and directory of the service that the spec lacks."""
    storage = storage_by_target(spec)
    mounts = [new.mount for new in storage.values() if new.mount is not None]
    mounted = {claim.source for mount in mounts for claim in _claims(view, spec, mount)}
    # An image volume is in no spec. It is mounted again, unless the spec has something else at its path.
    covered = {volume_name(spec.labels[STACK_LABEL], spec.name, target) for target in storage} - mounted
    found: dict[str, VolumeClaim] = {}
    for claim in newest_first(claims_by(view, "service", spec.name.casefold())):
        match = claim.source.startswith(spec.name) and _IMAGE_VOLUME_SUFFIX.fullmatch(claim.source, len(spec.name))
        is_mounted = claim.source in mounted or (match and spec.name + match[1] not in covered)
        if claim.has_data and not (
            is_mounted or claim.is_released or (claim.is_directory and is_scratch(claim.source))
        ):
            found.setdefault(claim.source, claim)
    return list(found.values())


def _offer(view: StoreView, stack: str, claim: VolumeClaim, new: Mount) -> str:
    """Return how to mount a claim's data in place of `new`, without naming a directory that the caller may not use."""
    if claim.is_directory and not may_bind(view, current_caller(), stack, claim.source):
        return "to keep the data in a node's directory, ask an admin"
    kind = MountType.BIND if claim.is_directory else MountType.VOLUME
    return f"to keep {claim.location}, {keeping_edit(stack, replace(new, type=kind, source=claim.source))}"
