"""The deploys that have begun and not ended, as operations. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.manager.policy import remedies
from swarmpy.manager.policy.restore_points import holds_tasks
from swarmpy.manager.store.tables import STACK_DEPLOYS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.deploys.deploy_run import DeployPhase
from swarmpy.model.reports.operation import PREPARING, Operation, OperationKind


def deploy_operations(view: StoreView) -> Iterator[Operation]:
    for deploy in view.all(STACK_DEPLOYS):
        if deploy.run is None or not (deploy.is_active or deploy.is_staging):
            continue
        operation_id = f"{OperationKind.DEPLOY}/{deploy.stack}/{deploy.number}"
        is_undoing = deploy.run.phase > DeployPhase.APPLYING and not deploy.copied_stack
        problem = "it is being undone already; a new deploy would supersede it" if is_undoing else ""
        if deploy.restore is not None:
            problem = "it has stopped the services, to swap their data" if holds_tasks(deploy) else ""
        yield Operation(
            id=operation_id,
            kind=OperationKind.DEPLOY.value,
            subject=f"stack {deploy.stack}",
            object_id=deploy.id,
            stack=deploy.stack,
            step="rolling back" if is_undoing else PREPARING if deploy.is_staging else "applying",
            since=deploy.created_at,
            waits_for=deploy.run.waits_for,
            waiting_since=deploy.updated_at,
            cancel=None if problem else remedies.cancel_deploy(operation_id),
            cancel_problem=problem,
        )
