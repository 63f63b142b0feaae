"""The functions that create, change and delete volume claims. Pure.

A claim that is passed in may only be implied by a task, and not be stored yet. Such a claim is created.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Container, Mapping

from msgspec.structs import replace

from swarmpy.manager.store.limits import MAX_CHANGES
from swarmpy.manager.store.tables import BACKUPS, NODES, TASKS, VOLUME_CLAIMS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.manager.volumes.hostnames import claimed_hostname
from swarmpy.manager.volumes.location import Slot, claims_by, is_orphaned, locate, newest_first
from swarmpy.manager.volumes.reports import later_copy, left_behind_copy, with_reports
from swarmpy.manager.volumes.users import VolumeUser, claim_users, claims_on, current_claims, volume_users
from swarmpy.model.cluster.node import Node
from swarmpy.model.deploys.adoption import Adoption
from swarmpy.model.states import TaskState
from swarmpy.model.storage.volume_claim import ANY_SLOT, OtherCopy, VolumeClaim, claim_id
from swarmpy.model.storage.volume_copy import VolumeCopy, VolumeReport
from swarmpy.model.storage.volume_transfer import VolumeTransfer
from swarmpy.model.workload.service import Service


def is_unrecorded(view: StoreView, claim: VolumeClaim) -> bool:
    stored = view.get(VOLUME_CLAIMS, claim.id)
    return stored is None or stored.used_at < claim.used_at


def record(tx: Transaction, claim: VolumeClaim) -> None:
    """Store the claim of a task that has run. This clears any flags that were set for the slot's previous task."""
    if is_unrecorded(tx, claim):
        _put(tx, claim)


def lacks_image(view: StoreView, claim: VolumeClaim) -> bool:
    """Return whether the stored claim lacks its task's image, because the swarm could not record images at the time."""
    stored = view.get(VOLUME_CLAIMS, claim.id)
    return stored is not None and stored.task_id == claim.task_id and stored.image != claim.image


def record_image(tx: Transaction, claim: VolumeClaim) -> None:
    if (stored := tx.get(VOLUME_CLAIMS, claim.id)) is not None and lacks_image(tx, claim):
        _put(tx, replace(stored, image=claim.image))


def apply_reports(
    reports: Mapping[str, VolumeReport], tx: Transaction, claim: VolumeClaim, *, running_tasks: Container[str] = ()
) -> None:
    """Update a claim from the nodes' reports. `running_tasks` are the ids of those that ran when its node connected."""
    if (stored := tx.get(VOLUME_CLAIMS, claim.id)) is not None:
        if stored.task_id in running_tasks and stored.has_data:
            stored = _keep_running_copy(tx, stored, reports)
        _put(tx, with_reports(tx, stored, reports))


def _keep_running_copy(tx: Transaction, claim: VolumeClaim, reports: Mapping[str, VolumeReport]) -> VolumeClaim:
    """Return the claim of a task that has run through a restore of the swarm, and mark a later copy as left behind.

    The replica was started later on that copy, for example by a manager whose disk had been restored. But this task is
    still writing, so its own copy is not outdated.
    """
    other, task = later_copy(tx, claim, reports), tx.get(TASKS, claim.task_id)
    holder = None if other is None else tx.get(NODES, other.node_id)
    if holder is None or task is None or task.state is not TaskState.RUNNING or not task.is_wanted:
        return claim
    recovered_at, copy = get_cluster(tx).recovered_at, reports[holder.id].copies[claim.source]
    leave_behind(tx, left_behind_copy(claim, holder.id, holder.name, copy, recovered_at))
    return replace(claim, used_at=recovered_at)


def leave_behind(tx: Transaction, claim: VolumeClaim) -> None:
    """Store a claim that is marked as left behind, unless its slot has used that data again in the meantime."""
    if (tx.get(VOLUME_CLAIMS, claim.id) or claim).used_at <= claim.used_at:
        _put(tx, claim)


def acknowledge(tx: Transaction, claim: VolumeClaim) -> None:
    _put(tx, replace(claim, left_at=0.0))


def release(tx: Transaction, claim: VolumeClaim) -> None:
    _put(tx, replace(claim, is_released=True))


def supersede(tx: Transaction, claim: VolumeClaim) -> None:
    """Mark a claim's copy of the data as obsolete, unless its slot has used that copy again in the meantime."""
    if (stored := tx.get(VOLUME_CLAIMS, claim.id) or claim).used_at <= claim.used_at:
        _put(tx, replace(stored, is_superseded=True))


def forget(tx: Transaction, claim: VolumeClaim) -> None:
    """Delete a claim, unless the stored claim has changed since the caller read it."""
    if tx.get(VOLUME_CLAIMS, claim.id) == claim:
        tx.delete(VOLUME_CLAIMS, claim.id)


