"""Lookups in the stored deploys: restore points, and the tasks that a rollback with data keeps stopped. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator

from swarmpy.manager.store.tables import SERVICES, STACK_DEPLOYS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.deploys.stack_deploy import DeployResult, StackDeploy
from swarmpy.model.storage.restore_point import RestorePoint
from swarmpy.model.storage.volume_transfer import TransferStep
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.verdict import VerdictState


def stack_deploys(view: StoreView, stack: str) -> list[StackDeploy]:
    """Return a stack's deploys as they are stored, newest first."""
    return sorted(view.find(STACK_DEPLOYS, "stack", stack), key=lambda deploy: deploy.number, reverse=True)


def latest_point(view: StoreView, stack: str) -> RestorePoint | None:
    """Return a stack's latest restore point; None if there is none, or the stack was already rolled back to it."""
    for deploy in stack_deploys(view, stack):
        if deploy.restore is not None and deploy.result is DeployResult.SUCCEEDED:
            return None
        if (point := _point_of(deploy)) is not None:
            return point
    return None


def retried_point(view: StoreView, stack: str, names: Collection[str]) -> RestorePoint | None:
    """Return the restore point of an unsuccessful deploy if deploying the services `names` retries that deploy."""
    for deploy in stack_deploys(view, stack):
        if deploy.restore is not None and deploy.restore.step is TransferStep.STARTING:
            return None
        if (point := _point_of(deploy)) is not None and any(name in names for name in point.updated):
            return None if deploy.result is DeployResult.SUCCEEDED or _has_recovered(view, deploy) else point
    return None


def _has_recovered(view: StoreView, deploy: StackDeploy) -> bool:
    """Return whether a failed deploy applied all its changes, and all services that it deployed are now judged good."""
    if deploy.result is not DeployResult.FAILED or not deploy.is_submitted:
        return False
    verdicts = {service.name: service.verdict for service in view.find(SERVICES, "stack", deploy.stack)}
    judged = ((entry, verdicts.get(entry.name)) for entry in deploy.services)
    return all(
        verdict is not None and (verdict.spec_version, verdict.state) == (entry.spec_version, VerdictState.GOOD)
        for entry, verdict in judged
    )


def pinned_backups(view: StoreView, volumes: Collection[str]) -> Iterator[str]:
    """Yield the ids of the backups of these volumes that a restore point needs, and that must not expire."""
    for stack in sorted({deploy.stack for deploy in view.all(STACK_DEPLOYS) if _point_of(deploy)}):
        if (point := latest_point(view, stack)) is not None:
            yield from (backup.point.id for backup in point.backups if backup.volume in volumes)


def _point_of(deploy: StackDeploy) -> RestorePoint | None:
    """Return a deploy's restore point.

    A deploy that ended before its first change has none. It did not touch the data, and restoring its backups would
    only lose later writes.
    """
    is_counted = deploy.result is DeployResult.SUCCEEDED or any(entry.is_changed for entry in deploy.services)
    return deploy.run.restore_point if deploy.run is not None and is_counted else None


def holding_deploys(view: StoreView) -> list[StackDeploy]:
    """Return the stack rollbacks that are keeping services stopped while they restore volume data."""
    return [deploy for deploy in view.all(STACK_DEPLOYS) if deploy.run and deploy.run.restore and holds_tasks(deploy)]


def holds_tasks(deploy: StackDeploy) -> bool:
    return deploy.restore is not None and deploy.restore.step is not TransferStep.COPYING and deploy.is_active


def is_held(deploys: Iterable[StackDeploy], task: Task) -> bool:
    """Return whether a rollback that restores a stack's data keeps this task from running.

    It does while the task's service is stopped for the restore, or if the task is older than the restored version.
    """
    for deploy in deploys:
        if deploy.run is not None and deploy.run.restore is not None and task.service_id in deploy.run.restore.held:
            name = next((event.name for event in deploy.run.events if event.service_id == task.service_id), "")
            return not any(entry.name == name and task.spec_version >= entry.spec_version for entry in deploy.services)
    return False
