"""Plans the volume transfer for a restore, or reuses the data on a host that has rejoined, without a transfer. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import combinations

from msgspec.structs import replace

from swarmpy.errors import precondition
from swarmpy.manager.backups import loader
from swarmpy.manager.backups.coverage import BackupSubject, coverage
from swarmpy.manager.store.tables import BACKUPS, NODES, VOLUME_TRANSFERS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.companions import party
from swarmpy.manager.volumes.location import claims_by, locate
from swarmpy.manager.volumes.transfers import claims, requests
from swarmpy.manager.volumes.transitions import hand_over
from swarmpy.manager.volumes.users import (
    active_transfer,
    claimed_mount,
    current_claims,
    data_nodes,
    is_lost,
    only_copies,
)
from swarmpy.model.cluster.node import Node
from swarmpy.model.states import Availability
from swarmpy.model.storage.backup import LostData, RestoredBackup
from swarmpy.model.storage.backup_scope import overlaps
from swarmpy.model.storage.services.shared_volumes import can_run_on
from swarmpy.model.storage.volume_transfer import TransferKind, VolumeTransfer


def with_lost_companions(view: StoreView, volumes: Sequence[str]) -> Sequence[str]:
    """Return `volumes` plus the volumes that must stay on the same node, if those are lost and have backups."""
    node_ids = _backed_up_nodes(view, volumes[0], coverage(view).get(volumes[0]))
    if len(node_ids) != 1:
        return volumes
    together = party(view, volumes, node_ids[0]).volumes
    if not is_lost(view.get(NODES, node_ids[0])):
        missing = {claim.source for claim in current_claims(view, together) if claim.is_missing}
        together = tuple(name for name in together if name in missing or name in volumes)
    statuses = (view.get(BACKUPS, name) for name in together)
    saved = [status.volume for status in statuses if status is not None and status.latest is not None]
    return (*volumes, *(name for name in saved if name not in volumes and active_transfer(view, name) is None))


def new_transfer(view: StoreView, transfer_id: str, backups: Sequence[RestoredBackup], new_name: str) -> VolumeTransfer:
    """Return the transfer that restores some backups, still without the node that gets the data."""
    if new_name and (holders := data_nodes(view, new_name)):
        node = requests.node_name(view, holders[0])
        raise precondition(f"volume {new_name} already has data, on node {node}: choose a name that is not in use")
    covered, saved = coverage(view), [new_name or backup.volume for backup in backups]
    volumes = tuple(_destination(view, name, covered.get(name)) for name in saved)
    old_nodes = sorted({node_id for name in saved for node_id in _backed_up_nodes(view, name, covered.get(name))})
    for first, second in combinations(volumes, 2) if len(old_nodes) <= 1 else ():
        if overlaps(first, second):
            raise precondition(f"{first} and {second} have the same files: restore only one of them")
    if len(old_nodes) > 1:
        names = ", ".join(sorted(requests.node_name(view, node_id) for node_id in old_nodes))
        raise precondition(f"the data is on several nodes ({names}): restore the volumes of one replica at a time")
    return VolumeTransfer(
        id=transfer_id,
        kind=TransferKind.RESTORE,
        volumes=volumes,
        old_node_id=next(iter(old_nodes), ""),
        backups=tuple(_completed(view, backup, name) for backup, name in zip(backups, saved, strict=True)),
    )


def by_node(view: StoreView, backups: Sequence[RestoredBackup]) -> list[list[RestoredBackup]]:
    """Group backups by the node that has their volumes now."""
    covered = coverage(view)
    groups: dict[tuple[str, ...], list[RestoredBackup]] = {}
    for backup in backups:
        node_ids = tuple(_backed_up_nodes(view, backup.volume, covered.get(backup.volume)))
        groups.setdefault(node_ids, []).append(backup)
    return list(groups.values())


def default_node(view: StoreView, transfer: VolumeTransfer) -> str:
    """Return the default destination of a restore: the node that has the backed-up volumes, or "" if it is lost.

    If the data is missing from that node, the node has no advantage, so it is chosen only if it accepts tasks.
    """
    volume = transfer.backups[0].volume
    nodes = _backed_up_nodes(view, volume, coverage(view).get(volume))
    node = view.get(NODES, nodes[0]) if nodes else None
    if node is None or is_lost(node):
        return _node_of_other_data(view, transfer)
    is_missing = any(claim.is_missing and claim.node_id == node.id for claim in current_claims(view, transfer.volumes))
    return "" if is_missing and node.spec.availability is not Availability.ACTIVE else node.id


def crowding(view: StoreView, transfer: VolumeTransfer, node: Node) -> tuple[int, ...]:
    """Return a sort key for a node as the destination of a restore; the lowest key is best.

    The best node can run all services that use the volumes. A node where some of them have already started without the
    volumes is preferred, since they may have written new data there. Replicas of one service should not end up on the
    same node.
    """
    specs = [replica.service.spec for replica in party(view, transfer.volumes, transfer.old_node_id).replicas]
    unsuited = sum(not can_run_on(spec, node) for spec in specs)
    strayed = claims.strays(view, transfer)
    has_stray = any(c.node_id == node.id and c.owner in strayed for c in current_claims(view, transfer.volumes))
    incoming = (
        transfer for transfer in view.all(VOLUME_TRANSFERS) if transfer.node_id == node.id and not transfer.has_ended
    )
    volumes = {volume for transfer in incoming for volume in transfer.volumes}
    volumes |= {claim.source for claim in claims_by(view, "node_id", node.id) if claim.has_data}
    services = {claim.service for claim in current_claims(view, transfer.volumes)}
    own = {claim.source for name in services for claim in claims_by(view, "service", name)}
    return is_lost(node), unsuited, not has_stray, len(volumes & own), len(volumes)


def check_replicas_stay_whole(view: StoreView, transfer: VolumeTransfer) -> None:
    """Raise if a restore would move replicas off a working node, and leave some of their volumes behind."""
    if transfer.is_in_place or is_lost(view.get(NODES, transfer.old_node_id)):
        return
    for volume in party(view, transfer.volumes, transfer.old_node_id, transfer.node_id).volumes[
        len(transfer.volumes) :
    ]:
        has_backup = (status := view.get(BACKUPS, volume)) is not None and status.latest is not None
        fix = "name it too in the restore command" if has_backup else "it has no backup, so restore in place"
        raise precondition(f"volume {volume} would have to go to node {transfer.node_name} as well: {fix}")
    owners = {claim.owner for claim in current_claims(view, transfer.volumes)}
    for claim in only_copies(view, transfer.old_node_id):
        is_left = claim.is_local and claim.source not in transfer.volumes
        if is_left and claim.owner in owners and claimed_mount(view, claim):
            raise precondition(f"{claim.service}.{claim.slot} also has data in {claim.location}: restore in place")


def return_to_data(tx: Transaction, found: Sequence[LostData]) -> None:
    """Send replicas to the rejoined hosts that have their data. Their tasks on the lost nodes are given up."""
    for lost in found:
        node = tx.get(NODES, lost.node_id)
        assert node is not None, "it was found in this transaction"
        hand_over(tx, lost.source, lost.old_node_id, node)


def _names_cluster(view: StoreView, name: str) -> bool:
    """Return whether a name is now that of a cluster's dumps. An ordinary restore takes it for a volume's name."""
    return (status := view.get(BACKUPS, name)) is not None and status.is_cluster


def _destination(view: StoreView, name: str, covered: BackupSubject | None) -> str:
    """Return the volume or directory that the backups with this name are restored to, as claims call it."""
    if _names_cluster(view, name):
        return name
    if covered is not None and covered.claim is not None:
        return covered.claim.source
    status = view.get(BACKUPS, name)
    return status.source if status is not None and status.source else name


def _node_of_other_data(view: StoreView, transfer: VolumeTransfer) -> str:
    """Return the node to which a lost replica's other data has been restored, since directories are restored apart.

    Raises if no replica is known to need the data, as for a global service: any other node may have its own.
    """
    lost = [claim for claim in current_claims(view, transfer.volumes) if claim.node_id == transfer.old_node_id]
    if transfer.restores_node_data and not any(claim.slot for claim in lost):
        raise precondition(f"the node that had {transfer.name} is down or removed: choose another with --node")
    for claim in lost:
        for other in filter(None, (location.own for location in locate(view, *claim.owner).values())):
            is_restored = other.is_pinned and not is_lost(view.get(NODES, other.node_id))
            if is_restored and (transfer.directories or other.is_directory):
                return other.node_id
    return ""


def _backed_up_nodes(view: StoreView, volume: str, covered: BackupSubject | None) -> list[str]:
    """Return the nodes that have the backed-up data of a volume.

    Two kinds of node are left out: nodes where a service without backups has its own volume of the same name, and nodes
    where the replicas of a lost node have restarted without their data.
    """
    if _names_cluster(view, volume):
        return data_nodes(view, volume)
    if (status := view.get(BACKUPS, volume)) is not None and status.source:  # a directory, or a node's copy
        if covered is not None and covered.claim is not None:
            return [covered.claim.node_id]
        return [node.id for node in sorted(view.find(NODES, "name", status.node), key=is_lost)[:1]]
    nodes = data_nodes(view, volume)
    if covered is not None and covered.claim is not None and not covered.problem and covered.claim.node_id in nodes:
        return [covered.claim.node_id]
    for node_id in sorted(nodes, key=lambda node_id: not is_lost(view.get(NODES, node_id))) if len(nodes) > 1 else ():
        restore = VolumeTransfer(kind=TransferKind.RESTORE, volumes=(volume,), old_node_id=node_id)
        if {claim.node_id for claim in claims.affected_claims(view, restore)} >= set(nodes):
            return [node_id]
    return nodes


def _completed(view: StoreView, backup: RestoredBackup, volume: str) -> RestoredBackup:
    """Return `backup` with two fields filled in: the labels for the restored volume, and `service_id`.

    `service_id` names the service that will load a database dump. It is empty for other backups, or if no such service
    is deployed yet.
    """
    status = view.get(BACKUPS, volume)
    backup = replace(
        backup, labels={} if status is None else status.labels, directory=status.directory if status else ""
    )
    if not backup.point.is_stream:
        return replace(backup, service_id="")
    if backup.service_id:  # a rollback with data has already chosen the service
        return backup
    if service := loader.service_to_load(view, volume, backup):
        return replace(backup, service_id=service.id)
    if writers := loader.writers(view, volume):
        raise precondition(
            f"backup {backup.point.short_id} is a dump, which service {writers[0].name} cannot load: it needs a "
            "restore command (`swarmpy service update --backup-restore`), and must be in the volume's stack"
        )
    return backup
