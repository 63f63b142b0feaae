"""An admin's commands for a node that is down: replace its tasks now, or confirm that it is powered off."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from swarmpy.errors import invalid, precondition
from swarmpy.manager.alerts.outages import unconfirmed_tasks, waits_on
from swarmpy.manager.api.resolve import find_node
from swarmpy.manager.policy import remedies
from swarmpy.manager.store.tables import NODES, SERVICE_VERSIONS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.model.cluster.node import AbsenceCause, Node, NodeAbsence
from swarmpy.model.old_formats import node_absence

MAX_EFFECTS: Final = 50
_OVERRIDDEN: Final = {
    AbsenceCause.SILENT: (AbsenceCause.NETWORK,),
    AbsenceCause.OFF: (AbsenceCause.NETWORK, AbsenceCause.SILENT),
}
"""For each absence cause that an admin may set, the causes that it can replace. Nothing replaces OFF."""


def set_absence(tx: Transaction, ref: str, requested: NodeAbsence, now_s: float) -> list[str]:
    """Change the recorded reason why a node is down. Return a message for each task that was waiting for the node.

    Args:
        requested: the new cause, and the time since which the admin saw the node as down.

    Raises:
        SwarmError: FAILED_PRECONDITION if the node is not down, or has been back since the admin saw it.
    """
    if requested.cause not in _OVERRIDDEN:
        raise invalid(f"only the managers can set the cause {requested.cause}: use {' or '.join(_OVERRIDDEN)}")
    node = find_node(tx, ref)
    if (absence := node_absence(node)) is None:
        raise precondition(
            f"node {node.name} is not down, so no task waits for it: to move its tasks, use `swarmpy node drain`"
        )
    if absence.since != requested.since:
        raise precondition(
            f"node {node.name} was back in the meantime, and is down again: check the node's state, and repeat the "
            "command"
        )
    before = waits_on(tx, node, now_s)
    if absence.cause in _OVERRIDDEN[requested.cause]:
        node = tx.update(NODES, replace(node, absence=requested))
    after = {wait.task.id: wait for wait in waits_on(tx, node, now_s)}
    effects = [
        f"{wait.task_name} still {after[wait.task.id].description}"
        if wait.task.id in after
        else f"{wait.task_name} no longer waits for node {node.name}"
        for wait in before
    ]
    hidden = len(effects) - MAX_EFFECTS
    return effects if hidden <= 0 else [*effects[:MAX_EFFECTS], f"and {hidden} more: see `swarmpy node ps`"]


def check_no_only_copy_may_run(view: StoreView, node: Node) -> None:
    """Refuse to remove a node that may still run a task with `at_most_one`, since that task would be replaced."""
    for task in unconfirmed_tasks(view, node):
        version = view.get(SERVICE_VERSIONS, task.service_version_id)
        raise precondition(
            f"node {node.name} may still run {version.name if version else task.service_id}.{task.slot_id}, which "
            "must never run twice at once: make sure that the machine is off and run "
            f"{remedies.confirm_off(view, node).quoted} first, or use --force"
        )
