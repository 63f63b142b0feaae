"""The result of a stack deploy, derived from its services, so that it does not depend on the client. Pure."""

from __future__ import annotations

from itertools import takewhile
from typing import Final, NamedTuple

from msgspec.structs import replace

from swarmpy.manager.policy.history import current_entry, earlier_versions
from swarmpy.manager.store.tables import NODES, SERVICES, STACK_DEPLOYS, TASKS
from swarmpy.manager.store.view import StoreView, cluster_spec
from swarmpy.model.deploys import DeployedService, DeployResult, StackDeploy, first_monitor_s
from swarmpy.model.history import HistoryEntry, VersionOutcome
from swarmpy.model.release_progress import awaited_action
from swarmpy.model.release_status import ReleaseAction
from swarmpy.model.service import Service
from swarmpy.model.states import RestartCondition, TaskState
from swarmpy.model.task_counts import count_tasks
from swarmpy.model.template import lasting_template
from swarmpy.model.urls import site_urls

SILENCE_S: Final = 60.0
"""After this time without a change, a deploy that has nothing to wait for has lost its client."""
READY_TIMEOUT_S: Final = 600.0
"""How long the tasks of a service may take to become ready, beyond the service's own deadline."""
RECOVERY_S: Final = 86_400.0
"""How long a failed deploy can still succeed, because its update is resumed or its nodes join."""
MAX_RESTARTS: Final = 3
"""After this many restarts in a row, a task counts as failing until it stays up."""
MAX_URLS: Final = 10

_PRECEDENCE: Final = (
    DeployResult.ROLLED_BACK,
    DeployResult.FAILED,
    DeployResult.SUPERSEDED,
    DeployResult.IN_PROGRESS,
    DeployResult.SUCCEEDED,
)


class _Verdict(NamedTuple):
    result: DeployResult
    message: str = ""
    is_final: bool = True


_SUCCEEDED: Final = _Verdict(DeployResult.SUCCEEDED)


def stack_deploys(view: StoreView, stack: str) -> list[StackDeploy]:
    """Return a stack's deploys as they are stored, newest first."""
    return sorted(view.find(STACK_DEPLOYS, "stack", stack), key=lambda deploy: deploy.number, reverse=True)


def find_service(view: StoreView, stack: str, name: str) -> Service | None:
    return next((one for one in view.find(SERVICES, "name", name) if one.stack == stack), None)


def with_result(view: StoreView, deploy: StackDeploy, now_s: float) -> StackDeploy:
    """Return a deploy with its present result and URLs. It has `ended_at` if they should be stored."""
    if deploy.ended_at:
        return deploy
    found = [(entry, find_service(view, deploy.stack, entry.name)) for entry in deploy.services]
    verdicts = []
    for entry, service in found:
        verdict = _judge_service(view, deploy, entry, service, now_s)
        # The state of a service that the client has yet to change is not this deploy's doing.
        if deploy.is_submitted or entry.is_changed or verdict.result is DeployResult.IN_PROGRESS:
            verdicts.append(verdict)
    verdict = min(verdicts, key=lambda one: _PRECEDENCE.index(one.result), default=_SUCCEEDED)
    services = [service for _, service in found if service is not None]
    if verdict is _SUCCEEDED and not deploy.is_submitted:
        verdict = _judge_client(deploy, services, now_s)
    has_expired = verdict.result is not DeployResult.IN_PROGRESS and now_s > deploy.updated_at + RECOVERY_S
    return replace(
        deploy,
        result=verdict.result,
        message=verdict.message,
        ended_at=now_s if verdict.is_final or has_expired else 0.0,
        urls=tuple(site_urls(services, cluster_spec(view).edge, view.all(NODES))[:MAX_URLS]),
    )


def _judge_client(deploy: StackDeploy, services: list[Service], now_s: float) -> _Verdict:
    active_at = max([deploy.updated_at, *(one.update_status.completed_at for one in services)])
    if now_s < active_at + SILENCE_S:
        return _Verdict(DeployResult.IN_PROGRESS, is_final=False)
    return _Verdict(DeployResult.INTERRUPTED, "the command ended before it had made all changes", is_final=False)


