"""Paces messages with tasks: a message and its answers cost the manager several times what a task does.

Tasks that are spread over thousands of nodes would go one in each message, and the control loops would hardly get a
turn. So beyond a rate sessions wait in line, and what is assigned to their nodes meanwhile goes along. The more tasks
come, the lower is that rate: the fuller the messages get.
"""

from __future__ import annotations

import asyncio
from collections import deque
from typing import Final

from swarmpy.clock import Clock
from swarmpy.manager.dispatcher.session import WorkerSession

AT_ONCE: Final = 1000
"""Turns that are saved up in quiet times."""
ROUND_S: Final = 0.1
MOST_A_ROUND: Final = 100
FEWEST_A_ROUND: Final = 10
_SMOOTHING: Final = 0.2  # tasks come by the thousand, with rounds without any in between


class Pacing:
    """Holds sessions back while too many have tasks to tell, and lets them go on in the order in which they came."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._turns = AT_ONCE
        self._marked = 0
        self._line: deque[WorkerSession] = deque()  # each session at most once
        self._is_used = asyncio.Event()

    def mark(self, session: WorkerSession, task_id: str) -> None:
        """Have a session tell its worker of a task: at once, or in its turn."""
        self._marked += 1
        if not session.has_tasks_to_tell:
            if self._turns:
                self._turns -= 1
            else:
                session.hold_tasks()
                self._line.append(session)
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
                while self._line and self._turns:
                    self._turns -= 1
                    self._line.popleft().release_tasks()
            self._is_used.clear()
