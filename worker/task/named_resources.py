"""Allocation of the node's named resources, such as GPUs, to one task at a time.

The managers only track counts: they schedule a task on a node that has enough of a kind left.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence

import msgspec

from swarmpy.errors import Code, SwarmError
from swarmpy.model.states import TaskState
from swarmpy.reasons import Reason
from swarmpy.worker.assignments import Assignment


class NamedResourceAllocator:
    """Tracks which named resources are allocated to which task."""

    def __init__(self) -> None:
        self._names: Mapping[str, Sequence[str]] = {}
        self._allocations: dict[str, Assignment] = {}

    def set_available(self, resources: Mapping[str, int | tuple[str, ...]]) -> None:
        """Set the node's resources by kind. Kinds that have only a count are ignored."""
        self._names = {kind: names for kind, names in resources.items() if isinstance(names, tuple)}

    def allocate(self, assignment: Assignment) -> Assignment:
        """Return the assignment with named resources allocated for its reservations. An existing allocation is kept.

        A task that reserves 0 of a kind gets all resources of that kind, shared with other tasks. A task that starts
        only after its predecessor in the same slot has stopped may reuse the predecessor's resources.

        Raises:
            SwarmError: UNAVAILABLE if other tasks still hold too many of them.
        """
        reserved = assignment.version.task.reservations.generic
        if not assignment.resources and not self._names.keys().isdisjoint(reserved):
            found = {
                kind: self._pick(assignment, kind, reserved[kind]) for kind in self._names.keys() & reserved.keys()
            }
            assignment = msgspec.structs.replace(assignment, resources=found)
        self.record(assignment)
        return assignment

    def record(self, assignment: Assignment) -> None:
        """Record a task's existing allocation, which may come from a previous worker process."""
        if assignment.resources:
            self._allocations[assignment.id] = assignment

    def release(self, task_id: str) -> None:
        self._allocations.pop(task_id, None)

    def _pick(self, assignment: Assignment, kind: str, amount: int) -> tuple[str, ...]:
        if not amount:
            return tuple(self._names[kind])
        taken = {name for other in self._allocations.values() for name in _exclusive_names(other, kind)}
        free = [name for name in self._names[kind] if name not in taken]
        if assignment.desired_state < TaskState.RUNNING:
            free += dict.fromkeys(self._held_by_slot(assignment, kind))
        if len(free) < amount:
            message = f"{kind}={amount} is reserved, and another task here still has it"
            raise SwarmError(Code.UNAVAILABLE, message, reason=Reason.HELD_BY_OTHER_TASK)
        return tuple(free[:amount])

    def _held_by_slot(self, assignment: Assignment, kind: str) -> Iterator[str]:
        """Yield the resource names held by earlier tasks in the same slot."""
        for other in self._allocations.values():
            if (other.service_id, other.task_slot) == (assignment.service_id, assignment.task_slot):
                yield from _exclusive_names(other, kind)


def _exclusive_names(assignment: Assignment, kind: str) -> tuple[str, ...]:
    """Return the resource names of this kind that the task holds exclusively."""
    is_exclusive = assignment.version.task.reservations.generic.get(kind, 0) > 0
    return assignment.resources.get(kind, ()) if is_exclusive else ()