def _judge_service(
    view: StoreView, deploy: StackDeploy, entry: DeployedService, service: Service | None, now_s: float
) -> _Verdict:
    if service is None:
        return _Verdict(DeployResult.SUPERSEDED, f"{entry.name} was removed")
    current = current_entry(view, service)
    kept = (*reversed(earlier_versions(view, service.id)), current)
    versions = [one for one in kept if one.number >= entry.spec_version]
    if not versions or versions[0].number != entry.spec_version:
        return _replaced(view, deploy, service, current)
    # Restarts and rotations of secrets create versions that carry the deploy's update forward.
    template = lasting_template(versions[0].spec)
    own = list(takewhile(lambda one: lasting_template(one.spec) == template, versions))
    if undone := next((one for one in own if one.outcome is VersionOutcome.ROLLED_BACK), None):
        return _Verdict(DeployResult.ROLLED_BACK, f"{service.name}: {undone.message}")
    last = own[-1]
    if last is current:
        return _judge_current(view, deploy, service, current, now_s)
    if last.outcome in (VersionOutcome.FAILED, VersionOutcome.PAUSED):
        return _Verdict(DeployResult.FAILED, f"{service.name}: {last.message}")
    is_first = service.created_at >= deploy.created_at and last.number == 1  # its outcome proves nothing
    if last.outcome is VersionOutcome.COMPLETED and not is_first:
        return _SUCCEEDED
    return _replaced(view, deploy, service, versions[len(own)])


def _replaced(view: StoreView, deploy: StackDeploy, service: Service, successor: HistoryEntry) -> _Verdict:
    for later in reversed(stack_deploys(view, deploy.stack)):
        if later.number > deploy.number and any(one.is_changed and one.name == service.name for one in later.services):
            return _Verdict(DeployResult.SUPERSEDED, later.summary)
    by = f" by {successor.user}" if successor.user else ""
    return _Verdict(DeployResult.SUPERSEDED, f"{service.name} was changed{by}")


def _judge_current(
    view: StoreView, deploy: StackDeploy, service: Service, current: HistoryEntry, now_s: float
) -> _Verdict:
    if service.spec.mode.schedule is not None:
        return _SUCCEEDED
    message = f"{service.name}: {current.message}" if current.message else ""
    if current.outcome is VersionOutcome.IN_PROGRESS or awaited_action(service) is ReleaseAction.RESUME:
        return _Verdict(DeployResult.IN_PROGRESS, message, is_final=False)
    if current.outcome is not VersionOutcome.COMPLETED:
        return _Verdict(DeployResult.FAILED, message, is_final=False)
    if service.spec.mode.kind.is_job:
        return _SUCCEEDED
    return _judge_tasks(view, deploy, service, now_s)


def _judge_tasks(view: StoreView, deploy: StackDeploy, service: Service, now_s: float) -> _Verdict:
    """Judge a service without an open update. The orchestrator monitors an update, but not a new service."""
    spec, tasks = service.spec, view.find(TASKS, "service_id", service.id)
    is_new = service.created_at >= deploy.created_at and service.spec_version == 1
    is_overdue = now_s > deploy.updated_at + READY_TIMEOUT_S + spec.release.deadline_s
    ready = [task for task in tasks if task.is_endpoint]
    is_public = spec.routes or any(port.publish for port in spec.endpoint.ports)
    if is_new and is_public and ready and all(task.serves_no_port for task in ready):
        return _Verdict(DeployResult.FAILED, f"{service.name} serves none of its ports", is_final=False)
    if is_new and not is_overdue:  # `ready_since` is by a worker's clock, which must not delay the result forever
        ready = [task for task in ready if task.ready_since + first_monitor_s(spec) <= now_s]
    slots = {task.place for task in ready}
    if spec.task.restart.condition is not RestartCondition.ANY:
        current = (task for task in tasks if task.spec_version == service.spec_version)
        slots.update(task.place for task in current if task.state is TaskState.COMPLETE)
    desired = count_tasks(service, tasks, lambda node_id: view.get(NODES, node_id), lambda: view.all(NODES)).desired
    if len(slots) >= desired:
        return _SUCCEEDED
    message = f"{service.name}: {len(slots)} of {desired} tasks are up"
    if any(task.restarts >= MAX_RESTARTS for task in tasks if task.is_wanted and task.place not in slots):
        return _Verdict(DeployResult.FAILED, f"{message}, and the others keep failing", is_final=False)
    return _Verdict(DeployResult.FAILED if is_overdue else DeployResult.IN_PROGRESS, message, is_final=False)
