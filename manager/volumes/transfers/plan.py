"""The steps of a volume transfer, and the store transactions that complete them. Pure.

    step       what happens                                            the replicas' data is
    copying    the source fills staging volumes; the tasks still run   the old copy
    stopping   the tasks stop, and no new one is given a node          the old copy
    syncing    the source adds what has changed meanwhile              the old copy
    swapping   the node renames the volumes and their staging volumes  the old copy, until `commit`
    starting   the tasks start on the node                             the new copy
    cleaning   what is no longer needed is deleted

A step is stored before it has any effect, and can be repeated, so every leader continues where the last one stopped.

There are never two writers: no task runs from the end of `stopping` until `commit`, which moves the claims and ends the
hold in one transaction. There is always a complete copy: nothing is deleted before `cleaning`. A failure before the
commit skips to `cleaning`, and the tasks return to the old copy. The exception is a swap in place, which may have been
half done and so only goes forward. After the commit nothing is undone, since the new tasks may have accepted writes.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from swarmpy.manager.operations import holds
from swarmpy.manager.operations.waits import Operations
from swarmpy.manager.policy.restore_points import holding_deploys, is_held
from swarmpy.manager.store.tables import NODES, SERVICES, STACK_DEPLOYS, TASKS, VOLUME_TRANSFERS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes import lead_transfers, transitions
from swarmpy.manager.volumes.affinity import affinity_of, has_affinity
from swarmpy.manager.volumes.transfers import claims
from swarmpy.manager.volumes.transfers.requests import missing_sources, obstacle
from swarmpy.manager.volumes.users import VolumeUser, is_away, volume_users
from swarmpy.model.cluster.host_programs import describe_faults
from swarmpy.model.placement.required_capabilities import blocking_faults
from swarmpy.model.states import Availability, TaskState
from swarmpy.model.storage.volume_copy import VolumeCopy
from swarmpy.model.storage.volume_transfer import TransferKind, TransferStep, VolumeTransfer
from swarmpy.model.workload.task import sanitize_text

MAX_SETTLE_S: Final = 10.0
"""A new task must stay ready for its service's monitor period to count as started. This caps that period."""
MAX_ENDED: Final = 50
"""How many ended transfers are kept."""


def abort_reason(view: StoreView, transfer: VolumeTransfer) -> str:
    """Return why a transfer must abort its current step; empty if it can continue."""
    if transfer.step in (TransferStep.CLEANING, TransferStep.ENDED):
        return ""
    if transfer.is_canceled:
        return "it was canceled"
    if (node := view.get(NODES, transfer.node_id)) is None:
        return f"node {transfer.node_name} was removed"
    if transfer.deploy_id and transfer.step is not TransferStep.SWAPPING:
        rollback = view.get(STACK_DEPLOYS, transfer.deploy_id)
        if rollback is None or not rollback.is_active:
            return "the restore of its stack has ended"
    if failure := lead_transfers.partner_failure(view, transfer):
        return failure
    if transfer.is_committed or lead_transfers.only_goes_forward(view, transfer):
        return ""
    if node.spec.availability is not Availability.ACTIVE and not transfer.is_in_place:
        return f"node {transfer.node_name} was drained or paused"  # the replicas could not start there
    needs_source = transfer.kind is TransferKind.MOVE and transfer.step is not TransferStep.SWAPPING
    for node_id in (transfer.node_id, transfer.old_node_id) if needs_source else (transfer.node_id,):
        if is_away(view, node_id) and not turn_wait(view, transfer):  # it may be waiting for that node's reboot
            return f"node {transfer.node_name if node_id == transfer.node_id else transfer.old_node_name} is down"
    return next(missing_sources(view, transfer), "") if transfer.step is TransferStep.SYNCING else ""


def failed(transfer: VolumeTransfer, error: str) -> VolumeTransfer:
    return replace(transfer, step=TransferStep.CLEANING, error=sanitize_text(error), message="")


def turn_wait(view: StoreView, transfer: VolumeTransfer) -> str:
    """Return a message that names the operation which a transfer waits for; empty if there is none."""
    return Operations(view).turn_wait(holds.of_transfer(view, transfer))


def stop_wait(view: StoreView, transfer: VolumeTransfer, now_s: float) -> str:
    """Return what a transfer waits for before it stops any task; empty if nothing."""
    users = [user for user in claims.affected_users(view, transfer) if not is_away(view, user.task.node_id)]
    if transfer.deploy_id:
        rollbacks = [deploy for deploy in holding_deploys(view) if deploy.id == transfer.deploy_id]
        if not any(deploy.restore and deploy.restore.step is TransferStep.SWAPPING for deploy in rollbacks):
            return "waits for the restore of its stack"
        users = [user for user in users if not is_held(rollbacks, user.task)]
    if message := lead_transfers.partner_wait(view, transfer):
        return message
    if transfer.kind is TransferKind.MOVE:
        # A job from `service run` that has no node yet is tied to the old node, where it would find no data after the
        # move. So wait for such jobs too.
        pending = (user for user in volume_users(view, transfer.volumes) if not user.task.node_id)
        users += (user for user in pending if not has_affinity(user.version))
    for user in users:
        service = view.get(SERVICES, user.task.service_id)
        if service is not None and user.task.is_wanted and service.spec.mode.kind.is_job:
            return f"waits for the job {service.name} to finish"
    node = view.get(NODES, transfer.node_id)
    for user in (user for user in users if user.task.may_be_serving):
        if node is not None and (faults := blocking_faults(node.description.program_faults, user.version.task)):
            return f"waits for the repair of node {node.name}, where {describe_faults(faults)}"
    return Operations(view).wait(holds.of_transfer(view, transfer), now_s)


