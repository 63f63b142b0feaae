"""The issue of a node whose identity several machines have. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.alerts.findings import new_issue
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.policy import remedies
from swarmpy.manager.store.tables import NODES
from swarmpy.manager.store.view import StoreView
from swarmpy.model.alerts.issues import ClusterIssue, Condition
from swarmpy.model.cluster.clones import machine_ref, undecided_clones
from swarmpy.model.cluster.node import Node, NodeClone


def clone_issues(observed: Observations) -> Iterator[ClusterIssue]:
    for node in observed.view.all(NODES):
        if clones := undecided_clones(node):
            yield _issue(observed.view, node, clones)


def _issue(view: StoreView, node: Node, clones: list[NodeClone]) -> ClusterIssue:
    machines = [(node.boot_id, node.addr, False)] if node.boot_id else []
    if node.manager is None:
        machines += ((clone.id, clone.addr, True) for clone in clones)
    choices = tuple(
        remedies.keep_machine(view, node, machine_ref(node, machine_id, addr), is_clone=is_clone)
        for machine_id, addr, is_clone in machines
    )
    steps = [f"to {choice.description}, run {choice.quoted}" for choice in choices]
    if node.manager is not None:
        steps.append("to switch to a clone, demote the node first")
    cause = (
        f"the machines at {node.addr} and {', '.join(clone.addr for clone in clones)} have the same identity; the "
        "first was heard earlier, so only it runs tasks"
    )
    found = IssueAdvice(cause, "; or ".join(steps), choices)
    return new_issue(Condition.NODE_CLONED, node, "has a clone", found, since=clones[0].since)
