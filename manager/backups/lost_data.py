"""The data of nodes that are lost, and the hosts that have come back with it as new nodes. Pure.

A host that rejoins a restored swarm gets a new node id, so only its volumes show which node it was. They hold later
writes than any backup, so they are used where it is certain that they are the same volumes:

    the new node has a volume of that name, which is older than the node    or a task has created an empty one
    it has the lost node's name, or no other node ever had that volume      or it is a copy that was left behind
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from swarmpy.manager.store.tables import NODES, SERVICES
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.location import claims_by
from swarmpy.manager.volumes.users import active_transfer, is_lost, running_member
from swarmpy.manager.volumes.written_data import cluster_status, data_in_use, status_of, written_data
from swarmpy.model.cluster.node import Node
from swarmpy.model.states import VolumeAffinity
from swarmpy.model.storage.backup import LostData
from swarmpy.model.storage.volume_claim import DataState, VolumeClaim

JOIN_TIMEOUT_S: Final = 30.0

Inventory = Mapping[str, Mapping[str, float]]
"""For each node's id, the Unix time at which each of its local volumes was created."""


def is_joining(node: Node, now: float) -> bool:
    """Return whether a node has just joined and has not connected yet.

    Such a node may hold the data that seems lost, or have space to restore it.
    """
    return not node.boot_id and not node.description.engine_version and 0 <= now - node.created_at < JOIN_TIMEOUT_S


def find_lost_data(view: StoreView, inventory: Inventory) -> list[LostData]:
    """Return each volume and directory that a replica has on a lost node, and how it can be recovered."""
    claims: dict[tuple[str, str], VolumeClaim] = {}
    for service in sorted(view.all(SERVICES), key=lambda service: service.name):
        if service.spec.task.placement.volume_affinity is VolumeAffinity.NONE and service.spec.backup is None:
            continue  # its replicas do not wait for their data: they start on any node
        for claim in data_in_use(view, service):
            is_wanted = claim.state not in (DataState.GONE, DataState.RELEASED)
            if is_wanted and active_transfer(view, claim.source) is None and is_lost(view.get(NODES, claim.node_id)):
                claims.setdefault((claim.node_id, claim.source), claim)
    hosts = {claim.node_id: host for claim in claims.values() if (host := _host_with(view, claim, inventory))}
    found = []
    for claim in claims.values():
        host = hosts.get(claim.node_id) if claim.is_directory else _host_with(view, claim, inventory)
        status = status_of(view, claim)
        member = running_member(view, claim) if status is not None and status.latest and host is None else ""
        found.append(
            LostData(
                source=claim.source,
                replica=f"{claim.service}.{claim.slot}",
                old_node_id=claim.node_id,
                old_node_name=claim.node_name,
                node_id=host.id if host else "",
                node_name=host.name if host else "",
                has_backups=status is not None and bool(status.target) and not (status.directory or member),
                backup=status.volume if status is not None and status.source and status.latest else "",
                running_member=member,
            )
        )
    return [_with_cluster_dump(view, loss, found) for loss in found]


def _with_cluster_dump(view: StoreView, loss: LostData, found: Sequence[LostData]) -> LostData:
    """Name a cluster's dump as the backup of a lost member, but only if no member's data is left."""
    status = cluster_status(view, loss.replica.rpartition(".")[0])
    if status is None or status.latest is None:
        return loss
    (service,) = view.find(SERVICES, "name", status.volume.casefold())
    members = {data.source for data in written_data(view, service) if data.name == status.volume}
    is_gone = loss.source in members and members <= {other.source for other in found if not other.node_id}
    return replace(loss, has_backups=True, backup=status.volume) if is_gone else loss


def _host_with(view: StoreView, claim: VolumeClaim, inventory: Inventory) -> Node | None:
    """Return the one new node that has the volume of a lost node, if there is one."""
    holders = {other.node_id for other in claims_by(view, "volume", claim.source)}
    hosts = [
        node
        for node_id, volumes in inventory.items()
        if (node := view.get(NODES, node_id)) is not None and node_id not in holders
        if volumes.get(claim.source, node.created_at) < node.created_at
        if node.name == claim.node_name or holders == {claim.node_id}
    ]
    return hosts[0] if len(hosts) == 1 else None
