"""The issues of nodes whose clocks disagree with the others', or with the client's. Pure."""

from __future__ import annotations

import statistics
from collections.abc import Iterator

from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.alerts.findings import Finding, Undecided, new_issue
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.store.tables import NODES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.alerts.issues import ClusterIssue, Condition
from swarmpy.model.cluster.clock_offsets import CLOCK_FIX, MAX_CLIENT_OFFSET_S, MAX_NODE_OFFSET_S, describe_offset
from swarmpy.model.cluster.node import Node


def clock_issues(observed: Observations) -> Iterator[Finding]:
    """Yield an issue for each node whose clock is too far from the median of all nodes' clocks.

    With only two nodes there is no majority, so the leader's clock is the reference.
    """
    if (offsets_s := observed.clock_offsets) is None:
        return
    has_majority = len(offsets_s) > 2
    right_s = statistics.median_low(offsets_s.values()) if has_majority else 0.0
    for node in observed.view.all(NODES):
        if node.id not in offsets_s:
            yield Undecided(node.id, Condition.CLOCK_WRONG)
        elif abs(error_s := offsets_s[node.id] - right_s) >= MAX_NODE_OFFSET_S:
            yield _issue(node, error_s, "the other nodes'" if has_majority else "the leader's")


def with_client_clock_issue(
    view: StoreView, issues: list[ClusterIssue], client_time: float, now: float
) -> list[ClusterIssue]:
    """Add an issue if the leader's clock differs from the client's. A single-node swarm has no other reference."""
    if not client_time or abs(now - client_time) < MAX_CLIENT_OFFSET_S:
        return issues
    leaders = (node for node in view.all(NODES) if node.manager is not None and node.manager.leader)
    found = (_issue(node, now - client_time, "this machine's") for node in leaders)
    return [*issues, *(issue for issue in found if all(issue.key != other.key for other in issues))]


def _issue(node: Node, offset_s: float, reference: str) -> ClusterIssue:
    summary = f"has a clock that is {describe_offset(offset_s)} {reference}"
    cause = "schedules, the expiry of certificates and tokens, and the order of logs depend on the time"
    return new_issue(Condition.CLOCK_WRONG, node, summary, IssueAdvice(cause, CLOCK_FIX))
