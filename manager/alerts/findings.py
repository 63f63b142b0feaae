"""The findings that a detector yields, and the constructor of all issues. Pure."""

from __future__ import annotations

from typing import Final, NamedTuple, TypeAlias

from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.model.alerts.issues import ClusterIssue, Condition, Severity, issue_key
from swarmpy.model.cluster.node import Node
from swarmpy.model.workload.service import Service


class Owner(NamedTuple):
    """The object that an issue belongs to. It decides who can see the issue, and which mutes apply to it."""

    kind: str
    id: str
    name: str


SWARM: Final = Owner("swarm", "swarm", "swarm")


class Undecided:
    """Conditions of an object that are neither an issue nor known to be over. No alert starts or ends on them."""

    def __init__(self, key_id: str, *conditions: Condition) -> None:
        self.keys = [issue_key(condition, key_id) for condition in conditions]


class CausedByNode(NamedTuple):
    """A service's issue that the return or the repair of a node would end. The node's alert then covers it."""

    issue: ClusterIssue
    node: Node


Finding: TypeAlias = ClusterIssue | CausedByNode | Undecided


def new_issue(
    condition: Condition,
    owner: Node | Service | Owner,
    predicate: str,
    advice: IssueAdvice,
    severity: Severity = Severity.WARNING,
    *,
    since: float = 0.0,
    subject: str = "",
    key_id: str = "",
) -> ClusterIssue:
    """Return an issue whose summary is `subject` and `predicate`, as in "node db1" and "is down".

    Args:
        subject: by default, the owner's kind and name.
        key_id: what the issue is about, if that is not its owner: a service can have an issue for each of its volumes.
    """
    kind = owner.kind if isinstance(owner, Owner) else "node" if isinstance(owner, Node) else "service"
    subject = subject or f"{kind} {owner.name or owner.id}"
    return ClusterIssue(
        key=issue_key(condition, key_id or owner.id),
        severity=severity.value,
        kind=kind,
        object_id=owner.id,
        name=owner.name,
        summary=f"{subject} {predicate}",
        cause=advice.cause,
        fix=advice.fix,
        remedies=advice.remedies,
        since=since,
        condition=condition.value,
    )
