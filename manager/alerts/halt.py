"""The issue of a swarm that is halted, because nodes have seen newer state than the managers have. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.alerts.findings import SWARM, new_issue
from swarmpy.manager.policy import remedies
from swarmpy.manager.policy.halt import unaccepted_states, uncompared_nodes
from swarmpy.manager.store.tables import NODES
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.newer_copies import outdated_claims
from swarmpy.model.alerts.issues import ClusterIssue, Condition, Severity
from swarmpy.model.cluster.state_history import NewerState

_MAX_SHOWN: Final = 10


def halt_issue(view: StoreView) -> ClusterIssue | None:
    if not (states := unaccepted_states(view)):
        return None
    nodes = f"node {states[0].name} has" if len(states) == 1 else f"nodes {_listed([s.name for s in states])} have"
    outdated = {
        f"{claim.location} is older than its copy on node {state.name}" for claim, state in outdated_claims(view)
    }
    differences = [*sorted(outdated), *(text for state in states for text in _differences(view, state))]
    unheard = uncompared_nodes(view)
    uncompared = f". Not connected, so any newer data there is unknown: {_listed(unheard)}" if unheard else ""
    found = IssueAdvice(
        f"{nodes} seen changes that the managers lack, as after a restore of their disks: "
        + (_listed(differences, "; ") or "the same tasks run there, but their routes or endpoints may differ")
        + uncompared,
        "to keep the changes, run `swarmpy swarm leave --force` on each manager, and restore a newer snapshot with "
        "`swarmpy swarm restore URL` or `swarmpy swarm snapshot restore FILE`; to give them up, run "
        f"{remedies.ACCEPT_OLDER_STATE.quoted}, which removes the unexpected tasks and keeps all volumes",
        (remedies.ACCEPT_OLDER_STATE,),
    )
    summary, since = (
        "is halted, because its managers have older state than its nodes",
        min(state.since for state in states),
    )
    return new_issue(
        Condition.STATE_OUTDATED, SWARM, summary, found, Severity.CRITICAL, since=since, subject="the swarm"
    )


def _differences(view: StoreView, state: NewerState) -> Iterator[str]:
    if view.get(NODES, state.id) is None:
        yield f"node {state.name} has joined since, and would have to join again"
    elif state.has_newer_root:
        yield f"node {state.name} trusts a newer root CA, so it would keep its tasks until it leaves and joins again"
    if state.tasks:
        yield f"node {state.name} runs unexpected tasks ({_listed(state.tasks)})"
    if state.volumes:
        yield f"node {state.name} has newer volumes ({_listed(list(state.volumes))})"


def _listed(texts: Sequence[str], separator: str = ", ") -> str:
    hidden = len(texts) - _MAX_SHOWN
    return separator.join(texts[:_MAX_SHOWN]) + (f"{separator}and {hidden} more" if hidden > 0 else "")
