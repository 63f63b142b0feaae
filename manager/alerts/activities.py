"""The issues of background activities that keep failing or hang on nodes. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.alerts.findings import Finding, Owner, Undecided, new_issue
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.store.tables import NODES
from swarmpy.manager.store.view import StoreView, find_cluster
from swarmpy.model.alerts.issues import ClusterIssue, Condition, Severity
from swarmpy.model.cluster.activities import Activity, ActivityFault
from swarmpy.model.cluster.node import Node
from swarmpy.model.workload.task import sanitize_text

_ACTIVITIES: Final = {activity.key: activity for activity in Activity}
_CRITICAL: Final = frozenset({Activity.DATA_PLANE, Activity.NETWORK, Activity.PORT_GUARD})
_MAX_NAMES: Final = 10


def activity_issues(observed: Observations) -> Iterator[Finding]:
    """Yield an issue for each activity with a fault. The others are undecided until all nodes have reported.

    The nodes share one issue, because a common cause, such as a log receiver that is down, affects them all.
    """
    view, reports = observed.view, observed.reports
    nodes = [node for node in view.all(NODES) if not node.is_down and not node.description.is_outdated]
    found: dict[Activity, list[tuple[Node, ActivityFault]]] = {}
    for node in nodes:
        for fault in reports[node.id].activity_faults if node.id in reports else ():
            # A newer node may know more activities. A manager that is unreachable has an issue of its own.
            activity = _ACTIVITIES.get(fault.activity)
            is_explained = activity is Activity.MANAGER and node.manager is not None and not node.manager.reachable
            if activity is not None and not is_explained:
                found.setdefault(activity, []).append((node, fault))
    yield from (_issue(view, activity, faults, observed.now) for activity, faults in found.items())
    if any(node.id not in reports for node in nodes):
        yield from (Undecided(activity.key, Condition.BACKGROUND_WORK_FAILED) for activity in Activity)


def _issue(
    view: StoreView, activity: Activity, faults: Sequence[tuple[Node, ActivityFault]], now: float
) -> ClusterIssue:
    node, fault = min(faults, key=lambda pair: pair[0].name)
    others = sorted(other.name for other, _ in faults if other is not node)
    summary, cause = f"cannot {activity.label}", sanitize_text(fault.problem)
    if others:
        names = ", ".join(others[:_MAX_NAMES]) + (" and more" if len(others) > _MAX_NAMES else "")
        summary += f", and neither can {names}"
        cause = f"on {node.name}, {cause}"
    cluster = find_cluster(view) if others else None
    fix = (
        f"repair the cause, and the node continues by itself; `journalctl -u swarmpyd` on {node.name} has more. "
        "A process that hangs is restarted if you kill it, and the tasks keep running"
    )
    return new_issue(
        Condition.BACKGROUND_WORK_FAILED,
        Owner("swarm", cluster.id, cluster.spec.name) if cluster else node,
        summary,
        IssueAdvice(f"{cause}; {activity.effect}", fix),
        Severity.CRITICAL if activity in _CRITICAL else Severity.WARNING,
        since=now - max(fault.duration_s for _, fault in faults),
        subject=f"node {node.name}",
        key_id=activity.key,
    )
