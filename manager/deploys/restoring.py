"""The next step of a rollback with data, which is stored as a deploy of the earlier specs. Pure.

The data may be on several nodes, with one transfer for each. They pass the same steps together:

    step       what happens                                                              after a failure
    copying    the transfers fill their staging volumes; the services still run          nothing has changed
    stopping   the services that may use the data stop, and get no new tasks             nothing has changed
    swapping   the transfers swap their volumes, and keep the replaced ones              the command is repeated
    starting   each service gets its earlier spec, once its dependencies are ready       the command is repeated

So the new images never run on the restored data, which they would migrate again, nor the earlier ones on the new data.
Every service gets a new version, which ends its restart delays and any paused update, and gets a verdict of its own.
A copy of another stack's data takes the same steps, with the additions in `copying.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from swarmpy.compose.plan import RESTART_TIMEOUT_S
from swarmpy.manager.deploys import copying
from swarmpy.manager.deploys.applying import is_ready
from swarmpy.manager.deploys.results import MAX_MESSAGE_LENGTH, finished
from swarmpy.manager.deploys.steps import DeployState, Step, Write, with_events, with_run
from swarmpy.manager.policy.history import with_current_scale
from swarmpy.manager.policy.restore_points import is_held
from swarmpy.manager.store.tables import TASKS, VOLUME_TRANSFERS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.volumes.transfers import requests
from swarmpy.manager.volumes.users import is_away
from swarmpy.model.deploys.deploy_run import DeployEvent, DeployEventKind
from swarmpy.model.deploys.stack_deploy import DeployResult, StackDeploy
from swarmpy.model.states import TaskState
from swarmpy.model.storage.restore_point import DataRestore
from swarmpy.model.storage.volume_transfer import TransferStep, VolumeTransfer
from swarmpy.model.workload.task import Task


def next_step(state: DeployState) -> Step:
    restore = state.run.restore
    assert restore is not None
    rows = (state.view.get(VOLUME_TRANSFERS, transfer_id) for transfer_id in restore.transfers)
    transfers = [transfer for transfer in rows if transfer is not None]
    if restore.source and (cause := next(copying.failures(state, restore), "")):
        return failed(state, cause, has_swapped=restore.step is TransferStep.STARTING)
    if restore.step is TransferStep.COPYING:
        return _copy(state, restore, transfers)
    tasks = (task for service_id in restore.held for task in state.view.find(TASKS, "service_id", service_id))
    held = [task for task in tasks if is_held([state.deploy], task)]
    # Stop the tasks of the services that must not run while their data is swapped. A task without a node is not
    # running, so it is stopped only if it would block the task of the restored version.
    restored = {event.service_id for event in state.latest.values()}
    if wanted := [task.id for task in held if task.is_wanted and (task.node_id or task.service_id in restored)]:
        return partial(_stop_tasks, state.deploy, wanted)
    if restore.step is TransferStep.STOPPING:
        return _stop(state, restore, transfers, held)
    if restore.step is TransferStep.SWAPPING:
        return _swap(state, restore, transfers)
    return _start(state, restore) if state.pending else _await_results(state, transfers)


def failed(state: DeployState, cause: str, *, has_swapped: bool) -> StackDeploy:
    command = f"copy-data --from {source}" if (source := state.deploy.copied_stack) else "rollback --with-data"
    repeat = f"Fix that, and repeat `swarmpy stack {command} {state.deploy.stack}`"
    effect = "it is half done, and the replaced data is kept" if has_swapped else "no data or image was changed"
    return finished(state.deploy, DeployResult.FAILED, f"{cause}; {effect}. {repeat}", state.now_s)


def _failure(state: DeployState, transfers: Sequence[VolumeTransfer]) -> Step | None:
    """End the deploy if a transfer has failed, once the other transfers have cleaned up or finished their swap."""
    broken = [transfer for transfer in transfers if transfer.error and not transfer.is_committed]
    if not broken:
        return None
    unstopped = [transfer for transfer in transfers if transfer.step is TransferStep.COPYING]
    if others := [transfer.id for transfer in unstopped if not transfer.is_canceled]:
        return partial(_cancel, state.deploy, others)
    if not all(transfer.has_ended or transfer.is_committed for transfer in transfers):
        return state.waiting("waits for its restores to end, since one has failed")
    first = min(broken, key=lambda transfer: transfer.is_canceled)
    cause = f"the restore of volume {first.name} failed: {first.error[: MAX_MESSAGE_LENGTH // 2]}"
    return failed(state, cause, has_swapped=any(transfer.is_committed for transfer in transfers))


def _cancel(deploy: StackDeploy, transfer_ids: Sequence[str], tx: Transaction) -> StackDeploy:
    for transfer in filter(None, (tx.get(VOLUME_TRANSFERS, transfer_id) for transfer_id in transfer_ids)):
        if transfer.step is TransferStep.COPYING:
            requests.cancel(tx, transfer)
    return deploy


def _enter(state: DeployState, restore: DataRestore, step: TransferStep) -> StackDeploy:
    return with_run(with_events(state.deploy, state.now_s), restore=replace(restore, step=step))


def _waiting(state: DeployState, transfer: VolumeTransfer) -> StackDeploy:
    return state.waiting(f"waits for the restore of volume {transfer.name}: {transfer.message or transfer.step}")


def _copy(state: DeployState, restore: DataRestore, transfers: Sequence[VolumeTransfer]) -> Step:
    if (ended := _failure(state, transfers)) is not None:
        return ended
    if unstaged := [transfer for transfer in transfers if not transfer.is_staged]:
        return _waiting(state, unstaged[0])
    stopping = _enter(state, restore, TransferStep.STOPPING)
    return partial(copying.hold_stack, stopping, restore) if restore.source else stopping


def _stop(state: DeployState, restore: DataRestore, transfers: Sequence[VolumeTransfer], held: Sequence[Task]) -> Step:
    if (ended := _failure(state, transfers)) is not None:
        return ended
    if any(task.occupies_node and not is_away(state.view, task.node_id) for task in held):
        return state.waiting("waits for the services to stop")
    return _enter(state, restore, TransferStep.SWAPPING)


def _stop_tasks(deploy: StackDeploy, task_ids: Sequence[str], tx: Transaction) -> StackDeploy:
    reason = f"stopped while the data of stack {deploy.stack} is replaced"
    for task in filter(None, (tx.get(TASKS, task_id) for task_id in task_ids)):
        if task.is_wanted and not tx.is_full:  # if the transaction is full, the next pass stops the rest
            tx.update(TASKS, replace(task, desired_state=TaskState.SHUTDOWN, desired_reason=reason))
    return deploy


def _swap(state: DeployState, restore: DataRestore, transfers: Sequence[VolumeTransfer]) -> Step:
    if (ended := _failure(state, transfers)) is not None:
        return ended
    if unswapped := [transfer for transfer in transfers if not transfer.is_committed]:
        return _waiting(state, unswapped[0])
    return _enter(state, restore, TransferStep.STARTING)


def _start(state: DeployState, restore: DataRestore) -> Step:
    """Restore the next service whose dependencies have started.

    A service whose write was refused comes last, since another service may still hold the port that it needs.
    """
    refused = {event.name for event in state.run.events if event.kind is DeployEventKind.REFUSED}
    pending = sorted(state.pending, key=lambda name: name in refused)
    due = (name for name in pending if all(_has_started(state, other) for other in state.desired(name).after))
    name = next(due, pending[0] if state.has_waited(RESTART_TIMEOUT_S) else "")
    if not name:
        return state.waiting(f"waits for the services that {pending[0]} depends on")
    if (service := state.service(name)) is None:
        if (removed := state.staged[name].before) is not None:
            return Write(DeployEvent(DeployEventKind.RECREATED, name), removed)
        return failed(state, f"{name} was removed", has_swapped=True)
    if restore.source and (migration := copying.migrate(state, restore, service)) is not None:
        return migration
    spec = service.spec if restore.source else with_current_scale(state.desired(name).spec, service)
    if restore.source or not spec.mode.kind.is_job:
        spec = replace(spec, task=replace(spec.task, force_update=service.spec.task.force_update + 1))
    return Write(DeployEvent(DeployEventKind.ROLLED_BACK, name, service.id), spec)


def _has_started(state: DeployState, name: str) -> bool:
    service = state.service(name)
    return name not in state.staged or (name not in state.pending and (service is None or is_ready(state, service)))


def _await_results(state: DeployState, transfers: Sequence[VolumeTransfer]) -> Step:
    results = {entry.name: state.judge(entry.name) for entry in state.deploy.services}
    for verdict in results.values():
        if verdict.result not in (DeployResult.SUCCEEDED, DeployResult.IN_PROGRESS):
            done = "the data is copied" if state.deploy.copied_stack else "the earlier data and images are back"
            message = f"{done}, but not all services work: {verdict.message}"
            return finished(state.deploy, DeployResult.FAILED, message, state.now_s)
    if unfinished := [name for name, verdict in results.items() if verdict.result is DeployResult.IN_PROGRESS]:
        return state.waiting(f"waits for {unfinished[0]}")
    if unended := [transfer for transfer in transfers if not transfer.has_ended]:
        return _waiting(state, unended[0])
    return finished(state.deploy, DeployResult.SUCCEEDED, "", state.now_s)