def pin(tx: Transaction, claims: Collection[VolumeClaim]) -> None:
    """Tie replicas to their present data, so that they return to it if a transfer fails."""
    users = list(volume_users(tx, {claim.source for claim in claims}))
    for claim in claims:
        _put(tx, replace(claim, is_pinned=True, is_released=False, used_at=_after_assigned_tasks(claim, users)))


def after_recovery(claim: VolumeClaim, *, has_backups: bool) -> VolumeClaim:
    """Return a claim as it should be after the swarm is restored from a snapshot.

    The claim is marked as unchecked until all nodes have reported their volumes, so that the replica does not start on
    an outdated copy. If the volume has backups, the claim is also pinned to its node, so that the replica does not
    start on an empty volume if all the old nodes are gone.
    """
    protected = replace(claim, is_pinned=claim.is_pinned or has_backups, is_unchecked=claim.copy is not None)
    return protected if claim.has_data else claim


def mark_outdated(tx: Transaction, claim: VolumeClaim, node_id: str) -> None:
    """Make a replica wait for a user's choice, because the node `node_id` has newer data than its claim's node."""
    used_at = _after_assigned_tasks(claim, list(claim_users(tx, claim)))
    outdated = replace(claim, is_missing=True, is_outdated=True, other_copy=OtherCopy(node_id, is_newer=True))
    _put(tx, replace(outdated, is_pinned=True, is_released=False, used_at=used_at))


def replace_directory(tx: Transaction, claim: VolumeClaim, node: Node) -> None:
    """Point a replica whose directory is outdated at the same path on `node`, which may be the claim's own node."""
    _put(tx, replace(claim, is_superseded=True, is_pinned=False, is_missing=False, is_outdated=False, other_copy=None))
    used_at = _after_assigned_tasks(claim, list(claim_users(tx, claim)))
    new = _pinned(claim.owner, claim.source, node.id, node.name)
    _put(tx, replace(new, used_at=used_at, is_local=True, hostname=claim.hostname, image=claim.image))


