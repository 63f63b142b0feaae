"""Paces messages with tasks: a message and its answers cost the manager several times what a task does.

Tasks that are spread over thousands of nodes would go one in each message, and the control loops would hardly get a
turn. So beyond a rate sessions wait in line, and what is assigned to their nodes meanwhile goes along. The more tasks
come, the lower is that rate: the fuller the messages get.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from typing import Final

from swarmpy.clock import Clock
from swarmpy.manager.dispatcher.session import WorkerSession
from swarmpy.manager.store.tables import TASKS
from swarmpy.manager.store.view import View
from swarmpy.model.states import TaskState
from swarmpy.model.task import Task

AT_ONCE: Final = 1000
"""Turns that are saved up in quiet times."""
ROUND_S: Final = 0.1
MOST_A_ROUND: Final = 100
FEWEST_A_ROUND: Final = 10
LONGEST_WAIT_S: Final = 40.0
"""Less than the minute after which the orchestrator takes a task that was asked to stop for stopped."""
_SMOOTHING: Final = 0.2  # tasks come by the thousand, with rounds without any in between


def is_urgent(task: Task, view: View) -> bool:
    """Tell whether a task is part of an update, a restart or a move: only services that grow or shrink may wait."""
    if task.desired_state is TaskState.REMOVE:
        return False
    return task.desired_state is TaskState.SHUTDOWN or view.count(TASKS, "place", task.place_key) > 1


class Pacing:
    """Holds sessions back while too many have tasks to tell, and lets them go on in the order in which they came."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._turns = AT_ONCE
        self._marked = 0
        self._line: OrderedDict[WorkerSession, float] = OrderedDict()  # with the monotonic end of each one's wait
        self._is_used = asyncio.Event()

    def mark(self, session: WorkerSession, task_id: str, *, is_urgent: bool = False) -> None:
        """Have a session tell its worker of a task: at once, or in its turn."""
        self._marked += 1
        if is_urgent:
            session.release_tasks()
        elif not session.has_tasks_to_tell:
            if self._turns:
                self._turns -= 1
            else:
                session.hold_tasks()
                self._line.setdefault(session, self._clock.monotonic() + LONGEST_WAIT_S)
            self._is_used.set()
        session.mark(task_id)

    async def run(self) -> None:
        """Give sessions their turns, until cancelled."""
        while True:
            await self._is_used.wait()
            tasks_a_round = 0.0
            while self._turns < AT_ONCE:
                await self._clock.sleep(ROUND_S)
                tasks_a_round += _SMOOTHING * (self._marked - tasks_a_round)
                self._marked = 0
                self._turns = min(AT_ONCE, self._turns + max(FEWEST_A_ROUND, MOST_A_ROUND - round(tasks_a_round)))
                self._give_turns()
            self._is_used.clear()

    def _give_turns(self) -> None:
        now_s = self._clock.monotonic()
        while self._line and (self._turns or next(iter(self._line.values())) <= now_s):
            session, _ = self._line.popitem(last=False)
            if self._turns and session.ended is None:
                self._turns -= 1
            session.release_tasks()
