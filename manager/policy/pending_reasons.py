"""Reasons why a task stays pending, and which of them stopping its predecessor can resolve."""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec

from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason


class PendingReason(NamedTuple):
    """Why a task cannot be assigned: a message for people and its causes for programs.

    `has_counts` means that the message includes node counts, so it can change while the causes stay the same.
    """

    message: str
    causes: tuple[Reason, ...]
    has_counts: bool = False

    def __str__(self) -> str:
        return self.message


RESOURCES: Final = PendingReason("insufficient resources", (Reason.INSUFFICIENT_RESOURCES,))
HOST_PORT: Final = PendingReason("host-mode port already in use", (Reason.HOST_PORT_IN_USE,))
MAX_REPLICAS: Final = PendingReason("max replicas per node reached", (Reason.MAX_REPLICAS,))
ADDRESS_COOLDOWN: Final = PendingReason("a new leader waits briefly to reuse addresses", (Reason.ALLOCATION_FAILED,))

_CAPACITY: Final = (Reason.INSUFFICIENT_RESOURCES, Reason.HOST_PORT_IN_USE, Reason.MAX_REPLICAS, Reason.ANTI_AFFINITY)


def anti_affinity(service: str) -> PendingReason:
    """Return the reason for a node that is ruled out because it has a task of `service`."""
    return PendingReason(f"a task of {service}", (Reason.ANTI_AFFINITY,))


def with_pending_reason(task: Task, reason: PendingReason) -> Task:
    """Return the task with this pending reason."""
    causes = tuple(cause.value for cause in reason.causes)
    return msgspec.structs.replace(task, pending_reason=reason.message, pending_causes=causes)


def has_reason(task: Task, reason: PendingReason) -> bool:
    """Return whether the task already has this pending reason. An old stored task may have only its message."""
    return task.pending_reason == reason.message and bool(task.pending_causes) == bool(reason.causes)


def has_same_causes(task: Task, reason: PendingReason) -> bool:
    """Return whether the task's stored pending reason has the same causes as `reason`."""
    return task.pending_causes == reason.causes


def is_blocked_by_predecessor(task: Task, *, was_offered: bool) -> bool:
    """Return whether stopping a pending task's predecessor may let the task be assigned.

    Args:
        was_offered: the scheduler already counted the capacity that the predecessor frees
            (`scheduler.placement.place_on_predecessor_nodes`), so stopping it can only help with addresses, which the
            scheduler does not track.
    """
    causes = task.pending_causes
    return Reason.NO_FREE_ADDRESS in causes or (not was_offered and any(cause in _CAPACITY for cause in causes))
