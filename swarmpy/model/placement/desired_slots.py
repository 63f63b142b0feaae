"""The desired state of a service's slots, and of each node for a global service."""

from __future__ import annotations

import enum
from collections.abc import Iterable
from typing import Final, NamedTuple

from swarmpy.model.cluster.constraints import matches, parse
from swarmpy.model.cluster.node import Capability, Node
from swarmpy.model.cluster.reboot import RebootStep
from swarmpy.model.spec.service_spec import Placement

RUNTIME_CAPABILITIES: Final = frozenset({Capability.PROCESS, Capability.CONTAINER})
"""A node that can run tasks has at least one of these capabilities."""


class DesiredSlotState(enum.Enum):
    """The desired state of a slot or, for a global service, a node.

    HELD: always have a task.
    LEFT: keep the existing task, but start no new one.
    EMPTY: have no task, but keep the task history.
    GONE: have no task and no history, because the slot will never be used again or is starting over.
    """

    HELD = 0
    LEFT = 1
    EMPTY = 2
    GONE = 3


class DesiredSlot(NamedTuple):
    """The desired state of a slot or node, with the reason if it should have no task."""

    state: DesiredSlotState
    reason: str = ""


SHUTTING_DOWN = "shutting down"
HELD = DesiredSlot(DesiredSlotState.HELD)
LEFT = DesiredSlot(DesiredSlotState.LEFT)


def desired_state_for_node(placement: Placement, node: Node | None, node_id: str) -> DesiredSlot:
    """Return a global service's desired state for one node. `node` is None if it was removed."""
    if node is None:
        return DesiredSlot(DesiredSlotState.GONE, f"node {node_id} was removed")
    if node.is_drained:
        return DesiredSlot(DesiredSlotState.EMPTY, f"node {node.name} is drained")
    if node.is_down:
        return LEFT  # the node may just be overloaded, and no other node can take its task
    if is_shutting_down(node):
        return DesiredSlot(DesiredSlotState.EMPTY, shutdown_reason(node))
    problem = explain_placement_mismatch(placement, node)
    if problem is not None:
        return DesiredSlot(DesiredSlotState.EMPTY, problem)
    return HELD if node.takes_tasks else LEFT


def desired_node_ids(placement: Placement, nodes: Iterable[Node]) -> set[str]:
    """Return the ids of the nodes on which a global service should have a task."""
    return {
        node.id for node in nodes if desired_state_for_node(placement, node, node.id).state is DesiredSlotState.HELD
    }


def is_shutting_down(node: Node) -> bool:
    """Return whether all tasks on a node must stop.

    They must if the node reports that it is shutting down, is being emptied for maintenance, or is not on the WireGuard
    mesh although it has to be.
    """
    is_emptied = node.maintenance_step in (RebootStep.STOPPING, RebootStep.REBOOTING)
    return is_emptied or node.is_off_mesh or reports_shutdown(node)


def shutdown_reason(node: Node) -> str:
    """Return the message that explains why the tasks are stopped on a node that is shutting down or being emptied."""
    is_for_mesh = node.is_off_mesh or node.maintenance is not node.reboot
    return f"node {node.name} is {(is_for_mesh and node.cordon_reason) or SHUTTING_DOWN}"


def reports_shutdown(node: Node) -> bool:
    """Return whether a node reports that it can no longer run tasks, because it is leaving or shutting down."""
    return bool(node.description.hostname) and not RUNTIME_CAPABILITIES.intersection(node.description.capabilities)


def explain_placement_mismatch(placement: Placement, node: Node) -> str | None:
    """Return why a node fails a placement's constraints or platforms, or None if it meets them."""
    for text in placement.constraints:
        if not matches(parse(text), node):
            return f"node {node.name} no longer meets the constraint {text}"
    have = node.description.platform
    wanted = {platform.casefold() for platform in placement.platforms}
    if wanted and wanted.isdisjoint({have.os, f"{have.os}/{have.arch}"}):
        return f"node {node.name} does not match the platform {' or '.join(sorted(wanted))}"
    return None
