"""Decides in the client whether a service's new version is good, if the managers store no such verdict. No I/O."""

from __future__ import annotations

import math
from typing import Final

from msgspec.structs import replace

from swarmpy.client.exits import EARLY_S, ExitHistory
from swarmpy.client.progress import Progress
from swarmpy.client.tracker import ProgressTracker
from swarmpy.model.service import Service
from swarmpy.model.states import TaskState, UpdateState
from swarmpy.model.task import Task
from swarmpy.reasons import Reason

MIN_UPTIME_S: Final = 5.0
_LIFETIME_FACTOR: Final = 1.5
_FINISHED: Final = frozenset({UpdateState.COMPLETED, UpdateState.ROLLBACK_COMPLETED})


class EarlyExits(ExitHistory):
    """Tracks tasks that crash soon after their start, so that a crash loop does not pass as healthy between crashes."""

    @property
    def min_uptime_s(self) -> float:
        """How long the successors of crashed tasks must stay up; 0 if none has crashed soon after its start."""
        crashed = (task for task in self.latest if task.state is TaskState.FAILED)
        lifetimes_s = (max(0.0, task.status_at - max(task.created_at, task.hold_until)) for task in crashed)
        return max((MIN_UPTIME_S + _LIFETIME_FACTOR * age_s for age_s in lifetimes_s if age_s <= EARLY_S), default=0.0)


class Convergence(ProgressTracker):
    """Tracks a service's rollout, for managers that may store no verdict on whether the new version is good.

    Args:
        min_uptime_s: how long the tasks must stay up if the managers store no verdict, even after the update's end.
    """

    _exits: EarlyExits

    def __init__(
        self, service: Service, *, rollback: bool = False, now: float = math.inf, min_uptime_s: float = 0.0
    ) -> None:
        super().__init__(service, rollback=rollback, now=now)
        self._exits, self._min_uptime_s = EarlyExits(now), min_uptime_s

    @property
    def min_uptime_s(self) -> float:
        """How long the tasks must stay up to show that they are not in a crash loop; 0 if the managers judge that."""
        is_needed = self._service.verdict is None and self._service.spec_version == self._spec_version
        return max(self._min_uptime_s, self._exits.min_uptime_s) if is_needed else 0.0

    @property
    def awaits_verdict(self) -> bool:
        """Whether the managers evaluate the service's current version, and have not declared it good yet."""
        return self._service.verdict is not None and super().awaits_verdict

    def progress(self) -> Progress:
        """Return the service's progress.

        A verdict that the managers stored before this wait began may be outdated, so it does not set `verified`.
        """
        progress = super().progress()
        is_judged = self._status.state in _FINISHED and not self.min_uptime_s
        if verdict := self._service.current_verdict:
            is_judged = is_judged or verdict != self._earlier_verdict
        has_completed = all(slot.state is TaskState.COMPLETE for slot in progress.slots)
        is_job = self._service.spec.mode.kind.is_job
        return progress if is_job or is_judged or has_completed else replace(progress, verified=False)

    def _has_started(self, serving: Task) -> bool:
        """Return whether a task has started. A task that should serve a port may also have to listen on it.

        Without a verdict from the managers, nothing else would report that the port stays closed.
        """
        service = self._service
        is_public = service.spec.routes or any(port.publish for port in service.spec.endpoint.ports)
        is_suspect = service.created_at == service.updated_at or serving.status_reason == Reason.LISTENS_ELSEWHERE
        lacks_listener = service.verdict is None and is_public and serving.serves_no_port and is_suspect
        return super()._has_started(serving) and not lacks_listener
