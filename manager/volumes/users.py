"""Lookups by volume name: the tasks that mount a volume, the nodes that have its data, and its transfer. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import NamedTuple

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.store.tables import NODES, SERVICE_VERSIONS, SERVICES, TASKS, VOLUME_TRANSFERS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.location import Slot, claims_by, expand_source, is_orphaned, newest_claims, with_implied
from swarmpy.model.cluster.node import Node, is_reachable
from swarmpy.model.spec.service_spec import Mount
from swarmpy.model.states import TaskState, VolumeAffinity
from swarmpy.model.storage.backup_scope import overlaps
from swarmpy.model.storage.mount_records import MountRecord, Origin, Sharing, mounts_of
from swarmpy.model.storage.volume_claim import DataState, VolumeClaim
from swarmpy.model.storage.volume_transfer import VolumeTransfer
from swarmpy.model.workload.hook import owner_name
from swarmpy.model.workload.members import has_members
from swarmpy.model.workload.service import Service, ServiceVersion
from swarmpy.model.workload.task import Task


class VolumeUser(NamedTuple):
    """A task, in any state, that mounts a volume."""

    task: Task
    version: ServiceVersion

    @property
    def name(self) -> str:
        return f"{self.version.name}.{self.task.slot_id}"

    @property
    def slot(self) -> Slot:
        """The task's case-folded service name and slot number, the form in which volume claims store them."""
        return owner_name(self.version.name).casefold(), self.task.slot


def mounted_volumes(version: ServiceVersion, task: Task, node: Node) -> dict[str, Mount]:
    """Return the mounts of named volumes that a task would have on a node, read-only ones too, by volume name."""
    records = mounts_of(version.task).volumes.values()
    return {expand_source(record, version, task, node): record.mount for record in records}


def mounts_any(version: ServiceVersion, task: Task, node: Node, sources: Collection[str]) -> bool:
    """Return whether a task would mount any of the volumes on a node, or some files of any of the directories."""
    paths = [source for source in sources if source.startswith("/")]
    mounted = (
        expand_source(record, version, task, node) if record.origin is Origin.NODE else record.path
        for record in (mounts_of(version.task).all if paths else ())
    )
    is_shown = any(overlaps(source, path) for source in mounted if source for path in paths)
    return is_shown or not mounted_volumes(version, task, node).keys().isdisjoint(sources)


def claimed_mount(view: StoreView, claim: VolumeClaim) -> MountRecord | None:
    """Return the writable mount of a claim's volume or directory in the slot's next task; None if there is none."""
    node = view.get(NODES, claim.node_id) or Node(id=claim.node_id)
    for service in view.find(SERVICES, "name", claim.service):
        task = next_task(service, claim.slot)
        if (version := view.get(SERVICE_VERSIONS, task.service_version_id)) is not None:
            written = mounts_of(version.task).written
            return {expand_source(record, version, task, node): record for record in written}.get(claim.source)
    return None


def next_task(service: Service, slot: int) -> Task:
    """Return a stand-in for the task that a slot would get now."""
    return Task(id="", service_id=service.id, spec_version=service.spec_version, slot=slot)


def volume_users(view: StoreView, volumes: Collection[str]) -> Iterator[VolumeUser]:
    """Yield the stored tasks that mount any of the volumes or directories, on whichever node."""
    has_paths = any(volume.startswith("/") for volume in volumes)
    for version in view.all(SERVICE_VERSIONS):
        if not any(
            record.source in volumes or (has_paths and record.path) or record.sharing is not Sharing.ALL
            for record in mounts_of(version.task).all
            if record.source
        ):
            continue
        for task in view.find(TASKS, "service_id", version.service_id):
            if task.spec_version == version.number:
                node = view.get(NODES, task.node_id) or Node(id=task.node_id)
                if mounts_any(version, task, node, volumes):
                    yield VolumeUser(task, version)


def claim_users(view: StoreView, claim: VolumeClaim) -> Iterator[VolumeUser]:
    """Yield the stored tasks that mount a claim's volume or, for a directory, those of the claim's replica."""
    if not claim.is_directory:
        yield from volume_users(view, (claim.source,))
        return
    for service in view.find(SERVICES, "name", claim.service):
        for task in view.find(TASKS, "slot", f"{service.id}/{claim.slot}"):
            if (version := view.get(SERVICE_VERSIONS, task.service_version_id)) is not None:
                yield VolumeUser(task, version)


def is_away(view: StoreView, node_id: str) -> bool:
    return not is_reachable(view.get(NODES, node_id))


