"""The result of a stack deploy, derived from its services, so that it does not depend on the client. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import takewhile
from typing import Final, NamedTuple

from msgspec.structs import replace

from swarmpy.manager.orchestrator.judge import unstored_verdict
from swarmpy.manager.orchestrator.service_context import Observations, ServiceContext
from swarmpy.manager.policy.history import current_entry, earlier_versions
from swarmpy.manager.policy.restore_points import stack_deploys
from swarmpy.manager.store.tables import NODES, SERVICES
from swarmpy.manager.store.view import StoreView, cluster_spec
from swarmpy.model.deploys.deploy_run import DeployPhase
from swarmpy.model.deploys.history import HistoryEntry, VersionOutcome
from swarmpy.model.deploys.stack_deploy import DeployedService, DeployResult, StackDeploy
from swarmpy.model.reports.urls import site_urls
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.template import lasting_template
from swarmpy.model.workload.verdict import RECOVERY_WAIT_S, VerdictState

SILENCE_S: Final = 60.0
"""A deploy's client is presumed gone if the deploy makes no progress for this long and waits for no service."""
ABANDONED_S: Final = 86_400.0
"""When the client applies a deploy's changes itself, a failure becomes final after this long without a change."""
MAX_URLS: Final = 10
MAX_MESSAGE_LENGTH: Final = 1000

_PRECEDENCE: Final = (
    DeployResult.ROLLED_BACK,
    DeployResult.FAILED,
    DeployResult.SUPERSEDED,
    DeployResult.IN_PROGRESS,
    DeployResult.SUCCEEDED,
)


class ServiceResult(NamedTuple):
    result: DeployResult
    message: str = ""


_SUCCEEDED: Final = ServiceResult(DeployResult.SUCCEEDED)


def finished(deploy: StackDeploy, result: DeployResult, message: str, now_s: float) -> StackDeploy:
    """Return a deploy with its result. Only this function ends a deploy. An ended deploy is returned unchanged."""
    if deploy.ended_at:
        return deploy
    run = deploy.run and replace(deploy.run, phase=DeployPhase.DONE, waits_for="", awaited=())
    is_submitted = deploy.is_submitted or result is DeployResult.SUCCEEDED
    message = message[:MAX_MESSAGE_LENGTH]
    return replace(deploy, run=run, result=result, message=message, is_submitted=is_submitted, ended_at=now_s)


def find_service(view: StoreView, stack: str, name: str) -> Service | None:
    return next((service for service in view.find(SERVICES, "name", name) if service.stack == stack), None)


def unfinished_predecessors(view: StoreView, deploy: StackDeploy) -> Iterator[StackDeploy]:
    """Yield the deploys right before this one that were superseded or have no result yet, newest first."""
    earlier = (other for other in stack_deploys(view, deploy.stack) if other.number < deploy.number)
    return takewhile(lambda other: other.result in (DeployResult.SUPERSEDED, DeployResult.IN_PROGRESS), earlier)


def superseded_spec(view: StoreView, deploy: StackDeploy, service: Service) -> ServiceSpec | None:
    """Return a service's spec from before the unfinished deploys that precede `deploy`; None if they did not change it.

    A deploy takes over the changes of those deploys, so that undoing it returns every service to the same point in
    time.
    """
    unfinished = unfinished_predecessors(view, deploy)
    stored = [
        record for other in unfinished for record in other.services if record.is_changed and record.name == service.name
    ]
    if not stored or stored[0].spec_revision != service.spec_revision:
        return None
    if len(stored) == 1:
        return service.previous_spec
    versions = (entry for entry in earlier_versions(view, service.id) if entry.number < stored[-1].spec_version)
    return next((entry.spec for entry in versions if entry.outcome is VersionOutcome.COMPLETED), None)


def with_result(view: StoreView, deploy: StackDeploy, now_s: float) -> StackDeploy:
    """Return a deploy with its present result and URLs.

    `ended_at` is set if the result is final and should be stored.
    """
    if deploy.ended_at:
        return deploy
    if deploy.is_active or deploy.is_staging:
        return replace(deploy, urls=deploy_urls(view, deploy))
    found = [(entry, find_service(view, deploy.stack, entry.name)) for entry in deploy.services]
    verdicts = []
    for entry, service in found:
        verdict = judge_service(view, deploy, entry, service, now_s)
        # Ignore the result of a service that the client has not changed yet, since this deploy did not cause it.
        if deploy.is_submitted or entry.is_changed or verdict.result is DeployResult.IN_PROGRESS:
            verdicts.append(verdict)
    verdict = min(verdicts, key=lambda outcome: _PRECEDENCE.index(outcome.result), default=_SUCCEEDED)
    services = [service for _, service in found if service is not None]
    if verdict is _SUCCEEDED and not deploy.is_submitted:
        verdict = _judge_client(deploy, services, now_s)
    # A client that is still making changes may yet fix a service, or turn out to be alive.
    may_continue = not deploy.is_submitted and now_s <= deploy.updated_at + ABANDONED_S
    is_provisional = may_continue and verdict.result in (DeployResult.FAILED, DeployResult.INTERRUPTED)
    deploy = replace(deploy, result=verdict.result, message=verdict.message, urls=deploy_urls(view, deploy))
    if is_provisional or verdict.result is DeployResult.IN_PROGRESS:
        return deploy
    return finished(deploy, verdict.result, verdict.message, now_s)


