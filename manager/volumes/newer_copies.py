"""Data that was written in a history which the managers have lost, and the claims that they outdate. Pure.

The times of two copies cannot decide this. A restored manager may already have started a replica on its old copy.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from typing import Final

from swarmpy.errors import precondition
from swarmpy.manager.store.tables import NEWER_STATES, SERVICES, TASKS, VOLUME_CLAIMS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.affinity import affinity_of
from swarmpy.manager.volumes.location import claims_by, has_one_slot
from swarmpy.manager.volumes.reports import is_found_outdated, left_behind_copy
from swarmpy.manager.volumes.users import current_claims, next_task
from swarmpy.model.cluster.state_history import NewerState
from swarmpy.model.storage.volume_claim import ANY_SLOT, VolumeClaim
from swarmpy.model.storage.volume_copy import VolumeCopy, VolumeReport

_MAX_NODES_SHOWN: Final = 10
_SAME_USE_S: Final = 0.001
"""While a replica runs, its copy's `used_at` grows by far less than this."""


def unknown_writes(view: StoreView, node_id: str, report: VolumeReport) -> dict[str, int]:
    """Return the volumes that a replica or a transfer has written on a node without a claim, each with its slot."""
    claims = claims_by(view, "node_id", node_id)
    known_at = {(claim.source, claim.copy.created_at): claim.copy.used_at for claim in claims if claim.copy}
    return {
        name: _slot(copy)
        for name, copy in sorted(report.copies.items())
        if not copy.is_empty and (copy.used_at or copy.transfer_id)
        if copy.used_at > known_at.get((name, copy.created_at), -1.0) + _SAME_USE_S
    }


def moved_directories(
    view: StoreView, node_id: str, report: VolumeReport, replicas: Collection[str]
) -> dict[str, tuple[str, ...]]:
    """Return, by local directory, those of a node's replicas that keep their data at that path on another node.

    A directory records no writes. So the evidence is that the node was told to run the replica, or has given the
    directory to a task that the managers do not know.
    """
    local = [path for path, is_local in report.directories.items() if is_local]
    written = {(path, name.casefold()) for path in local for name in replicas}
    known = {claim.task_id for claim in claims_by(view, "node_id", node_id)}
    unknown = (one for one in report.writers if one.task_id not in known and view.get(TASKS, one.task_id) is None)
    written.update((writer.path, writer.replica.casefold()) for writer in unknown)
    moved = defaultdict[str, list[str]](list)
    for claim in current_claims(view, {path for path, _ in written}):
        is_written = claim.node_id != node_id and (claim.source, claim.replica) in written
        if is_written and _is_data_of_its_replica(view, claim):
            moved[claim.source].append(claim.replica)
    return {path: tuple(sorted(writers)) for path, writers in sorted(moved.items())}


def outdated_claims(view: StoreView) -> Iterator[tuple[VolumeClaim, NewerState]]:
    """Yield each claim whose data has a newer copy on another node, with that node's report.

    A volume on a node that has seen the newer state too is left out. No task has started there since the restore, so
    the usual comparison of the copies is right.
    """
    for state in view.all(NEWER_STATES):
        for claim in _rival_claims(view, state):
            if claim.is_directory or view.get(NEWER_STATES, claim.node_id) is None:
                yield claim, state


def check_all_compared(view: StoreView, uncompared: Sequence[str]) -> None:
    """Refuse to accept older state while the nodes with these names may have newer copies of a replica's data."""
    if uncompared and any(claim.has_data for claim in view.all(VOLUME_CLAIMS)):
        names = ", ".join(uncompared[:_MAX_NODES_SHOWN]) + (" and more" if uncompared[_MAX_NODES_SHOWN:] else "")
        raise precondition(
            "replicas could start on older data, because nodes that may have newer copies are not connected "
            f"({names}): start them first, or add --force if they are gone for good"
        )


def left_behind_claims(view: StoreView, state: NewerState, report: VolumeReport, now: float) -> Iterator[VolumeClaim]:
    """Yield a claim for each piece of a node's newer data that an admin has given up without knowing of it.

    The replica may have written to its older copy for days since then. So it keeps that, and the other is reported.
    """
    for claim in _rival_claims(view, state):
        left = left_behind_copy(claim, state.id, state.name, report.copies.get(claim.source), now)
        stored = view.get(VOLUME_CLAIMS, left.id)
        is_reported = claim.is_missing or (stored is not None and stored.is_left_behind)
        if not is_reported and (left.copy is None or not is_found_outdated(view, claim, left.copy)):
            yield left


def _rival_claims(view: StoreView, state: NewerState) -> Iterator[VolumeClaim]:
    """Yield the current claims on other nodes' copies of the data that a node has written."""
    for volume, slot in state.volumes.items():
        claims = [claim for claim in current_claims(view, (volume,)) if claim.has_data]
        if any(claim.node_id == state.id and slot in (ANY_SLOT, claim.slot) for claim in claims):
            continue  # the node has continued with its own data
        nodes = {claim.node_id for claim in claims if slot in (ANY_SLOT, claim.slot) or claim.slot == ANY_SLOT}
        yield from (claim for claim in claims if claim.node_id in nodes and claim.node_id != state.id)
    for path, replicas in state.directories.items():
        yield from (claim for claim in current_claims(view, (path,)) if claim.replica in replicas)


def _is_data_of_its_replica(view: StoreView, claim: VolumeClaim) -> bool:
    """Return False for a directory that its replica may leave without a warning, or that is one of several alike."""
    for service in view.find(SERVICES, "name", claim.service):
        affinity = affinity_of(view, next_task(service, claim.slot))
        kept = (*affinity.binding, *(affinity.reported if has_one_slot(service) else ()))
        return bool(claim.is_local) and any(other.id == claim.id for other in kept)
    return False


def _slot(copy: VolumeCopy) -> int:
    number = copy.used_by.rpartition("/")[2]
    return int(number) if number.isdecimal() and len(number) < 10 else ANY_SLOT
