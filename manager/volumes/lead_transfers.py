"""The order of the transfers that restore one dump into all members of a cluster. Pure.

The *lead* loads the dump into one member's staging volume. Each *follower* gives another member an empty one, which
the cluster's own program fills. They pass their steps in this order:

    1. all fill their staging volumes      a failure changes nothing
    2. all stop their members              after a failure, the members return to the old data
    3. the lead swaps                      from here on, a follower that stays on its node only goes forward
    4. the followers swap

So no member runs on the old data while another runs on the new, and no volume is emptied unless the dump is in place.
"""

from __future__ import annotations

from swarmpy.manager.store.tables import VOLUME_TRANSFERS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.storage.volume_transfer import TransferStep, VolumeTransfer


def partners(view: StoreView, transfer: VolumeTransfer) -> list[VolumeTransfer]:
    """Return the other transfers with the same lead."""
    transfers = view.all(VOLUME_TRANSFERS) if transfer.lead_id else ()
    return [other for other in transfers if other.lead_id == transfer.lead_id and other.id != transfer.id]


def only_goes_forward(view: StoreView, transfer: VolumeTransfer) -> bool:
    """Return whether a transfer must complete its swap, since its replicas would return to partly replaced data."""
    return transfer.is_in_place and _has_swap_begun(view, transfer)


def partner_failure(view: StoreView, transfer: VolumeTransfer) -> str:
    """Return why a transfer ends because of a partner; empty if it continues."""
    failed = (other for other in partners(view, transfer) if other.error or other.is_canceled)
    first = min(failed, key=lambda other: other.updated_at, default=None)
    if first is None or _has_swap_begun(view, transfer):
        return ""
    return f"the restore of volume {first.name} has ended: {first.error or 'it was canceled'}"


def partner_wait(view: StoreView, transfer: VolumeTransfer) -> str:
    """Return which partner a transfer waits for before its next step; empty if none."""
    awaited = (other for other in partners(view, transfer) if _waits_for(transfer, other))
    return next((f"waits for the restore of volume {other.name}" for other in awaited), "")


def _has_swap_begun(view: StoreView, transfer: VolumeTransfer) -> bool:
    """Return whether a transfer is swapping, or is still to follow a lead that has begun to."""
    if not transfer.is_follower or transfer.is_committed or transfer.error:
        return transfer.step is TransferStep.SWAPPING
    lead = view.get(VOLUME_TRANSFERS, transfer.lead_id)
    return lead is None or lead.is_committed or lead.step is TransferStep.SWAPPING


def _waits_for(transfer: VolumeTransfer, other: VolumeTransfer) -> bool:
    if transfer.step is TransferStep.COPYING:
        return not other.is_staged
    if transfer.step is TransferStep.STOPPING and transfer.is_follower:
        return not other.is_follower and not other.is_committed
    if transfer.step is TransferStep.STOPPING:
        return other.step is TransferStep.COPYING
    return not transfer.is_follower and not other.has_ended  # the lead reports the outcome of all
