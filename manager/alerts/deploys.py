"""The issue of a service that a failed deploy could not return to its earlier version. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.manager.store.tables import SERVICES, STACK_DEPLOYS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.deploy_run import DeployEventKind
from swarmpy.model.deploys import StackDeploy
from swarmpy.model.issues import ClusterIssue, Condition, Severity, issue_key


def deploy_issues(view: StoreView) -> Iterator[ClusterIssue]:
    """Yield an issue for each service that went forward again in its stack's latest deploy."""
    latest: dict[str, StackDeploy] = {}
    for deploy in sorted(view.all(STACK_DEPLOYS), key=lambda deploy: deploy.number):
        latest[deploy.stack] = deploy
    for deploy in latest.values():
        for event in deploy.run.events if deploy.run is not None else ():
            if event.kind is DeployEventKind.REAPPLIED and view.get(SERVICES, event.service_id) is not None:
                yield ClusterIssue(
                    key=issue_key(Condition.ROLLBACK_FAILED, event.service_id),
                    severity=Severity.WARNING.value,
                    kind="service",
                    object_id=event.service_id,
                    name=event.name,
                    summary=f"service {event.name} could not be rolled back with its stack",
                    cause="its old version failed too, perhaps on migrated data, so it got the new one again",
                    fix=f"see `swarmpy stack history {deploy.stack}`, fix the cause, and deploy again",
                    since=deploy.updated_at,
                    condition=Condition.ROLLBACK_FAILED.value,
                )
