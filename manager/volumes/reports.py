"""Updates of volume claims from the nodes' reports of their volumes. Pure.

A claim records the first copy that its node reports, and from then on compares each report with that copy:

    the node reports                                        the claim
    the same copy                                           is valid, and follows the copy's changes
    no such volume, and that a user has removed that copy   is void: the data was given up
    no such volume, another one, or an earlier state of it  is missing, until the copy is back

The last row covers a disk that is not mounted, a prune, a node that was rolled back to a snapshot, and a swarm that was
restored to a time before a move. In a restored swarm, a copy also counts as missing if another node has a later one.

A directory has no identity. Its claim records only whether it is local, and keeps that when no task mounts it any more.
"""

from __future__ import annotations

import math
from collections.abc import Mapping

from msgspec.structs import replace

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.manager.store.tables import NODES, VOLUME_TRANSFERS
from swarmpy.manager.store.view import StoreView, find_cluster
from swarmpy.manager.volumes.location import has_data_rules, is_orphaned
from swarmpy.manager.volumes.users import active_transfer, current_claims, is_away
from swarmpy.model.cluster.node import Capability, Node
from swarmpy.model.storage.volume_claim import OtherCopy, VolumeClaim, claim_id, slot_key
from swarmpy.model.storage.volume_copy import VolumeCopy, VolumeReport
from swarmpy.rpc.convert import from_proto


def report_from_proto(message: pb.LocalVolumeNames) -> VolumeReport | None:
    """Convert a node's list of volumes from protobuf.

    Return None if the node has too many volumes to list them, or does not identify their data, as an outdated node may.
    """
    if message.too_many or not message.has_identities or len(message.copies) != len(message.names):
        return None
    copies = (from_proto(copy, VolumeCopy) for copy in message.copies)
    return VolumeReport(
        dict(zip(message.names, copies, strict=True)),
        frozenset(message.removed),
        directories=dict(message.directories),
        files=frozenset(message.files),
        databases=frozenset(message.databases),
    )


def with_reports(view: StoreView, claim: VolumeClaim, reports: Mapping[str, VolumeReport]) -> VolumeClaim:
    """Return `claim`, updated from the nodes' volume reports. A node that has not reported is assumed unchanged.

    Args:
        reports: by node id.
    """
    if claim.is_unchecked and not any(_is_yet_to_report(node, reports) for node in view.all(NODES)):
        claim = replace(claim, is_unchecked=False)
    if claim.is_outdated and claim.has_data:
        return _with_newer_holder(view, claim, reports)
    if (report := reports.get(claim.node_id)) is None:
        return claim
    if claim.is_directory:
        if claim.source not in report.directories:
            return claim
        claim = replace(claim, has_database=claim.source in report.databases and has_data_rules(view))
        return replace(claim, is_local=report.directories[claim.source], is_local_file=claim.source in report.files)
    if claim.is_void and is_orphaned(view, claim):
        # The claim is about to be deleted. Do not revive it: a new volume of that name holds another service's data.
        return claim
    found, known = report.copies.get(claim.source), claim.copy
    if known is not None and not claim.is_superseded:
        is_intact = found is not None and found.continues(known)
        if not is_intact and known.removal_key(claim.source) not in report.removed:
            return replace(claim, is_missing=True, other_copy=_other_copy(view, claim, known, reports))
        if found is not None and (other := later_copy(view, claim, reports)) is not None:
            # Record that newer data exists, so that this copy stays outdated even if the newer copy is lost too.
            later = replace(known, used_at=found.used_at + 1)  # later than a running task can make it
            return replace(claim, copy=later, is_missing=True, other_copy=other)
    copy = replace(found, is_empty=False, written=()) if found else None  # these change too often to store
    return replace(claim, is_void=found is None, copy=copy, is_missing=False, other_copy=None)


def later_copy(view: StoreView, claim: VolumeClaim, reports: Mapping[str, VolumeReport]) -> OtherCopy | None:
    """Return the copy that has overtaken a claim's intact data since the snapshot that the swarm was restored from."""
    report = reports.get(claim.node_id)
    found = report.copies.get(claim.source) if report is not None else None
    if found is None or claim.copy is None or not found.continues(claim.copy) or not _is_from_snapshot(view, claim):
        return None
    other = _other_copy(view, claim, found, reports)
    return other if other is not None and other.is_newer else None


def left_behind_copy(
    claim: VolumeClaim, node_id: str, node_name: str, copy: VolumeCopy | None, left_at: float
) -> VolumeClaim:
    """Return a claim on another node's copy of a claim's data, which the replica has left behind."""
    return VolumeClaim(
        claim_id(claim.service, claim.slot, node_id, claim.source),
        *claim.owner,
        claim.source,
        node_id,
        node_name,
        used_at=math.nextafter(claim.used_at, -math.inf),
        left_at=left_at,
        copy=copy,
        is_local=claim.is_local,
        is_local_file=claim.is_local_file,
    )


