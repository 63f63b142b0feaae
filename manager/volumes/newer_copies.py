"""Volumes that were written in a history which the managers have lost, and the claims that they outdate. Pure.

The times of two copies cannot decide this. A restored manager may already have started a replica on its old copy.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from swarmpy.manager.store.tables import NEWER_STATES
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.location import claims_by
from swarmpy.manager.volumes.users import current_claims
from swarmpy.model.state_history import NewerState
from swarmpy.model.volume_claim import ANY_SLOT, VolumeClaim
from swarmpy.model.volume_copy import VolumeCopy, VolumeReport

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


def outdated_claims(view: StoreView) -> Iterator[tuple[VolumeClaim, NewerState]]:
    """Yield each claim whose data has a newer copy on another node, with that node's report.

    A claim on a node that has seen the newer state too is left out. No task has started there since the restore, so
    the usual comparison of the copies is right.
    """
    for state in view.all(NEWER_STATES):
        for volume, slot in state.volumes.items():
            claims = [claim for claim in current_claims(view, (volume,)) if claim.has_data]
            if any(claim.node_id == state.id and slot in (ANY_SLOT, claim.slot) for claim in claims):
                continue  # the node has continued with its own data
            nodes = {claim.node_id for claim in claims if slot in (ANY_SLOT, claim.slot) or claim.slot == ANY_SLOT}
            outdated = (claim for claim in claims if claim.node_id in nodes)
            yield from ((claim, state) for claim in outdated if view.get(NEWER_STATES, claim.node_id) is None)


def _slot(copy: VolumeCopy) -> int:
    number = copy.used_by.rpartition("/")[2]
    return int(number) if number.isdecimal() and len(number) < 10 else ANY_SLOT
