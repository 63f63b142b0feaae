"""Tracks a node's contact with its managers.

This module decides how long an exited task waits for the managers to acknowledge its exit, and what users are told
while no manager is reachable.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Final

import structlog

from swarmpy.daemon.state import TASKS_STOPPED
from swarmpy.model.workload.local_restart import ACKNOWLEDGEMENT_WAIT_S
from swarmpy.model.workload.task import TaskStatus
from swarmpy.util.background_writer import BackgroundWriter
from swarmpy.util.clock import Clock
from swarmpy.worker.task.state import NEVER

FIRST_SESSION_WAIT_S: Final = 10.0
"""How long a restarted worker that was connected before waits for a manager, which may be starting too."""

RECONNECT_ADVICE: Final = "start or unlock the managers, or repair this node's connection to them"
WAITS_AFTER_REBOOT: Final = (
    "this node has rebooted or was shut down, and starts no task until it reaches a manager, because their data may "
    f"have been restored elsewhere: {RECONNECT_ADVICE}"
)

_MAX_TASKS_SHOWN: Final = 5
_WITHOUT_MANAGERS: Final = "without-managers"
_log = structlog.get_logger()


def describe_ended_tasks(statuses: Mapping[str, TaskStatus]) -> str:
    """Return a message that lists the ended tasks that were not restarted while no manager was reachable.

    `statuses` is keyed by task name. The message is empty if there are no such tasks.
    """
    causes = [
        f"{name} ({'; '.join(filter(None, (status.message, status.error)))})"
        for name, status in sorted(statuses.items())
    ]
    shown = ", ".join(causes[:_MAX_TASKS_SHOWN])
    more = f" and {len(causes) - _MAX_TASKS_SHOWN} more" if len(causes) > _MAX_TASKS_SHOWN else ""
    return shown and f"only a manager can replace these tasks, which have ended: {shown}{more}; {RECONNECT_ADVICE}"


class ManagerContact:
    """Tracks whether the worker is connected to a manager.

    Marker files in `run_dir`, if it is given, pass this state on to a restarted worker.
    """

    def __init__(self, clock: Clock, run_dir: Path | None = None) -> None:
        self._clock, self._run_dir = clock, run_dir
        self._session_wait_s = ACKNOWLEDGEMENT_WAIT_S
        self.has_shut_down = self._has_marker(TASKS_STOPPED)
        """Whether swarmpyd has stopped all tasks since the last session. The tasks then wait for a manager."""
        self._writer = BackgroundWriter()
        self._read_revision: Callable[[], int] | None = None
        self._lost_s = -NEVER if self._has_marker(_WITHOUT_MANAGERS) else NEVER
        self._earliest_s = -NEVER if self.is_lost else clock.monotonic() + FIRST_SESSION_WAIT_S

    @property
    def is_lost(self) -> bool:
        """Whether the last session, or the last attempt to open one, has failed."""
        return self._lost_s < NEVER

    def follow_revision(self, read: Callable[[], int]) -> None:
        """Set the source of `known_revision`. It replaces that of any earlier cluster membership."""
        self._read_revision = read

    def known_revision(self) -> int:
        """Return the store revision of the latest endpoints that this node has received; 0 if it has none."""
        return 0 if self._read_revision is None else self._read_revision()

    def record_session(self, heartbeat_period_s: float) -> None:
        """Record that a session with a manager has opened.

        A long heartbeat period means that the managers are busy, so they get longer to acknowledge a status report.
        """
        self._session_wait_s = max(ACKNOWLEDGEMENT_WAIT_S, heartbeat_period_s)
        self.has_shut_down, self._lost_s = False, NEVER
        self._earliest_s = min(self._earliest_s, self._clock.monotonic() + self._session_wait_s)
        self._set_marker(_WITHOUT_MANAGERS, exists=False)
        self._set_marker(TASKS_STOPPED, exists=False)

    def record_loss(self) -> None:
        if not self.is_lost:
            self._lost_s = self._clock.monotonic()
            self._set_marker(_WITHOUT_MANAGERS, exists=True)

    def deadline_s(self, reported_s: float) -> float:
        """Return the monotonic time until which to wait for the managers to acknowledge a task's status report.

        The deadline applies even while a session is open: it takes seconds to notice that a manager's host is dead, and
        a connected leader may lack its quorum.
        """
        return max(min(reported_s + self._session_wait_s, self._lost_s + ACKNOWLEDGEMENT_WAIT_S), self._earliest_s)

    def _has_marker(self, name: str) -> bool:
        return self._run_dir is not None and (self._run_dir / name).exists()

    def _set_marker(self, name: str, *, exists: bool) -> None:
        if self._run_dir is None:
            return
        path = self._run_dir / name
        try:
            self._writer.write(path, path.touch if exists else partial(path.unlink, missing_ok=True))
        except OSError as error:
            _log.warning("marker_write_failed", path=str(path), error=str(error))
