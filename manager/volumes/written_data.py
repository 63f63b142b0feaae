"""The volumes and directories that a service writes to, and which of them its backups leave out. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from swarmpy.manager.store.tables import BACKUPS, NODES, SERVICE_VERSIONS, SERVICES, STACK_DEPLOYS, TASKS
from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.manager.volumes.location import claims_by, locate, mounts_by_source, newest_first
from swarmpy.manager.volumes.users import claimed_mount
from swarmpy.model.states import TaskState
from swarmpy.model.storage.backup import BackupStatus, Omission
from swarmpy.model.storage.backup_scope import (
    copy_backup_name,
    directory_backup_name,
    dumped_mounts,
    excluded_patterns,
    is_dumped_cluster,
    is_excluded,
)
from swarmpy.model.storage.mount_records import MountRecord, mounts_of
from swarmpy.model.storage.mounts import is_system_path
from swarmpy.model.storage.volume_claim import VolumeClaim, claim_id
from swarmpy.model.workload.service import Service


@dataclass(frozen=True, slots=True)
class WrittenData:
    """A volume or directory to which a replica has written on one node.

    Attributes:
        name: the name of its backups, unless other nodes have their own copies. A cluster's members share one.
        source: the volume's name, or the path on the node, also for a volume that mounts one.
        exclude: the patterns of the files that the service's backups leave out.
        omission: why the service's backups leave out all of it.
    """

    claim: VolumeClaim
    record: MountRecord
    name: str
    source: str
    exclude: tuple[str, ...]
    omission: Omission | None


def written_data(view: StoreView, service: Service) -> Iterator[WrittenData]:
    spec, policy = service.effective_spec, service.spec.backup
    entries = policy.exclude if policy else ()
    in_use = _global_data(view, service) if spec.mode.kind.is_global else data_in_use(view, service)
    cluster_sources = {record.source for record in dumped_mounts(spec)} if is_dumped_cluster(spec) else set()
    for claim, record in in_use.items():
        path = claim.source if claim.is_directory else record.path
        # A volume may be mounted several times, with different subpaths.
        mounts = [other for other in mounts_of(spec.task).written if other.source == record.source] or [record]
        kept = [other for other in mounts if not is_excluded(entries, spec, other)]
        patterns = {pattern for other in kept for pattern in excluded_patterns(entries, spec, other)}
        patterns.update(filter(None, (other.mount.options.get("subpath") for other in mounts if other not in kept)))
        omission = _omission(view, service, claim, record, path) if kept else Omission.EXCLUDED
        name = directory_backup_name(service.stack, path) if path else claim.source
        name = service.name if record.source in cluster_sources else name
        yield WrittenData(claim, record, name, path or claim.source, tuple(sorted(patterns)), omission)


def status_of(view: StoreView, claim: VolumeClaim) -> BackupStatus | None:
    """Return the status of the backups of a replica's volume or directory. One with a schedule is preferred."""
    service = next(iter(view.find(SERVICES, "name", claim.service)), None)
    record = claimed_mount(view, claim)
    path = claim.source if claim.is_directory else "" if record is None else record.path
    name = directory_backup_name("" if service is None else service.stack, path) if path else claim.source
    names = (copy_backup_name(name, claim.node_id), name, copy_backup_name(name, claim.node_name))
    statuses = filter(None, (view.get(BACKUPS, candidate) for candidate in names))
    return min(statuses, key=lambda status: not status.schedule, default=None)


def cluster_status(view: StoreView, service_name: str) -> BackupStatus | None:
    """Return the status of the dumps of a cluster; None for any other service.

    `status_of` does not find it, since restoring it is no remedy for the loss of one member.
    """
    services = view.find(SERVICES, "name", service_name.casefold())
    return next((view.get(BACKUPS, service.name) for service in services if is_dumped_cluster(service.spec)), None)


def data_in_use(view: StoreView, service: Service) -> dict[VolumeClaim, MountRecord]:
    """Return where each replica's newest data is, as a map from volume claim to mount, ordered by replica slot.

    A claim records which node has a replica's data in one volume or directory. Replicas that were removed by scaling
    down are left out, since their data no longer changes. They are included only if the service has no replicas left.
    """
    name = service.name.casefold()
    if not (claimed := {claim.slot for claim in claims_by(view, "service", name)}):
        return {}
    slots = {task.slot for task in view.find(TASKS, "service_id", service.id) if task.desired_state < TaskState.REMOVE}
    locations = (location for slot in slots or claimed for location in locate(view, name, slot).values())
    # If a replica's volume is now on a file server, its newest claim says that it has no local data (`is_void`). Use
    # that claim, not an older local one.
    claims = filter(
        None, (location.history[0] if slots and location.history[0].is_void else location.own for location in locations)
    )
    newest = {(claim.slot if slots else 0, claim.source): claim for claim in reversed(newest_first(claims))}
    by_slot = sorted(newest.values(), key=lambda claim: (claim.slot, claim.source))
    return {claim: record for claim in by_slot if (record := claimed_mount(view, claim))}


def _global_data(view: StoreView, service: Service) -> dict[VolumeClaim, MountRecord]:
    """Return the data on the nodes that a global service runs on. Its tasks have no claims, so these are made up."""
    name, found = service.name.casefold(), {}
    tasks = sorted(view.find(TASKS, "service_id", service.id), key=lambda task: task.created_at)
    wanted = {task.node_id or task.pinned_to for task in tasks if task.is_wanted}
    started = {
        task.node_id: task
        for task in tasks
        if task.pid or task.state is TaskState.RUNNING or task.exit_code is not None
    }
    for node_id, task in sorted(started.items()):
        node, version = view.get(NODES, node_id), view.get(SERVICE_VERSIONS, task.service_version_id)
        if node is not None and version is not None and node_id in wanted:
            for source, record in mounts_by_source(version, task, node).items():
                found[VolumeClaim(claim_id(name, 0, node_id, source), name, 0, source, node_id, node.name)] = record
    return found


def _omission(view: StoreView, service: Service, claim: VolumeClaim, record: MountRecord, path: str) -> Omission | None:
    if not path:
        return record.omission
    if is_system_path(path):
        return Omission.SYSTEM_PATH
    if claim.is_known_remote or claim.is_void:
        return Omission.FILE_SERVER
    return None if _is_deployed_since_upgrade(view, service) else Omission.UNTIL_DEPLOY


def _is_deployed_since_upgrade(view: StoreView, service: Service) -> bool:
    """Return whether a service was created, updated or deployed since backups have begun to cover directories.

    An upgrade alone must not start to upload a directory, or to pause its writers.
    """
    cluster = get_cluster(view)
    deploys = view.find(STACK_DEPLOYS, "stack", service.stack) if service.stack else ()
    revision = max((service.spec_revision, *(deploy.version for deploy in deploys)))
    return revision > cluster.finalized_revision
