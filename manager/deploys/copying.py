"""What a copy of another stack's data adds to the steps of `restoring.py`. Pure.

One transaction ends the `copying` step: it isolates the stack, and holds all of its services. Every task from before
that transaction has stopped when the data is swapped, and every later task is assigned as confined. So no task with
outbound access ever sees the copied data, and a copy that fails while it is copying changes nothing.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from msgspec.structs import replace

from swarmpy.manager.deploys.steps import DeployState, Step, with_run
from swarmpy.manager.policy.drill import set_isolation
from swarmpy.manager.store.tables import SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import services_in_stack
from swarmpy.manager.volumes.transfers.requests import node_name
from swarmpy.manager.volumes.users import is_away
from swarmpy.model.deploys.stack_deploy import DeployResult, StackDeploy
from swarmpy.model.storage.restore_point import DataRestore
from swarmpy.model.storage.volume_transfer import TransferStep
from swarmpy.model.workload.hook import HookRun, HookState
from swarmpy.model.workload.service import Service


def hold_stack(deploy: StackDeploy, restore: DataRestore, tx: Transaction) -> StackDeploy:
    if restore.isolates:
        set_isolation(tx, deploy.stack, is_isolated=True)
    held = tuple(service.id for service in services_in_stack(tx, deploy.stack))
    return with_run(deploy, restore=replace(restore, held=held, step=TransferStep.STOPPING))


def failures(state: DeployState, restore: DataRestore) -> Iterator[str]:
    """Yield why a copy must end: a task may keep its outbound access, or a migration has failed."""
    is_unswapped = restore.step in (TransferStep.COPYING, TransferStep.STOPPING)
    for service in services_in_stack(state.view, state.deploy.stack):
        for task in state.view.find(TASKS, "service_id", service.id) if restore.isolates and is_unswapped else ():
            if task.occupies_node and is_away(state.view, task.node_id):
                node = node_name(state.view, task.node_id)
                yield f"{service.name} may still run without isolation on node {node}, which must return or be removed"
        if service.name in restore.migrated and service.hook_run and service.hook_state is HookState.FAILED:
            yield f"{service.name}: {service.hook_run.message}: see `swarmpy service logs {service.name}.before-update`"
        is_rerun = service.spec.mode.is_one_off and service.name in state.latest
        if is_rerun and (judged := state.judge(service.name)).result is DeployResult.FAILED:
            yield judged.message


def migrate(state: DeployState, restore: DataRestore, service: Service) -> Step | None:
    """Return the next step of the migrations that precede a service's start; None once they have succeeded."""
    for job in filter(None, map(state.service, state.latest)):
        if job.spec.mode.is_one_off and state.judge(job.name).result is DeployResult.IN_PROGRESS:
            return state.waiting(f"waits for the job {job.name}")
    if service.spec.release.before_update is None:
        return None
    if service.name not in restore.migrated:
        deploy = with_run(state.deploy, restore=replace(restore, migrated=(*restore.migrated, service.name)))
        return partial(_request_hook, deploy, service.id)
    if service.hook_state is HookState.SUCCEEDED:
        return None
    return state.waiting(f"waits for the before-update command of {service.name}")


def _request_hook(deploy: StackDeploy, service_id: str, tx: Transaction) -> StackDeploy:
    if (service := tx.get(SERVICES, service_id)) is not None:
        tx.update(SERVICES, replace(service, hook_run=HookRun(service.spec_version)))
    return deploy
