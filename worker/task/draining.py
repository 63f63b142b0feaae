"""Connection draining for tasks that were removed from load balancing but have not been sent their stop signal yet.

Each node's load balancer reports its connections to the managers, which pass that on to the task's node. Clients
connect directly to tasks on networks and to containers with host-mode ports, and only the task's own node can see those
connections. That node starts polling them once every node has stopped routing new connections to the task.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Final

from swarmpy.clock import Clock
from swarmpy.worker.task.tracked_task import TrackedTask

POLL_INTERVAL_S: Final = 0.05
REQUIRED_IDLE_POLLS: Final = 2
"""Consecutive polls that must find no connection. A single poll could miss one that is being established."""

CountConnections = Callable[[Sequence[str]], Awaitable[Mapping[str, int]]]


class ConnectionDrainTracker:
    """Tracks the open connections of tasks that are about to stop.

    Connections that bypass the load balancers are counted only while `run` is running.
    """

    def __init__(self, connections: CountConnections, clock: Clock, poke: Callable[[TrackedTask], None]) -> None:
        """
        Args:
            connections: returns the number of direct connections to each task, omitting tasks it cannot inspect.
            poke: makes the runner re-evaluate a task.
        """
        self._connections = connections
        self._clock = clock
        self._poke = poke
        self._tasks: dict[str, TrackedTask] = {}
        self._idle_polls: dict[str, int] = {}
        self._wake = asyncio.Event()
        self.settled = 0
        self.busy: frozenset[str] = frozenset()

    def add(self, held: TrackedTask) -> None:
        """Start tracking the connections of a task that is about to be stopped."""
        self._tasks[held.id] = held
        self._wake.set()

    def discard(self, task_id: str) -> None:
        """Stop tracking a task that was removed or no longer needs to be drained."""
        self._idle_polls.pop(task_id, None)
        tracked = self._tasks.pop(task_id, None)
        if tracked is not None:
            tracked.quiet = False

    def update(self, settled: int, busy: Iterable[str]) -> None:
        """Record the endpoints revision that all nodes have applied, and the tasks that still have connections."""
        self.settled = settled
        self.busy = frozenset(busy)
        for tracked in list(self._tasks.values()):
            if tracked.status.state.is_stopped:
                self.discard(tracked.id)
            else:
                self._poke(tracked)
        self._wake.set()

    async def run(self) -> None:
        """Poll the connections of draining tasks until cancelled."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            while waiting := [tracked for tracked in self._tasks.values() if self._is_waiting(tracked)]:
                await self._poll(waiting)
                await self._clock.sleep(POLL_INTERVAL_S)

    def _is_waiting(self, tracked: TrackedTask) -> bool:
        finished = tracked.quiet or tracked.signalled_s is not None or tracked.status.state.is_stopped
        return not finished and tracked.is_reached_directly and tracked.is_withdrawn_everywhere(self.settled, self.busy)

    async def _poll(self, waiting: Sequence[TrackedTask]) -> None:
        """Poll connection counts once. A task that cannot be inspected waits for its drain timeout."""
        counts = await self._connections([tracked.id for tracked in waiting])
        for tracked in waiting:
            if tracked.id not in self._tasks or tracked.id not in counts:
                continue
            self._idle_polls[tracked.id] = 0 if counts[tracked.id] else self._idle_polls.get(tracked.id, 0) + 1
            if self._idle_polls[tracked.id] >= REQUIRED_IDLE_POLLS:
                tracked.quiet = True
                self._poke(tracked)


async def no_connections(task_ids: Sequence[str]) -> Mapping[str, int]:
    """Report zero connections for every task; used on nodes without task networks."""
    return dict.fromkeys(task_ids, 0)
