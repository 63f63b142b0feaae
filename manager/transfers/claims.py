"""The changes that a transfer makes to volume claims, and the tasks that it affects. Pure."""

from __future__ import annotations

import math
from collections.abc import Collection

from msgspec.structs import replace

from swarmpy.manager.policy.volume_users import VolumeUser, claims_on, current_claims, volume_users
from swarmpy.manager.store.tables import VOLUME_CLAIMS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.model.node import Node
from swarmpy.model.volume_claim import ANY_SLOT, VolumeClaim, claim_id
from swarmpy.model.volume_transfer import VolumeTransfer


def affected_claims(view: StoreView, transfer: VolumeTransfer) -> list[VolumeClaim]:
    """Return the current claims on the transfer's two nodes. A replica with its own copy elsewhere keeps that."""
    nodes = (transfer.old_node_id, transfer.node_id)
    return [claim for claim in current_claims(view, transfer.volumes) if claim.node_id in nodes]


def affected_users(view: StoreView, transfer: VolumeTransfer) -> list[VolumeUser]:
    """Return the tasks that must not run during the swap: those on the two nodes, and those whose data is there."""
    slots = {(claim.service, claim.slot) for claim in affected_claims(view, transfer)}
    nodes = {transfer.old_node_id, transfer.node_id} - {""}
    users = volume_users(view, transfer.volumes)
    return sorted((user for user in users if user.task.node_id in nodes or user.slot in slots), key=lambda u: u.name)


def pin(tx: Transaction, transfer: VolumeTransfer) -> None:
    """Tie the replicas to their present data, so that they return to it if the transfer fails."""
    users = list(volume_users(tx, transfer.volumes))
    for claim in affected_claims(tx, transfer):
        _put(tx, replace(claim, is_pinned=True, is_released=False, used_at=_after_assigned_tasks(claim, users)))


def repoint(tx: Transaction, volumes: Collection[str], old_node_id: str, node: Node) -> None:
    """Make `node` the place of the data that the replicas had on the old node, or had nowhere any more."""
    users, claims = list(volume_users(tx, volumes)), claims_on(tx, volumes)
    elsewhere = {_key(one) for one in current_claims(tx, volumes) if one.node_id not in (old_node_id, node.id)}
    newest = {_key(claim): claim for claim in claims if _key(claim) not in elsewhere}
    for claim in claims:
        if _key(claim) in newest and claim.node_id != node.id:
            _put(tx, replace(claim, is_superseded=True, is_pinned=False))
    unclaimed = set(volumes).difference(claim.source for claim in claims)
    for old in (*newest.values(), *(VolumeClaim("", "", ANY_SLOT, volume, "") for volume in sorted(unclaimed))):
        new = VolumeClaim(
            id=claim_id(old.service, old.slot, node.id, old.source),
            service=old.service,
            slot=old.slot,
            source=old.source,
            node_id=node.id,
            node_name=node.name,
            used_at=_after_assigned_tasks(old, users),
            is_pinned=True,
        )
        _put(tx, new)


def _key(claim: VolumeClaim) -> tuple[str, int, str]:
    return claim.service, claim.slot, claim.source


def _after_assigned_tasks(claim: VolumeClaim, users: Collection[VolumeUser]) -> float:
    """Return a `used_at` that a late report of an old task cannot overtake, but the slot's next task does.

    The present time would not do, since that next task may exist already, waiting for a node.
    """
    assigned = (u.task.created_at for u in users if u.task.node_id and u.slot == (claim.service, claim.slot))
    return math.nextafter(max((claim.used_at, *assigned)), math.inf)


def _put(tx: Transaction, claim: VolumeClaim) -> None:
    stored = tx.get(VOLUME_CLAIMS, claim.id)
    if stored is None:
        tx.create(VOLUME_CLAIMS, claim)
    else:
        tx.update(VOLUME_CLAIMS, replace(claim, version=stored.version))