def rejoined_host(view: StoreView, claim: VolumeClaim, reports: Mapping[str, VolumeReport]) -> Node | None:
    """If a claim's lost machine has rejoined as a new node with the same copy of the data, return the new node.

    The new node must also have the old node's name. Otherwise it could be a clone of the machine, which has the same
    copy but lacks the later writes.
    """
    if claim.copy is None or not claim.has_data or not is_away(view, claim.node_id):
        return None
    for node in view.find(NODES, "name", claim.node_name):
        found = reports[node.id].copies.get(claim.source) if node.id in reports else None
        if node.id != claim.node_id and found is not None and found.continues(claim.copy):
            is_current = claim in current_claims(view, (claim.source,))
            return node if is_current and active_transfer(view, claim.source) is None else None
    return None


def depends_on_other_nodes(view: StoreView, claim: VolumeClaim) -> bool:
    """Return whether a claim can be changed by the report of a node other than the claim's node."""
    return claim.is_missing or claim.is_unchecked or is_away(view, claim.node_id) or _is_from_snapshot(view, claim)


def is_found_outdated(view: StoreView, claim: VolumeClaim, other: VolumeCopy) -> bool:
    """Return whether a report of this copy on another node makes a claim of a restored swarm count as missing."""
    return claim.copy is not None and _is_from_snapshot(view, claim) and _is_newer(view, claim, claim.copy, other)


def _with_newer_holder(view: StoreView, claim: VolumeClaim, reports: Mapping[str, VolumeReport]) -> VolumeClaim:
    """Return an outdated claim, with another node for the newer copy if its machine may have joined again.

    A machine has to do that if the accepted state lacks its node or its root CA, and it then has another id.
    """
    other = claim.other_copy
    if other is not None and other.is_newer and (holder := view.get(NODES, other.node_id)) is not None:
        namesakes = view.find(NODES, "name", holder.name) if holder.is_down else ()
        rejoined = (node.id for node in namesakes if node.created_at > holder.created_at and not node.is_down)
        return replace(claim, other_copy=replace(other, node_id=next(rejoined, holder.id)))
    if claim.copy is None:
        return claim
    others = {node_id: report for node_id, report in reports.items() if node_id != claim.node_id}
    return replace(claim, other_copy=_other_copy(view, claim, claim.copy, others) or other)


def _is_yet_to_report(node: Node, reports: Mapping[str, VolumeReport]) -> bool:
    has_volumes = Capability.CONTAINER in node.description.capabilities
    return has_volumes and not node.is_down and node.id not in reports


def _is_from_snapshot(view: StoreView, claim: VolumeClaim) -> bool:
    """Return whether the claim's task predates a recovery of the swarm, such as a restore from a snapshot.

    Only then can a newer copy of the data exist that the managers do not know about.
    """
    cluster = find_cluster(view)
    return cluster is not None and bool(claim.task_id) and claim.used_at < cluster.recovered_at


def _is_uncommitted(view: StoreView, transfer_id: str) -> bool:
    """Return whether a transfer is known not to have committed.

    The result is False for a transfer that predates a restore of the swarm, since the transfer may have committed after
    the snapshot was saved.
    """
    transfer, cluster = view.get(VOLUME_TRANSFERS, transfer_id), find_cluster(view)
    if transfer is None or cluster is None:
        return False
    return not transfer.is_committed and transfer.created_at > cluster.recovered_at


def _is_newer(view: StoreView, claim: VolumeClaim, known: VolumeCopy, copy: VolumeCopy) -> bool:
    known_at = max(known.created_at, known.used_at)
    is_transferred = bool(copy.transfer_id) and copy.created_at > known_at
    is_transferred &= not _is_uncommitted(view, copy.transfer_id)
    return is_transferred or (copy.used_by == slot_key(claim.service, claim.slot) and copy.used_at > known_at)


def _other_copy(
    view: StoreView, claim: VolumeClaim, known: VolumeCopy, reports: Mapping[str, VolumeReport]
) -> OtherCopy | None:
    """Return the best substitute for a claim's missing data: a non-empty volume of the same name on any node."""
    ranked = [
        (_is_newer(view, claim, known, copy), max(copy.used_at, copy.created_at), node_id)
        for node_id, report in reports.items()
        if (copy := report.copies.get(claim.source)) is not None and not copy.is_empty
    ]
    if not ranked:
        return None
    is_best_newer, _, node_id = max(ranked)
    return OtherCopy(node_id, is_best_newer)
