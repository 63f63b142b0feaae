"""Rate limiting of the messages that assign tasks to workers. A message costs several times as much as a task in it.

Tasks spread over thousands of nodes would otherwise be sent one per message and starve the control loops. Above a
certain rate sessions are queued, and tasks assigned to them meanwhile join the same message. The rate drops as more
tasks arrive, so that messages get fuller.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from typing import Final

from swarmpy.manager.dispatcher.session import WorkerSession
from swarmpy.manager.store.tables import TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.states import TaskState
from swarmpy.model.workload.task import Task
from swarmpy.util.clock import Clock

BURST_MESSAGES: Final = 1000
"""Burst size of the token bucket, in messages."""
REFILL_INTERVAL_S: Final = 0.1
MAX_REFILL_TOKENS: Final = 100
MIN_REFILL_TOKENS: Final = 10
MAX_WAIT_S: Final = 40.0
"""The longest delay of an assignment message. It must be below one minute, after which the orchestrator stops waiting
for a task that it asked to stop."""
_SMOOTHING: Final = 0.2  # tasks arrive in bursts of thousands, with empty rounds in between


def is_urgent(task: Task, view: StoreView) -> bool:
    """Return whether a task's assignment must be sent at once, because it is part of an update, restart or move.

    Only the assignments that come from scaling a service may be delayed.
    """
    if task.desired_state is TaskState.REMOVE:
        return False
    return task.desired_state is TaskState.SHUTDOWN or view.count(TASKS, "slot", task.slot_key) > 1


class AssignmentRateLimiter:
    """Token bucket that holds sessions back while too many have tasks to send, and releases them in FIFO order."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._tokens = BURST_MESSAGES
        self._marked = 0
        self._tasks_per_interval = 0.0
        self._queue: OrderedDict[WorkerSession, float] = OrderedDict()  # value: the monotonic deadline of its wait
        self._is_used = asyncio.Event()

    def mark_dirty(self, session: WorkerSession, task_id: str, *, is_urgent: bool = False) -> None:
        """Mark a task to be sent to its worker, immediately or when the session's turn comes."""
        self._marked += 1
        if is_urgent:
            session.release_tasks()
        elif not session.has_pending_assignments:
            if self._tokens:
                self._tokens -= 1
            else:
                session.hold_tasks()
                self._queue.setdefault(session, self._clock.monotonic() + MAX_WAIT_S)
            self._is_used.set()
        session.mark_dirty(task_id)

    def end_burst(self) -> None:
        """Return to the full rate, because every task has a node and the waiting messages will get no fuller."""
        self._marked, self._tasks_per_interval = 0, 0.0

    async def run(self) -> None:
        """Refill the token bucket and release queued sessions, until cancelled."""
        while True:
            await self._is_used.wait()
            self._tasks_per_interval = 0.0
            while self._tokens < BURST_MESSAGES:
                await self._clock.sleep(REFILL_INTERVAL_S)
                self._tasks_per_interval += _SMOOTHING * (self._marked - self._tasks_per_interval)
                self._marked = 0
                refill = max(MIN_REFILL_TOKENS, MAX_REFILL_TOKENS - round(self._tasks_per_interval))
                self._tokens = min(BURST_MESSAGES, self._tokens + refill)
                self._release_sessions()
            self._is_used.clear()

    def _release_sessions(self) -> None:
        now_s = self._clock.monotonic()
        while self._queue and (self._tokens or next(iter(self._queue.values())) <= now_s):
            session, _ = self._queue.popitem(last=False)
            if self._tokens and session.ended is None:
                self._tokens -= 1
            session.release_tasks()
