"""How long a service's slots have had their problems, and whether a dependency's restart may explain them. Pure.

A task's status says what is wrong, but not since when. The leader therefore times what it sees. A new leader starts
again, which can only delay a bad verdict.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from swarmpy.manager.policy.update_policy import progress_deadline_s
from swarmpy.model.place import SlotId
from swarmpy.model.service import Service
from swarmpy.model.task import Task
from swarmpy.reasons import Reason

_MAX_DEPENDENCY_RESTARTS: Final = 1
"""A service that restarts more often is failing itself. Two such services must not excuse each other."""


class SymptomLog:
    """What this leader has seen since a service's change at `updated_at`. Times are wall-clock seconds.

    Args:
        is_backdated: count every problem from the change, for a reader that has not been watching.

    Attributes:
        excused_until: the latest time at which a dependency was restarting.
    """

    def __init__(self, updated_at: float, *, is_backdated: bool = False) -> None:
        self.updated_at, self._is_backdated = updated_at, is_backdated
        self.excused_until = 0.0
        self._seen: dict[SlotId, dict[Reason, tuple[str, float]]] = {}

    def since(self, place: SlotId, reason: Reason, now: float, task_id: str = "") -> float:
        """Record a problem of a slot, or of one task in it, and return when it was first seen."""
        seen = self._seen.setdefault(place, {})
        if reason not in seen or seen[reason][0] != task_id:
            seen[reason] = task_id, self.updated_at if self._is_backdated else now
        return seen[reason][1]

    def clear(self, place: SlotId) -> None:
        self._seen.pop(place, None)


def restarting_until(service: Service, tasks: Collection[Task], now: float) -> float:
    """Return when a server last came up, or `now` while it is starting; 0 if it is no server, or is failing.

    Specs do not record `depends_on`, and many files omit it, so every server of a stack counts as a dependency.
    """
    spec = service.spec
    has_listened = any(task.has_listened or task.is_initializing for task in tasks)
    has_ports = bool(spec.routes or spec.endpoint.ports)
    if spec.mode.kind.is_job or not (has_listened or has_ports or spec.task.container.healthcheck):
        return 0.0
    wanted = [task for task in tasks if task.is_wanted]
    up = [task for task in wanted if task.is_endpoint and (task.has_listened or has_ports or not has_listened)]
    first = min((task for task in up if not task.is_initializing), key=lambda task: task.ready_since, default=None)
    if first is not None:
        up_at = first.ready_since if first.ready_since <= now else first.created_at  # its node's clock is ahead
        return up_at if first.restarts <= _MAX_DEPENDENCY_RESTARTS else 0.0
    is_starting = any(
        task.restarts <= _MAX_DEPENDENCY_RESTARTS
        and not task.pending_reason
        and task.status_reason not in (Reason.SMOKE_TEST_FAILED, Reason.LISTENS_ELSEWHERE)
        and now < task.created_at + progress_deadline_s(service)
        for task in wanted
    )
    return now if is_starting or any(task.awaits_program for task in tasks) else 0.0
