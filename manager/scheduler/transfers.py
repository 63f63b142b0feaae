"""Placement of tasks during and after a volume transfer. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from swarmpy.manager.policy.pending_reasons import PendingReason
from swarmpy.manager.policy.restore_points import holding_deploys, is_held
from swarmpy.manager.scheduler.filters import NodeRequirements
from swarmpy.manager.scheduler.nodes import NodeSet
from swarmpy.manager.scheduler.placement import PlacementResult, place_tasks
from swarmpy.manager.store.tables import VOLUME_TRANSFERS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.users import held_by, holding_transfers
from swarmpy.model.storage.volume_transfer import VolumeTransfer
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason


def place_after_transfers(
    view: StoreView, node_set: NodeSet, requirements: NodeRequirements, tasks: Iterable[Task], now_s: float
) -> PlacementResult:
    """Place the tasks that replace those stopped by a volume transfer on the node that has the volume.

    That is the destination node or, if the transfer has failed, the old node.

    This is for tasks that no volume claim ties to a node: tasks that only read the volume, and tasks that move along
    because of a `service==` constraint. They wait for the node as long as the transfer lasts. Tasks that the result
    omits may go anywhere.
    """
    oldest_first = sorted(view.all(VOLUME_TRANSFERS), key=lambda transfer: transfer.created_at)
    latest = {slot_key: transfer for transfer in oldest_first for slot_key in transfer.stopped}
    successors: defaultdict[str, list[str]] = defaultdict(list)
    for task in tasks if latest else ():
        transfer = None if task.pinned_to else latest.get(task.slot_key)
        if transfer is not None and (not transfer.has_ended or task.created_at <= transfer.updated_at):
            successors[transfer.id].append(task.id)
    chosen: dict[str, str] = {}
    waiting: defaultdict[PendingReason, list[str]] = defaultdict(list)
    for transfer in (transfer for transfer in oldest_first if transfer.id in successors):
        info = node_set.nodes.get(transfer.node_id if transfer.is_committed else transfer.old_node_id)
        if transfer.holds_tasks:
            waiting[_held_reason(transfer)] += successors[transfer.id]
        elif info is not None:
            placement = place_tasks(requirements, successors[transfer.id], {info.node.id: info}, now_s)
            chosen.update(placement.nodes)
            for reason, task_ids in () if transfer.has_ended else placement.waiting.items():
                message = f"waits for node {info.node.name}, which has volume {transfer.name}: {reason}"
                waiting[PendingReason(message, (Reason.WAITING_FOR_VOLUME, *reason.causes))] += task_ids
    return PlacementResult(chosen, waiting)


def held_tasks(view: StoreView, tasks: Iterable[Task]) -> dict[PendingReason, list[str]]:
    """Return the ids of the tasks that must wait because a transfer is replacing data that they may use."""
    held: dict[PendingReason, list[str]] = {}
    transfers, deploys = holding_transfers(view), holding_deploys(view)
    for task in tasks if transfers or deploys else ():
        if is_held(deploys, task):
            message = "waits for the rollback of its stack with the data: see `swarmpy operation ls`"
            held.setdefault(PendingReason(message, (Reason.WAITING_FOR_VOLUME,)), []).append(task.id)
        elif transfer := held_by(view, transfers, task):
            held.setdefault(_held_reason(transfer), []).append(task.id)
    return held


def _held_reason(transfer: VolumeTransfer) -> PendingReason:
    message = f"waits for the {transfer.kind} of volume {transfer.name}: see `swarmpy volume transfers`"
    return PendingReason(message, (Reason.WAITING_FOR_VOLUME,))
