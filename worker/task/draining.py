"""Connection draining for tasks that were removed from load balancing but have not been sent their stop signal yet.

Each node's load balancer reports its connections to the managers, which pass that on to the task's node. Clients
connect directly to tasks on networks and to containers with host-mode ports, and only the task's own node can see those
connections. That node starts polling them once every node has stopped routing new connections to the task.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Final

from swarmpy.model.networking.endpoints import PublishMode
from swarmpy.model.states import Runtime
from swarmpy.util.clock import Clock
from swarmpy.worker.assignments import Assignment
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
        self._settled = 0
        self._busy: frozenset[str] = frozenset()

    def add(self, tracked: TrackedTask) -> None:
        """Start tracking the connections of a task that is about to be stopped."""
        self._tasks[tracked.id] = tracked
        self._wake.set()

    def discard(self, task_id: str) -> None:
        """Stop tracking a task that was removed or no longer needs to be drained."""
        self._idle_polls.pop(task_id, None)
        self._tasks.pop(task_id, None)

    def update(self, settled: int, busy: Iterable[str]) -> None:
        """Record the endpoints revision that all nodes have applied, and the tasks that still have connections."""
        self._settled = settled
        self._busy = frozenset(busy)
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

    def is_drained(self, tracked: TrackedTask) -> bool:
        """Return whether no connection can reach a withdrawn task any more."""
        is_direct = _is_reached_directly(tracked.assignment)
        if not tracked.was_discoverable or not (tracked.status.host_ports or is_direct):
            return True
        return self._is_withdrawn_everywhere(tracked) and (self._is_idle(tracked) or not is_direct)

    def _is_withdrawn_everywhere(self, tracked: TrackedTask) -> bool:
        """Return whether no node's load balancer routes to the task or has a connection to it."""
        return self._settled >= tracked.assignment.withdrawn_at and tracked.id not in self._busy

    def _is_idle(self, tracked: TrackedTask) -> bool:
        return self._idle_polls.get(tracked.id, 0) >= REQUIRED_IDLE_POLLS

    def _is_waiting(self, tracked: TrackedTask) -> bool:
        finished = self._is_idle(tracked) or tracked.stop.signalled_s is not None or tracked.status.state.is_stopped
        return not finished and _is_reached_directly(tracked.assignment) and self._is_withdrawn_everywhere(tracked)

    async def _poll(self, waiting: Sequence[TrackedTask]) -> None:
        """Poll connection counts once. A task that cannot be inspected waits for its drain timeout."""
        counts = await self._connections([tracked.id for tracked in waiting])
        for tracked in waiting:
            if tracked.id not in self._tasks or tracked.id not in counts:
                continue
            self._idle_polls[tracked.id] = 0 if counts[tracked.id] else self._idle_polls.get(tracked.id, 0) + 1
            if self._is_idle(tracked):
                self._poke(tracked)


def _is_reached_directly(task: Assignment) -> bool:
    """Return whether clients bypass the data plane, through a network or a container's host-mode port.

    A process that binds a host port itself is excluded, because it accepts connections until it gets its stop signal.
    So is a task with a primary check: its clients are disconnected, and other members keep their connections open.
    """
    if task.version.task.container.has_primary_check:
        return False
    is_container = task.version.task.runtime is Runtime.CONTAINER
    return bool(task.networks) or (is_container and any(port.mode is PublishMode.HOST for port in task.version.ports))


async def no_connections(task_ids: Sequence[str]) -> Mapping[str, int]:
    """Report zero connections for every task; used on nodes without task networks."""
    return dict.fromkeys(task_ids, 0)
