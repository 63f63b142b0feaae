"""The issue of an operation that has waited for long, unless a more specific issue reports that wait. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Final

from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.alerts.findings import Owner, new_issue
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.operations.waits import list_operations
from swarmpy.manager.store.tables import NODES, SERVICES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.access.users import Role
from swarmpy.model.alerts.issues import ClusterIssue, Condition, Remedy
from swarmpy.model.cluster.upgrade import UpgradeState
from swarmpy.model.reports.operation import Operation, OperationKind

LONG_WAIT_S: Final = 600.0
UNFINALIZED_UPGRADE_S: Final = 3600.0
"""How long an upgrade may wait to be finalized before that is an issue. An admin first has to check the services."""


def operation_issues(observed: Observations, others: Collection[ClusterIssue]) -> Iterator[ClusterIssue]:
    """Yield an issue for each operation, such as an upgrade or a reboot, that has been waiting for too long.

    An operation is skipped if an issue in `others` already suggests one of the commands that would unblock it. It is
    also skipped if it waits for another waiting operation, so that only the root cause is reported.
    """
    view, now = observed.view, observed.now
    offered = {remedy.command for issue in others for remedy in issue.remedies}
    operations = list_operations(view, now)
    waiting = {operation.id for operation in operations if operation.waits_for}
    for operation in operations:
        is_reported = any(remedy.command in offered for remedy in _remedies(operation))
        if _has_waited_long(operation, now) and not is_reported and operation.blocked_by not in waiting:
            yield _issue(view, operation)


def _has_waited_long(operation: Operation, now: float) -> bool:
    """Return whether an operation has waited long enough to be an issue.

    A reboot's wait for other reboots does not count, since it grows with the length of the queue.

    A deploy's wait does not count either, since the service that it waits for has its own issues.
    """
    if operation.kind == OperationKind.DEPLOY:
        return False
    if operation.kind == OperationKind.REBOOT and operation.blocked_by.startswith(OperationKind.REBOOT):
        return False
    limit_s = UNFINALIZED_UPGRADE_S if operation.step == UpgradeState.UPGRADED else LONG_WAIT_S
    return bool(operation.waits_for) and now - operation.waiting_since >= limit_s


def _remedies(operation: Operation) -> tuple[Remedy, ...]:
    return tuple(filter(None, (operation.resume, operation.cancel)))


def _issue(view: StoreView, operation: Operation) -> ClusterIssue:
    owner = _owner(view, operation)
    run = "have an admin run" if owner.kind == "service" and operation.role_to_cancel is Role.ADMIN else "run"
    steps = [f"{run} {remedy.quoted} to {remedy.description}" for remedy in _remedies(operation)]
    if operation.resume is None:
        steps.insert(0, "fix what it waits for, and it continues")
    fix = "; or ".join(steps) + (f" ({operation.cancel_problem})" if operation.cancel_problem else "")
    found, since = IssueAdvice(f"it {operation.waits_for}", fix, _remedies(operation)), operation.waiting_since
    return new_issue(
        Condition.OPERATION_WAITING,
        owner,
        "is waiting",
        found,
        since=since,
        subject=operation.label,
        key_id=operation.id,
    )


def _owner(view: StoreView, operation: Operation) -> Owner:
    for service in view.find(SERVICES, "name", operation.service):
        return Owner("service", service.id, service.name)
    if (node := view.get(NODES, operation.node_id)) is not None:
        return Owner("node", node.id, node.name)
    return Owner("operation", operation.id, operation.id)
