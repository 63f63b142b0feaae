"""Sans-IO queue of status reports for the manager: the latest per task, batched and kept until acknowledged.

States that others wait for (running, ready, stopped, prepared and held) wake the sender immediately. While a batch is
in flight, newer statuses replace older ones. Transient states are delayed briefly, so that a quick start costs the
manager only one write. So is the end of a start while many others are under way; the last ones are not delayed.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Final

from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import TaskStatus
from swarmpy.worker.concurrency.timers import Timer, Timers

TRANSIENT_DELAY_S: Final = 0.1
MANY_STARTS: Final = 4
MAX_BATCH_BYTES: Final = 1 << 20


class TaskStatusOutbox:
    """A worker's outbox for task statuses. It persists across sessions."""

    def __init__(self, timers: Timers, acknowledged: Callable[[str], None]) -> None:
        """
        Args:
            timers: wakes the sender for delayed statuses.
            acknowledged: called with the ID of each task whose latest status the manager has stored.
        """
        self._timers = timers
        self._acknowledged = acknowledged
        self._pending: dict[str, TaskStatus] = {}
        self._in_flight: dict[str, TaskStatus] = {}
        self._starting: set[str] = set()
        self._sequence = 0
        self._due = False
        self._timer: Timer | None = None
        self._wake: Callable[[], None] | None = None

    def set_sender(self, wake: Callable[[], None] | None) -> None:
        """Call `wake` whenever a batch becomes due. Between sessions, `wake` is None and statuses accumulate."""
        self._wake = wake

    def put(self, task_id: str, status: TaskStatus, *, desired: TaskState = TaskState.RUNNING) -> None:
        """Queue a task's status, replacing any unsent one.

        Sending is delayed briefly if the task has reached neither its `desired` state nor RUNNING, or if it has just
        started and `MANY_STARTS` others have yet to.
        """
        is_transient, unsent = status.state < min(desired, TaskState.RUNNING), self._pending.get(task_id)
        has_just_started = status.ready and unsent is not None and unsent.state < TaskState.RUNNING
        if is_transient and not status.pid:
            self._starting.add(task_id)
        else:
            self._starting.discard(task_id)
        self._pending[task_id] = status
        if self._due:
            return
        can_wait = is_transient or (has_just_started and len(self._starting) >= MANY_STARTS)
        if not can_wait or status.image_volumes:  # the task waits for the manager to name those volumes
            self._mark_due()
        elif self._timer is None:
            self._timer = self._timers.after(TRANSIENT_DELAY_S, self._mark_due)

    def forget(self, task_id: str) -> None:
        """Drop the unsent status of a removed task."""
        self._pending.pop(task_id, None)
        self._starting.discard(task_id)

    def is_acknowledged(self, task_id: str) -> bool:
        """Return whether the manager has stored the task's latest status."""
        return task_id not in self._pending and task_id not in self._in_flight

    def next_batch(self) -> tuple[int, Mapping[str, TaskStatus]] | None:
        """Return the next sequence number and batch, or None if a batch is in flight or nothing is due."""
        if self._in_flight or not self._due or not self._pending:
            return None
        batch: dict[str, TaskStatus] = {}
        remaining_bytes = MAX_BATCH_BYTES
        for task_id in list(self._pending):
            if remaining_bytes <= 0:
                break
            batch[task_id] = self._pending.pop(task_id)
            remaining_bytes -= batch[task_id].size_bytes
        self._due = bool(self._pending)
        self._in_flight = batch
        self._sequence += 1
        return self._sequence, batch

    def acknowledge(self, sequence: int) -> None:
        """Mark batch `sequence` as stored by the manager. Stale acknowledgements are ignored."""
        if sequence != self._sequence or not self._in_flight:
            return
        batch, self._in_flight = self._in_flight, {}
        for task_id in batch:
            if task_id not in self._pending:
                self._acknowledged(task_id)
        if self._due and self._wake is not None:
            self._wake()

    def acknowledge_all(self) -> None:
        """Treat all pending statuses as acknowledged, because the node no longer has managers to report to."""
        unacknowledged = (*self._in_flight, *self._pending)
        self._in_flight, self._pending, self._due = {}, {}, False
        for task_id in dict.fromkeys(unacknowledged):
            self._acknowledged(task_id)

    def restart(self) -> None:
        """Reset the sequence number for a new session and requeue unacknowledged statuses."""
        self._pending = {**self._in_flight, **self._pending}
        self._in_flight = {}
        self._sequence = 0
        self._due = bool(self._pending)

    def _mark_due(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if not self._pending:
            return
        self._due = True
        if not self._in_flight and self._wake is not None:
            self._wake()