def give_up_missing_data(tx: Transaction, service: Service) -> None:
    """Stop waiting for a service's missing volumes, as if a user had removed them.

    Only as many volumes as fit in the transaction are handled.
    """
    missing = [claim for claim in claims_by(tx, "service", service.name.casefold()) if claim.is_missing]
    for claim in missing[: MAX_CHANGES // 2]:
        supersede(tx, claim)


def expect_data(tx: Transaction, transfer: VolumeTransfer) -> None:
    """Record the volumes of a restore as missing, if they were removed and their service is not deployed yet.

    The restore keeps the service's tasks from starting only while it runs. If the restore fails, the tasks must keep
    waiting instead of starting on an empty volume.
    """
    if not transfer.precedes_deploy or transfer.old_node_id:
        return
    for volume in (backup.volume for backup in transfer.backups if backup.volume in transfer.volumes):
        claim = _pinned(("", ANY_SLOT), volume, transfer.node_id, transfer.node_name)
        _put(tx, replace(claim, copy=VolumeCopy(created_at=transfer.created_at), is_missing=True))


def hand_over(tx: Transaction, volume: str, old_node_id: str, node: Node, copy: VolumeCopy | None = None) -> None:
    """Point the replicas that had their data on the old node at `node`, and shut down their tasks on the old node."""
    users = [user for user in volume_users(tx, (volume,)) if user.task.is_wanted and user.task.node_id]
    repoint(tx, {volume: copy or VolumeCopy()}, old_node_id, node)
    for task in (user.task for user in users if user.task.node_id == old_node_id and user.task.slot):
        reason = f"its data is now on node {node.name}"
        tx.update(TASKS, replace(task, desired_state=TaskState.SHUTDOWN, desired_reason=reason))


def repoint(
    tx: Transaction,
    volumes: Mapping[str, VolumeCopy],
    old_node_id: str,
    node: Node,
    others: Collection[VolumeClaim] = (),
) -> None:
    """Change the replicas' volume claims to say that their data is now on `node`.

    This applies to replicas whose data was on the old node, is in one of the claims `others`, or no longer exists.

    Args:
        volumes: the node's copy of each volume, by name. It is stored in the claims at once, so that even an immediate
            loss of the copy is noticed.
    """
    users, claims = list(volume_users(tx, volumes)), claims_on(tx, volumes)
    elsewhere = {_key(claim) for claim in current_claims(tx, volumes) if claim.node_id not in (old_node_id, node.id)}
    # If a user has removed the volume during the transfer, an older copy has become its slot's current one.
    latest = {_key(claim): claim for claim in claims}.values()
    removed = (claim for claim in latest if claim.is_pinned and claim.node_id == old_node_id)
    elsewhere.difference_update(map(_key, (*others, *removed)))
    newest = {_key(claim): claim for claim in claims if _key(claim) not in elsewhere}
    named = {_key(claim): claim for claim in claims if claim.node_id == old_node_id}
    named |= {key: found for key, claim in newest.items() if (found := _inherited_claim(tx, claim, old_node_id))}
    for claim in claims:
        if _key(claim) in newest and claim.node_id != node.id:
            _put(tx, replace(claim, is_superseded=True, is_pinned=False))
    unclaimed = set(volumes).difference(claim.source for claim in claims)
    filled = {claim.source for claim in claims if claim.node_id == old_node_id and claim.has_data}
    for old in (*newest.values(), *(VolumeClaim("", "", ANY_SLOT, volume, "") for volume in sorted(unclaimed))):
        copy, new = volumes[old.source], _pinned(old.owner, old.source, node.id, node.name)
        known = replace(copy, is_empty=False) if copy.is_known else None
        used_at = _after_assigned_tasks(old, users)
        origin = named.get(_key(old), old)
        if origin.is_void and is_orphaned(tx, origin):  # a renamed service may have filled the volume again
            heirs = (claim for claim in named.values() if (claim.source, claim.slot) == (old.source, old.slot))
            origin = next((claim for claim in newest_first(heirs) if claim.has_data), origin)
        new = replace(new, is_local=origin.is_local, is_local_file=origin.is_local_file)
        # The volume was removed, and another service has filled it again, under another hostname.
        hostname = "" if origin.is_void and old.source in filled else claimed_hostname(tx, origin)
        _put(tx, replace(new, used_at=used_at, copy=known, hostname=hostname, image=origin.image))


def take_over(tx: Transaction, adoption: Adoption, node: Node, copies: Mapping[str, VolumeCopy]) -> None:
    """Create claims that tie an adopted Compose project's replicas to their copied data and their former hostnames."""
    give_up_volumes(tx, adoption.volumes)
    for replica in adoption.replicas:
        for volume in replica.volumes:
            claim = _pinned((replica.service.casefold(), replica.slot), volume, node.id, node.name)
            copy = replace(copies[volume], is_empty=False)
            _put(tx, replace(claim, copy=copy, hostname=replica.hostname, image=replica.image))


def give_up_volumes(tx: Transaction, volumes: Collection[str]) -> None:
    for claim in claims_on(tx, volumes):
        if claim.has_data:
            _put(tx, replace(claim, is_superseded=True, is_pinned=False))


def restore_hostname(tx: Transaction, volume: str, node_id: str, hostname: str) -> None:
    """Give the hostname saved in a backup to one replica that uses the restored volume.

    A replica that already has this hostname is preferred, and then a replica of the service that is backed up.
    """
    status = tx.get(BACKUPS, volume)
    saved = "" if status is None else status.service.casefold()

    def rank(claim: VolumeClaim) -> tuple[bool, bool, bool, int, float]:
        return is_orphaned(tx, claim), claim.hostname != hostname, claim.service != saved, claim.slot, -claim.used_at

    claims = [claim for claim in claims_by(tx, "volume", volume) if claim.node_id == node_id and not claim.task_id]
    if hostname and claims:
        replaced = min(claims, key=rank)
        for claim in claims:  # a renamed service has a claim under each of its names
            if claim is replaced or (claim.hostname and claim.hostname == replaced.hostname):
                _put(tx, replace(claim, hostname=hostname))


def _key(claim: VolumeClaim) -> tuple[str, int, str]:
    return claim.service, claim.slot, claim.source


def _inherited_claim(view: StoreView, claim: VolumeClaim, node_id: str) -> VolumeClaim | None:
    """Return the claim through which `claim`'s slot inherits a copy of its data on a node.

    Return None if the newest copy is not on that node, or if the slot has already run on that copy.
    """
    location = locate(view, *claim.owner, (claim.source,))[claim.source]
    is_inherited = location.copies and location.own is None and location.copies[0].node_id == node_id
    return location.copies[0] if is_inherited else None


def _after_assigned_tasks(claim: VolumeClaim, users: Collection[VolumeUser]) -> float:
    """Return a `used_at` just after the creation of the slot's newest task that has a node.

    A late report from an old task then cannot supersede the new claim, but a report from the slot's next task can.
    The current time would be too late, because that next task may already exist and be waiting for a node.
    """
    assigned = (u.task.created_at for u in users if u.task.node_id and u.slot == claim.owner)
    return math.nextafter(max((claim.used_at, *assigned)), math.inf)


def _pinned(owner: Slot, source: str, node_id: str, node_name: str) -> VolumeClaim:
    return VolumeClaim(claim_id(*owner, node_id, source), *owner, source, node_id, node_name, is_pinned=True)


def _put(tx: Transaction, claim: VolumeClaim) -> None:
    stored = tx.get(VOLUME_CLAIMS, claim.id)
    (tx.update if stored else tx.create)(VOLUME_CLAIMS, replace(claim, version=stored.version if stored else 0))
