"""The issues that deploys leave behind: a service that could not be rolled back, and an unfinished adoption. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.manager.store.tables import ADOPTION_ATTEMPTS, ADOPTIONS, NODES, SERVICES, STACK_DEPLOYS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.alerts.issues import ClusterIssue, Condition, Severity, issue_key
from swarmpy.model.deploys.deploy_run import DeployEventKind
from swarmpy.model.deploys.stack_deploy import StackDeploy


def deploy_issues(view: StoreView) -> Iterator[ClusterIssue]:
    """Yield an issue for each service whose rollback failed in its stack's latest deploy."""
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


def adoption_issues(view: StoreView) -> Iterator[ClusterIssue]:
    """Yield an issue for each unfinished Compose adoption that may have left the application down.

    The fix explains both how to finish the adoption and how to return to Compose.
    """
    for attempt in view.all(ADOPTION_ATTEMPTS):
        adoption, stack = view.get(ADOPTIONS, attempt.id), attempt.id
        if not attempt.problem or adoption is None or (node := view.get(NODES, adoption.node_id)) is None:
            continue
        removal = f"`swarmpy stack rm {stack}`, and then " if view.find(SERVICES, "stack", stack) else ""
        yield ClusterIssue(
            key=issue_key(Condition.ADOPTION_UNFINISHED, stack),
            severity=Severity.CRITICAL.value,
            kind="node",
            object_id=node.id,
            name=node.name,
            summary=f"the adoption of the Compose project {adoption.project} on node {node.name} has not finished",
            cause=attempt.problem,
            fix=(
                f"to finish it, run `swarmpy stack deploy --adopt {stack}` with the project's files; or, to return to "
                f"Compose and its data from before, run {removal}`{adoption.start_command}` on {node.name}"
            ),
            condition=Condition.ADOPTION_UNFINISHED.value,
        )