def deploy_urls(view: StoreView, deploy: StackDeploy) -> tuple[str, ...]:
    services = filter(None, (find_service(view, deploy.stack, entry.name) for entry in deploy.services))
    return tuple(site_urls(list(services), cluster_spec(view).edge, view.all(NODES))[:MAX_URLS])


def _judge_client(deploy: StackDeploy, services: list[Service], now_s: float) -> ServiceResult:
    active_at = max([deploy.updated_at, *(service.update_status.completed_at for service in services)])
    if now_s < active_at + SILENCE_S:
        return ServiceResult(DeployResult.IN_PROGRESS)
    return ServiceResult(DeployResult.INTERRUPTED, "the command ended before it had made all changes")


def judge_service(
    view: StoreView, deploy: StackDeploy, entry: DeployedService, service: Service | None, now_s: float
) -> ServiceResult:
    if service is None:
        return ServiceResult(DeployResult.SUPERSEDED, f"{entry.name} was removed")
    current = current_entry(view, service)
    kept = (*reversed(earlier_versions(view, service.id)), current)
    versions = [version for version in kept if version.number >= entry.spec_version]
    if not versions or versions[0].number != entry.spec_version:
        return _replaced(view, deploy, service, current)
    # Restarts and secret rotations create new versions of the same template. They still count as this deploy's update.
    template = lasting_template(versions[0].spec)
    own = list(takewhile(lambda version: lasting_template(version.spec) == template, versions))
    if undone := next((version for version in own if version.outcome is VersionOutcome.ROLLED_BACK), None):
        return ServiceResult(DeployResult.ROLLED_BACK, f"{service.name}: {_cause(undone)}")
    last = own[-1]
    if last is current:
        return _judge_current(view, deploy, service, current, now_s)
    if last.outcome in (VersionOutcome.FAILED, VersionOutcome.PAUSED):
        return ServiceResult(DeployResult.FAILED, f"{service.name}: {_cause(last)}")
    # A first version counts as completed even if it never worked, so its outcome proves nothing.
    is_first = service.created_at >= deploy.created_at and last.number == 1
    is_good = not is_first if last.verdict is None else last.verdict.state is VerdictState.GOOD
    if last.outcome is VersionOutcome.COMPLETED and is_good:
        return _SUCCEEDED
    return _replaced(view, deploy, service, versions[len(own)])


def _cause(entry: HistoryEntry) -> str:
    """Return only why a version has failed.

    The deploy's result reports any rollback, and the client adds the advice.
    """
    return (entry.verdict.cause if entry.verdict else "") or entry.message


def _replaced(view: StoreView, deploy: StackDeploy, service: Service, successor: HistoryEntry) -> ServiceResult:
    for later in reversed(stack_deploys(view, deploy.stack)):
        if later.number > deploy.number and any(
            record.is_changed and record.name == service.name for record in later.services
        ):
            return ServiceResult(DeployResult.SUPERSEDED, later.summary)
    by = f" by {successor.user}" if successor.user else ""
    return ServiceResult(DeployResult.SUPERSEDED, f"{service.name} was changed{by}")


def _judge_current(
    view: StoreView, deploy: StackDeploy, service: Service, current: HistoryEntry, now_s: float
) -> ServiceResult:
    verdict = service.current_verdict or unstored_verdict(
        ServiceContext(lambda: view, service, now_s, Observations.none(service))
    )
    if verdict.state is VerdictState.GOOD:
        return _SUCCEEDED
    is_earlier = verdict.may_recover and verdict.decided_at < deploy.created_at
    has_failed = verdict.state is VerdictState.BAD and not (is_earlier and now_s < deploy.updated_at + RECOVERY_WAIT_S)
    cause = _cause(current) or verdict.message
    result = DeployResult.FAILED if has_failed else DeployResult.IN_PROGRESS
    return ServiceResult(result, cause and f"{service.name}: {cause}")
