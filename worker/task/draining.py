"""Connection draining for withdrawn tasks that have not been sent their stop signal yet.

Data planes report the connections that they proxy through the managers. Clients connect directly to tasks on networks
and to containers with host-mode ports, and only the task's own node can see those connections. It starts polling them
once every node has stopped routing new connections to the task.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Final

from swarmpy.clock import Clock
from swarmpy.worker.task.held import TrackedTask

LOOK_S: Final = 0.05
QUIET_LOOKS: Final = 2
"""Consecutive polls that must find no connection. A single poll could miss one that is being established."""

Connections = Callable[[Sequence[str]], Awaitable[Mapping[str, int]]]


class DrainTracker:
    """Tracks a runner's draining tasks. `run` must be running to drain tasks with direct connections."""

    def __init__(self, connections: Connections, clock: Clock, poke: Callable[[TrackedTask], None]) -> None:
        """
        Args:
            connections: returns the number of direct connections to each task, omitting tasks it cannot inspect.
            poke: makes the runner re-evaluate a task.
        """
        self._connections = connections
        self._clock = clock
        self._poke = poke
        self._tasks: dict[str, TrackedTask] = {}
        self._looks: dict[str, int] = {}
        self._wake = asyncio.Event()
        self.settled = 0
        self.busy: frozenset[str] = frozenset()

    def add(self, held: TrackedTask) -> None:
        """Start tracking a withdrawn task."""
        self._tasks[held.id] = held
        self._wake.set()

    def discard(self, task_id: str) -> None:
        """Stop tracking a task that was removed or is no longer withdrawn."""
        self._looks.pop(task_id, None)
        held = self._tasks.pop(task_id, None)
        if held is not None:
            held.quiet = False

    def settle(self, settled: int, busy: Iterable[str]) -> None:
        """Record the endpoints revision that all data planes have applied, and the tasks that still
        have connections.
        """
        self.settled = settled
        self.busy = frozenset(busy)
        for held in list(self._tasks.values()):
            if held.status.state.is_stopped:
                self.discard(held.id)
            else:
                self._poke(held)
        self._wake.set()

    async def run(self) -> None:
        """Poll the connections of draining tasks until cancelled."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            while waiting := [held for held in self._tasks.values() if self._is_waiting(held)]:
                await self._look(waiting)
                await self._clock.sleep(LOOK_S)

    def _is_waiting(self, held: TrackedTask) -> bool:
        over = held.quiet or held.signalled_s is not None or held.status.state.is_stopped
        return not over and held.is_reached_directly and held.is_withdrawn_everywhere(self.settled, self.busy)

    async def _look(self, waiting: Sequence[TrackedTask]) -> None:
        """Poll connection counts once. A task that cannot be inspected waits for its drain timeout."""
        counts = await self._connections([held.id for held in waiting])
        for held in waiting:
            if held.id not in self._tasks or held.id not in counts:
                continue
            self._looks[held.id] = 0 if counts[held.id] else self._looks.get(held.id, 0) + 1
            if self._looks[held.id] >= QUIET_LOOKS:
                held.quiet = True
                self._poke(held)


async def nobody_is_connected(task_ids: Sequence[str]) -> Mapping[str, int]:
    """Report zero connections for every task; used on nodes without task networks."""
    return dict.fromkeys(task_ids, 0)
