"""Plans the restore of a dump into a cluster: one transfer for each member. Pure.

A dump goes to the service that made it, also if that has since changed from a single server to a cluster, or back.
`manager/volumes/lead_transfers.py` has the order in which the transfers run.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial

from msgspec.structs import replace

from swarmpy.errors import precondition
from swarmpy.manager.backups import loader, restores
from swarmpy.manager.store.tables import BACKUPS, NODES, SERVICE_VERSIONS, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.transfers.destinations import Destinations
from swarmpy.manager.volumes.users import data_nodes, is_lost
from swarmpy.manager.volumes.written_data import WrittenData, written_data
from swarmpy.model.cluster.node import Node
from swarmpy.model.storage.backup import RestoredBackup
from swarmpy.model.storage.backup_scope import dumped_mounts, is_dumped_cluster
from swarmpy.model.storage.volume_transfer import TransferKind, VolumeTransfer
from swarmpy.model.workload.service import Service


def service_to_fill(view: StoreView, backup: RestoredBackup) -> Service | None:
    """Return the service of a dump if that is a cluster or was one; None for an ordinary restore."""
    status = view.get(BACKUPS, backup.volume)
    if status is None or (not status.is_cluster and (status.schedule or not backup.point.is_stream)):
        return None
    if not backup.point.is_stream:
        raise precondition(f"backup {backup.point.short_id} has files, which a cluster cannot use: add --as NAME")
    service = loader.service_to_load(view, backup.volume, replace(backup, labels=status.labels))
    if service is None and status.is_cluster:
        raise precondition(
            f"{status.name} is the dump of a cluster: deploy {status.service} without its clients, and restore again"
        )
    return service if service is not None and (status.is_cluster or is_dumped_cluster(service.spec)) else None


def check_one_image(view: StoreView, service: Service) -> None:
    """Raise if a member would start with another image than the one that loads the dump, as in a paused update."""
    tasks = (task for task in view.find(TASKS, "service_id", service.id) if task.is_wanted)
    versions = filter(None, (view.get(SERVICE_VERSIONS, task.service_version_id) for task in tasks))
    if any(version.task.container.image != service.spec.task.container.image for version in versions):
        raise precondition(
            f"some members of {service.name} still have an earlier image: roll its update back, or replace all members "
            f"at once with `swarmpy service update --detach --update-parallelism 0 {service.name}`"
        )


def plan_transfers(
    view: StoreView,
    service: Service,
    backup: RestoredBackup,
    destinations: Destinations,
    new_id: Callable[[], str],
    lead_node_id: str = "",
) -> list[VolumeTransfer]:
    """Return a transfer for each member, with the lead first. Raises FAILED_PRECONDITION unless all can start.

    A member stays on its node unless that is lost. `lead_node_id` chooses the node that loads the dump.
    """
    dumped = {record.source for record in dumped_mounts(service.spec) if not record.path}
    members = [data for data in written_data(view, service) if data.record.source in dumped]
    if len(members) < max(service.desired_replicas, 1):
        raise precondition(
            f"each replica of {service.name} needs a volume on which it has started once: deploy it first"
        )
    transfers = [_for_member(view, service, data, backup, new_id()) for data in members]
    transfers.sort(key=lambda transfer: _lead_rank(transfer, lead_node_id))
    if lead_node_id and transfers[0].node_id not in ("", lead_node_id):
        raise precondition(f"the members of {service.name} are restored on their own nodes: remove --node")
    transfers[0] = replace(transfers[0], node_id=transfers[0].node_id or lead_node_id)
    taken, placed = Counter(transfer.node_id for transfer in transfers), list[VolumeTransfer]()
    for transfer in transfers:
        rank = partial(_node_rank, view, transfer, taken)
        chosen = destinations.choose(view, replace(transfer, lead_id=transfers[0].id), transfer.node_id, rank)
        restores.check_replicas_stay_whole(view, chosen)
        taken[chosen.node_id] += not transfer.node_id
        placed.append(chosen)
    _check_spread(service, placed)
    return placed


def _for_member(
    view: StoreView, service: Service, data: WrittenData, backup: RestoredBackup, transfer_id: str
) -> VolumeTransfer:
    """Return a member's transfer. It has a destination only if the member can stay on its node."""
    old_node_id = next(iter(data_nodes(view, data.source)), "")
    return VolumeTransfer(
        id=transfer_id,
        kind=TransferKind.RESTORE,
        volumes=(data.source,),
        node_id="" if is_lost(view.get(NODES, old_node_id)) else old_node_id,
        old_node_id=old_node_id,
        backups=(replace(backup, labels=data.record.fixed_labels, service_id=service.id),),
    )


def _lead_rank(transfer: VolumeTransfer, node_id: str) -> tuple[bool, bool]:
    """Prefer the member on the given node, and then one that can go there. Without a node, prefer one that stays."""
    return (transfer.node_id != node_id, bool(transfer.node_id)) if node_id else (not transfer.node_id, False)


def _node_rank(view: StoreView, transfer: VolumeTransfer, taken: Counter[str], node: Node) -> tuple[int, ...]:
    return taken[node.id], *restores.crowding(view, transfer, node)


def _check_spread(service: Service, transfers: Sequence[VolumeTransfer]) -> None:
    """The scheduler's verdict on one member cannot account for the others that are still to arrive."""
    limit = service.spec.task.placement.max_replicas
    if limit and max(Counter(transfer.node_id for transfer in transfers).values()) > limit:
        raise precondition(f"too few nodes are up for the {len(transfers)} members of {service.name}: add a node")