def is_lost(node: Node | None) -> bool:
    """Return whether a node is removed or down, or has no boot id because it has not connected since a restore."""
    return not is_reachable(node) or not node.boot_id


def running_member(view: StoreView, claim: VolumeClaim) -> str:
    """Return a running replica that may be in one cluster with a claim's replica, such as `db.2`; empty if none is."""
    services = (service for service in view.find(SERVICES, "name", claim.service) if has_members(service.spec))
    tasks = (task for service in services for task in view.find(TASKS, "service_id", service.id))
    slots = {
        task.slot for task in tasks if task.state is TaskState.RUNNING and not is_lost(view.get(NODES, task.node_id))
    }
    return next((f"{claim.service}.{slot}" for slot in sorted(slots - {claim.slot})), "")


def require_stopped(view: StoreView, volumes: Collection[str], node_id: str) -> None:
    """Raise UNAVAILABLE, which clients retry, while a replica that was scaled away may still write to the volumes.

    `service scale` returns before the replica has stopped, but its user then expects the files not to change.
    """
    if is_away(view, node_id):
        return
    for user in volume_users(view, volumes):
        task = user.task
        if task.node_id == node_id and task.desired_state is TaskState.REMOVE and task.occupies_node:
            raise SwarmError(Code.UNAVAILABLE, f"{user.name} is still stopping: try again when it has stopped")


def claims_on(view: StoreView, volumes: Collection[str]) -> list[VolumeClaim]:
    """Return all claims on the volumes, oldest first, including those of tasks that are not recorded yet."""
    stored = (claim for volume in volumes for claim in claims_by(view, "volume", volume))
    claims = with_implied(view, stored, (user.task for user in volume_users(view, volumes)))
    return [claim for claim in reversed(claims) if claim.source in volumes]


def current_claims(view: StoreView, volumes: Collection[str]) -> list[VolumeClaim]:
    """Return the claim on each slot's newest data in each of the volumes, oldest first."""
    return newest_claims(view, (claim.owner for claim in claims_on(view, volumes)), volumes)[::-1]


def data_nodes(view: StoreView, volume: str) -> list[str]:
    """Return the ids of the nodes with a volume's newest data. There are several if replicas have a copy each.

    The claims of removed services count only if no existing service has used the volume. Then only the newest of those
    claims counts.
    """
    claims = current_claims(view, (volume,))
    in_use = [claim for claim in claims if not is_orphaned(view, claim)]
    return sorted({claim.node_id for claim in in_use or claims[-1:]})


def only_copies(view: StoreView, node_id: str) -> list[VolumeClaim]:
    """Return the claims on the data that existing services, running or not, would lose along with a node.

    That is each slot's newest data, and data that was left behind without a user's acknowledgment.
    """
    claims = with_implied(view, claims_by(view, "node_id", node_id), view.find(TASKS, "node_id", node_id))
    current = set(newest_claims(view, (claim.owner for claim in claims), {claim.source for claim in claims}))

    def is_missed(claim: VolumeClaim) -> bool:
        for service in view.find(SERVICES, "name", claim.service):
            setting = service.spec.task.placement.volume_affinity
            if setting is VolumeAffinity.NONE or (claim.is_directory and not setting and not claim.is_node_data):
                return False  # a cache, or a directory that may well be on a shared file system
            return claim.is_left_behind or (
                claim in current and claim.state in (DataState.PRESENT, DataState.UNCHECKED)
            )
        return False

    return sorted(filter(is_missed, claims), key=lambda claim: claim.id)


def active_transfer(view: StoreView, volume: str) -> VolumeTransfer | None:
    """Return the transfer of a volume that has not ended, if there is one."""
    return next(
        (transfer for transfer in view.all(VOLUME_TRANSFERS) if volume in transfer.volumes and not transfer.has_ended),
        None,
    )


def holding_transfers(view: StoreView) -> list[VolumeTransfer]:
    return [transfer for transfer in view.all(VOLUME_TRANSFERS) if transfer.holds_tasks]


def held_by(view: StoreView, transfers: Iterable[VolumeTransfer], task: Task) -> VolumeTransfer | None:
    """Return the first of `transfers` that involves a volume which the pending `task` would mount."""
    for transfer in transfers:
        version = view.get(SERVICE_VERSIONS, task.service_version_id)
        node = view.get(NODES, task.pinned_to or transfer.node_id) or Node(id=transfer.node_id)
        if version is not None and mounts_any(version, task, node, transfer.volumes):
            return transfer
    return None