def stop_tasks(now_s: float, tx: Transaction, transfer: VolumeTransfer) -> VolumeTransfer:
    """End the `copying` step: stop the affected tasks, and keep their successors from being scheduled.

    The transfer's preconditions are checked again first, since they may have changed after it was requested.
    """
    if message := stop_wait(tx, transfer, now_s):
        return replace(transfer, message=message)
    if problem := obstacle(tx, transfer):
        return failed(transfer, problem)
    users = [user for user in claims.affected_users(tx, transfer) if user.task.is_wanted]
    transitions.pin(tx, claims.affected_claims(tx, transfer))
    reason = f"stopped for the {transfer.kind} of volume {transfer.name}"
    for task, _ in users:
        if task.node_id:
            tx.update(TASKS, replace(task, desired_state=TaskState.SHUTDOWN, desired_reason=reason))
    stopped = tuple(sorted({user.task.slot_key for user in users if not user.task.iteration}))
    return replace(transfer, step=TransferStep.STOPPING, message="", stopped=stopped)


def sync_wait(view: StoreView, transfer: VolumeTransfer) -> str:
    """Return a message that names a task which has yet to stop; empty if there is none.

    Tasks on a node that is down are ignored, because that node cannot report that they have stopped.
    """

    def may_write(user: VolumeUser) -> bool:
        return user.task.occupies_node and not is_away(view, user.task.node_id)

    followers = () if transfer.is_follower else lead_transfers.partners(view, transfer)
    users = (user for own in (transfer, *followers) for user in claims.affected_users(view, own))
    running = (f"waits for {user.name} to stop" for user in users if may_write(user))
    return lead_transfers.partner_wait(view, transfer) or next(running, "")


def commit(
    kept: Sequence[str], copies: Mapping[str, VolumeCopy], tx: Transaction, transfer: VolumeTransfer
) -> VolumeTransfer:
    """End the `swapping` step: record that the replicas' data is now the new copy of the volumes."""
    node = tx.get(NODES, transfer.node_id)
    assert node is not None, "its removal aborts the transfer"
    claims.commit(tx, transfer, node, copies)
    return replace(transfer, step=TransferStep.STARTING, message="", is_committed=True, kept=tuple(kept))


def start_wait(view: StoreView, transfer: VolumeTransfer, now_s: float) -> str:
    """Return a message that names a replica which the transfer stopped and which is not ready yet; empty if none."""
    return next(_start_waits(view, transfer, now_s), "") or lead_transfers.partner_wait(view, transfer)


def _start_waits(view: StoreView, transfer: VolumeTransfer, now_s: float) -> Iterator[str]:
    for slot_key in transfer.stopped:
        tasks = view.find(TASKS, "slot", slot_key)
        newest = max(tasks, key=lambda task: task.created_at, default=None)
        service = None if newest is None else view.get(SERVICES, newest.service_id)
        if newest is None or service is None or newest.desired_state is TaskState.REMOVE:
            continue
        if not newest.node_id and affinity_of(view, newest).lacking:
            continue  # it needs another restore, as `awaited_data` reports
        settle_s = min(service.spec.update.monitor_s, MAX_SETTLE_S)
        if not any(
            task.is_endpoint
            and (task.node_id == transfer.node_id or transfer.is_in_place)
            and abs(now_s - task.ready_since) >= settle_s  # the node's clock may be ahead
            for task in tasks
        ):
            has_failed = any(task.state is TaskState.FAILED and task.created_at > transfer.created_at for task in tasks)
            hint = f"; it has failed: see `swarmpy service logs {service.name}`" if has_failed else ""
            yield f"waits for {service.name}.{newest.slot_id} to be ready{hint}"


def awaited_data(view: StoreView, transfer: VolumeTransfer) -> Iterator[str]:
    """Yield a note for each directory or volume without which a restored replica still cannot start."""
    pending = (user.task for user in volume_users(view, transfer.volumes) if not user.task.node_id)
    for affinity in (affinity_of(view, task) for task in pending if task.is_wanted):
        for claim in affinity.binding if affinity.lacking else ():
            if claim.source not in transfer.volumes and claim.node_id != transfer.node_id:
                yield f"{claim.replica} still waits for {claim.label}, which was not restored: restore it too"


def end(message: str, tx: Transaction, transfer: VolumeTransfer) -> VolumeTransfer:
    """End the `cleaning` step and the transfer. Delete the oldest ended transfer if too many are stored."""
    ended = [transfer for transfer in tx.all(VOLUME_TRANSFERS) if transfer.has_ended and not transfer.is_test]
    if len(ended) >= MAX_ENDED:
        tx.delete(VOLUME_TRANSFERS, min(ended, key=lambda transfer: transfer.updated_at).id)
    return replace(transfer, step=TransferStep.ENDED, message=sanitize_text(message))
