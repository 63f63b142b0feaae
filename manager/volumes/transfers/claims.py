"""The changes that a transfer makes to volume claims, and the tasks that it affects. Pure."""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from swarmpy.manager.store.tables import NODES, SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes import transitions
from swarmpy.manager.volumes.companions import party, tasks_on
from swarmpy.manager.volumes.groups import group_of_service
from swarmpy.manager.volumes.location import Slot
from swarmpy.manager.volumes.users import VolumeUser, claims_on, current_claims, volume_users
from swarmpy.model.cluster.node import Node
from swarmpy.model.storage.services.shared_volumes import can_run_on, shareable_volumes
from swarmpy.model.storage.volume_claim import VolumeClaim
from swarmpy.model.storage.volume_copy import VolumeCopy
from swarmpy.model.storage.volume_transfer import TransferKind, VolumeTransfer
from swarmpy.model.workload.service import Service


def affected_claims(view: StoreView, transfer: VolumeTransfer) -> list[VolumeClaim]:
    """Return the claims that a transfer changes.

    These are the current claims on its old node and its new node. A restore also changes the claims of the slots that
    have restarted on other nodes without their data (see `strays`).
    """
    nodes, strayed = (transfer.old_node_id, transfer.node_id), strays(view, transfer)
    claims = current_claims(view, transfer.volumes)
    return [claim for claim in claims if claim.node_id in nodes or claim.owner in strayed]


def affected_users(view: StoreView, transfer: VolumeTransfer) -> list[VolumeUser]:
    """Return the tasks that must not run while a transfer swaps in the new copy of its volumes.

    These are the tasks that use the volumes and that run on, or have their data on, the transfer's old or new node.

    Tasks that mount none of the volumes but must move with them count too, unless they are already being stopped.
    """
    slots = {claim.owner for claim in affected_claims(view, transfer)} | strays(view, transfer)
    nodes = {transfer.old_node_id, transfer.node_id} - {""}
    users = {u.task.id: u for u in volume_users(view, transfer.volumes) if u.task.node_id in nodes or u.slot in slots}
    if not transfer.is_in_place:
        replicas = party(view, transfer.volumes, transfer.old_node_id, transfer.node_id).replicas
        coming = {
            (replica.service.id, replica.slot) for replica in replicas if replica.volumes.issubset(transfer.volumes)
        }
        on_old_node = tasks_on(view, transfer.old_node_id)
        users |= {
            replica.task.id: replica
            for replica in on_old_node
            if (replica.task.service_id, replica.task.slot) in coming
        }
    return sorted(users.values(), key=lambda user: user.name)


def strays(view: StoreView, transfer: VolumeTransfer) -> set[Slot]:
    """Return the slots that have restarted on other nodes without their shared data, and that a restore brings back.

    A slot counts as having shared the data if it ran on the same node as the slots that still have the data, or if it
    is in their volume group. A slot is left out if its own settings keep it off the old or the new node, since it is
    then apart on purpose. So are all slots for a directory or a node's copy, since other nodes have their own.
    """
    if transfer.kind is not TransferKind.RESTORE or not transfer.old_node_id or transfer.restores_node_data:
        return set()
    claims, current = claims_on(view, transfer.volumes), current_claims(view, transfer.volumes)
    users = [user for user in volume_users(view, transfer.volumes) if user.task.node_id]
    at_home = {claim.owner for claim in current if claim.node_id == transfer.old_node_id}
    homes = {claim.node_id for claim in claims if claim.owner in at_home}
    sharers = {claim.owner for claim in claims if claim.node_id in homes}
    sharers.update(user.slot for user in users if user.task.node_id in homes)
    away = {claim.owner for claim in current} | {user.slot for user in users if user.task.is_wanted}
    nodes = list(filter(None, (view.get(NODES, node_id) for node_id in (transfer.old_node_id, transfer.node_id))))

    def belongs(slot: Slot, service: Service) -> bool:
        group = group_of_service(view, service)
        is_member = group is not None and not group.shared.isdisjoint(transfer.volumes)
        follows_data = bool(shareable_volumes(service.effective_spec))
        return follows_data and (is_member or slot in sharers) and all(can_run_on(service.spec, node) for node in nodes)

    return {
        slot for slot in away - at_home for service in view.find(SERVICES, "name", slot[0]) if belongs(slot, service)
    }


def commit(tx: Transaction, transfer: VolumeTransfer, node: Node, copies: Mapping[str, VolumeCopy]) -> None:
    """Point the replicas' volume claims, which record where their data is, at the new copy on `node`.

    A slot may have restarted on a third node without its data (see `strays`). What it wrote there is reported as left
    behind.
    """
    nodes = (transfer.old_node_id, node.id)
    stray_copies = [claim for claim in affected_claims(tx, transfer) if claim.node_id not in nodes]
    for claim in stray_copies:
        transitions.leave_behind(tx, replace(claim, left_at=transfer.updated_at))
    transitions.repoint(tx, copies, transfer.old_node_id, node, stray_copies)
    backups = () if transfer.lead_id else transfer.backups  # a cluster's dump has the hostname of just one member
    for volume, backup in zip(transfer.volumes, backups, strict=False):
        transitions.restore_hostname(tx, volume, node.id, backup.point.hostname)


def left_copies(view: StoreView, transfer: VolumeTransfer) -> list[VolumeClaim]:
    """Return the claims on the copies that a transfer has superseded on nodes other than its source node.

    Such a copy exists if a replica had restarted on a third node with an empty volume. The transfer points the replica
    at the transferred data, so what the replica wrote on the third node is no longer used.
    """
    claims = claims_on(view, transfer.volumes)
    left = (claim for claim in claims if claim.is_superseded and claim.left_at >= transfer.created_at)
    return [claim for claim in left if claim.node_id != transfer.old_node_id]
