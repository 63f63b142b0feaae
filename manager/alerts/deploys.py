"""The issues that deploys leave behind: a service that could not be rolled back, and an unfinished adoption. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.alerts.findings import new_issue
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.store.tables import ADOPTION_ATTEMPTS, ADOPTIONS, NODES, SERVICES, STACK_DEPLOYS
from swarmpy.model.alerts.issues import ClusterIssue, Condition, Severity
from swarmpy.model.deploys.deploy_run import DeployEventKind
from swarmpy.model.deploys.stack_deploy import StackDeploy


def deploy_issues(observed: Observations) -> Iterator[ClusterIssue]:
    """Yield an issue for each service whose rollback failed in its stack's latest deploy."""
    latest: dict[str, StackDeploy] = {}
    for deploy in sorted(observed.view.all(STACK_DEPLOYS), key=lambda deploy: deploy.number):
        latest[deploy.stack] = deploy
    for deploy in latest.values():
        for event in deploy.run.events if deploy.run is not None else ():
            if event.kind is DeployEventKind.REAPPLIED and (service := observed.view.get(SERVICES, event.service_id)):
                found = IssueAdvice(
                    "its old version failed too, perhaps on migrated data, so it got the new one again",
                    f"see `swarmpy stack history {deploy.stack}`, fix the cause, and deploy again",
                )
                summary = "could not be rolled back with its stack"
                yield new_issue(Condition.ROLLBACK_FAILED, service, summary, found, since=deploy.updated_at)


def adoption_issues(observed: Observations) -> Iterator[ClusterIssue]:
    """Yield an issue for each unfinished Compose adoption that may have left the application down.

    The fix explains both how to finish the adoption and how to return to Compose.
    """
    view = observed.view
    for attempt in view.all(ADOPTION_ATTEMPTS):
        adoption, stack = view.get(ADOPTIONS, attempt.id), attempt.id
        if not attempt.problem or adoption is None or (node := view.get(NODES, adoption.node_id)) is None:
            continue
        removal = f"`swarmpy stack rm {stack}`, and then " if view.find(SERVICES, "stack", stack) else ""
        found = IssueAdvice(
            attempt.problem,
            f"to finish it, run `swarmpy stack deploy --adopt {stack}` with the project's files; or, to return to "
            f"Compose and its data from before, run {removal}`{adoption.start_command}` on {node.name}",
        )
        subject = f"the adoption of the Compose project {adoption.project} on node {node.name}"
        yield new_issue(
            Condition.ADOPTION_UNFINISHED,
            node,
            "has not finished",
            found,
            Severity.CRITICAL,
            subject=subject,
            key_id=stack,
        )
