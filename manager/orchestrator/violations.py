"""Checks of whether a node still satisfies the constraints and reservations of its tasks."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence

from swarmpy.model.cluster.node import Node
from swarmpy.model.placement.desired_slots import explain_placement_mismatch, is_shutting_down, shutdown_reason
from swarmpy.model.spec.service_spec import NO_RESOURCES, Placement, Resources, TaskSpec
from swarmpy.model.states import TaskState
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task


def find_violations(
    node: Node,
    tasks: Iterable[Task],
    *,
    template: Callable[[Task], TaskSpec | None],
    placements: Callable[[Task], Sequence[Placement]],
) -> list[tuple[Task, str]]:
    """Return the wanted tasks that may no longer run on a node, each with the reason.

    Args:
        node: the node's current state.
        tasks: the tasks on it.
        template: returns a task's template, or None if unknown.
        placements: returns the placements of which a task's node must satisfy at least one.
    """
    if is_shutting_down(node):
        return [(task, shutdown_reason(node)) for task in tasks if task.is_wanted]
    found: list[tuple[Task, str]] = []
    eligible: list[tuple[Task, TaskSpec]] = []
    reserved_slots: set[tuple[str, SlotId]] = set()
    for task in sorted((task for task in tasks if task.is_wanted), key=lambda task: (task.created_at, task.id)):
        problems = [explain_placement_mismatch(placement, node) or "" for placement in placements(task)]
        if problems and all(problems):
            found.append((task, problems[0]))
        elif task.desired_state is TaskState.READY and (task.service_id, task.slot_id) in reserved_slots:
            continue  # it shares the reservation of its predecessor, which stops first
        elif (spec := template(task)) is not None:
            reserved_slots.add((task.service_id, task.slot_id))
            eligible.append((task, spec))
    return found + _over_capacity(node, eligible)


def _over_capacity(node: Node, eligible: Sequence[tuple[Task, TaskSpec]]) -> list[tuple[Task, str]]:
    """Return the tasks that no longer fit on a node whose resources have shrunk. Older tasks have priority."""
    capacity = node.description.resources
    if capacity == NO_RESOURCES:
        return []  # The node has not reported its resources.
    available = {"cpu": capacity.nano_cpus, "memory": capacity.memory_bytes, **_generic(capacity)}
    found = []
    for task, spec in eligible:
        required = _amounts(spec.reservations)
        exhausted = next((kind for kind, amount in required.items() if amount > available.get(kind, 0)), None)
        if exhausted is not None:
            found.append((task, f"node {node.name} no longer has enough {exhausted}"))
            continue
        for kind, amount in required.items():
            available[kind] -= amount
    return found


def _amounts(resources: Resources) -> dict[str, int]:
    amounts = {"cpu": resources.nano_cpus, "memory": resources.memory_bytes, **_generic(resources)}
    return {kind: amount for kind, amount in amounts.items() if amount > 0}


def _generic(resources: Resources) -> dict[str, int]:
    return {f"generic resource {kind}": amount for kind, amount in resources.generic.items()}
