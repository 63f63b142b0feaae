"""What a stack's deploy means for its services: their dependencies, and the end of a job's retries. Pure.

A job's retries end once the deploy that started its run has failed. The user has then been told that the deploy is
over, and the other services may be back at their old versions. A migration that succeeded later would change the
database under them. The run itself is not ended, so a task that is running finishes, and its result counts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from swarmpy.manager.policy.restore_points import stack_deploys
from swarmpy.manager.store.commit import Commit
from swarmpy.manager.store.tables import SERVICES, STACK_DEPLOYS, STAGED_SERVICES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.deploys.deploy_run import DeployEventKind, DeployPhase
from swarmpy.model.deploys.stack_deploy import DeployResult, StackDeploy
from swarmpy.model.states import RunState
from swarmpy.model.workload.service import Service

_STARTS: Final = (DeployEventKind.CREATED, DeployEventKind.UPDATED, DeployEventKind.RETRIED)


def dependency_closure(name: str, depends_on: Callable[[str], Iterable[str]]) -> list[str]:
    """Return the names of the services that a service depends on, even indirectly."""
    names = [name]
    for dependent in names:  # the list grows while it is read
        names += [other for other in depends_on(dependent) if other not in names]
    return names[1:]


def unproven_dependencies(view: StoreView, service: Service) -> list[str]:
    """Return a service's dependencies during a deploy, except for unchanged ones with which it has worked before."""
    deploys = [deploy for deploy in stack_deploys(view, service.stack) if deploy.is_active]
    staged = (row for deploy in deploys for row in view.find(STAGED_SERVICES, "deploy_id", deploy.id))
    after = {row.name: row.desired.after for row in staged if row.desired}
    changed = {entry.name for deploy in deploys for entry in deploy.services if entry.is_changed}
    names = dependency_closure(service.name, lambda name: after.get(name, ()))
    has_completed = any(run.state is RunState.COMPLETE for run in service.runs)
    has_worked = has_completed or (service.baseline is not None and service.baseline.was_running)
    return [name for name in names if name in changed or not has_worked]


def have_retries_ended(view: StoreView, service: Service) -> bool:
    """Return whether a deploy has started a job's active run, and the last deploy that waited for it has failed."""
    if not (service.spec.mode.is_one_off and service.runs and service.runs[-1].is_active):
        return False
    deploys = [
        deploy
        for deploy in stack_deploys(view, service.stack)
        if any((entry.name, entry.spec_revision) == (service.name, service.spec_revision) for entry in deploy.services)
    ]
    is_started = any(_has_started(deploy, service.name) for deploy in deploys)
    return is_started and _has_failed(deploys[0])


def jobs_of_failed_deploys(view: StoreView, commit: Commit) -> Iterator[Service]:
    """Yield the jobs whose retries a commit may have ended."""
    for change in commit.changes_to(STACK_DEPLOYS):
        if change.before and change.after and _has_failed(change.after) and not _has_failed(change.before):
            services = view.find(SERVICES, "stack", change.after.stack)
            yield from (service for service in services if service.spec.mode.is_one_off)


def _has_started(deploy: StackDeploy, name: str) -> bool:
    events = deploy.run.events if deploy.run else ()
    return any(event.name == name and event.kind in _STARTS for event in events)


def _has_failed(deploy: StackDeploy) -> bool:
    is_undoing = deploy.run is not None and deploy.run.phase is DeployPhase.UNDOING
    return is_undoing or deploy.result in (DeployResult.FAILED, DeployResult.ROLLED_BACK)
