"""A node's departure: stopping its tasks for a shutdown, leaving the cluster, and being removed from it."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Final

from swarmpy.model.networking.endpoints import ENCODER, EndpointsUpdate
from swarmpy.util.clock import Clock
from swarmpy.worker.assignments import Assignment, AssignmentChanges
from swarmpy.worker.membership.description import NodeDescriber
from swarmpy.worker.runtime import TaskRuntime
from swarmpy.worker.session.endpoints import EndpointUpdateForwarder
from swarmpy.worker.session.session import Session

REMOVE_TASKS_TIMEOUT_S: Final = 60.0
POLL_INTERVAL_S: Final = 0.05
WITHDRAWAL_TIMEOUT_S: Final = 3.0
"""How long a node that is shutting down waits for the managers to take its tasks out of service."""
NOTIFY_TIMEOUT_S: Final = 2.0
"""How long a leaving node tries to notify its manager before it continues anyway."""


class NodeDeparture:
    """Takes the node out of service, with the managers' help if they are reachable.

    Args:
        removed: an event that is set whenever the managers confirm that this node was removed from the cluster.
    """

    def __init__(
        self,
        runtime: TaskRuntime,
        session: Session,
        endpoints: EndpointUpdateForwarder,
        describer: NodeDescriber,
        removed: asyncio.Event,
        clock: Clock,
    ) -> None:
        self._runtime, self._runner, self._clock = runtime, runtime.runner, clock
        self._session, self._endpoints, self._describer = session, endpoints, describer
        self._removed = removed

    async def run(self) -> None:
        """Leave the mesh whenever the node's removal is confirmed, until cancelled."""
        while True:
            await self._removed.wait()
            self._removed.clear()
            await self._drop_mesh_endpoints()
            self._runtime.mesh.forget()

    async def remove_all_tasks(self) -> None:
        """Stop and remove all service tasks before leaving the cluster. On failure, the node accepts tasks again.

        Raises:
            TimeoutError: a task still remains after a minute.
        """
        runner = self._runner
        try:
            await self.stop_tasks(REMOVE_TASKS_TIMEOUT_S)
            async with asyncio.timeout(REMOVE_TASKS_TIMEOUT_S):
                while runner.assignments or any(runner.is_live(task_id) for task_id in runner.statuses):
                    runner.apply(AssignmentChanges(removed=tuple(runner.assignments)))
                    await self._clock.sleep(POLL_INTERVAL_S)
        except BaseException:
            self._describer.is_leaving = False
            self._session.resend_description("leaving the cluster was aborted")
            raise

    async def stop_tasks(self, within_s: float) -> tuple[str, ...]:
        """Stop all service tasks for a node shutdown, and return the names of those that did not stop in time.

        If a manager is reachable, it first takes the tasks out of load balancing so that no connection is dropped, and
        reschedules them once they have stopped. Otherwise the node stops them itself. Each task gets its own stop
        signal and grace period.
        """
        until_s = self._clock.monotonic() + within_s
        await self._stop_accepting_tasks()
        local_stop_s = self._clock.monotonic() + (WITHDRAWAL_TIMEOUT_S if self._session.connected_to else 0.0)
        while (left := self._live_tasks()) and self._clock.monotonic() < until_s:
            if self._clock.monotonic() >= local_stop_s:
                self._runner.shut_down([task.id for task in left], "the node is shutting down")
            await self._clock.sleep(POLL_INTERVAL_S)
        return tuple(task.name for task in left)

    async def announce_leave(self, *, is_join_aborted: bool) -> None:
        """Notify the managers, if reachable, that this node is leaving. No session is opened afterwards."""
        if self._runtime.api is not None:
            await self._runtime.api.attacher.leave()
        self._session.leave(is_join_aborted=is_join_aborted)
        await self._wait_briefly(lambda: not self._session.connected_to)
        await self._drop_mesh_endpoints()
        if (guard := self._runtime.guard) is not None:
            guard.apply_update(EndpointsUpdate(revision=0, complete=True))
            await guard.enforce()
        self._runner.reports.acknowledge_all()  # otherwise task files remain until the node joins another cluster

    def _live_tasks(self) -> list[Assignment]:
        return [task for task_id, task in self._runner.assignments.items() if self._runner.is_live(task_id)]

    async def _stop_accepting_tasks(self) -> None:
        """Notify the manager that this node accepts no tasks, so that no replacement tasks are scheduled here."""
        self._describer.is_leaving = True
        before = self._session.sessions
        self._session.resend_description("the node no longer accepts tasks")
        await self._wait_briefly(lambda: self._session.sessions > before)

    async def _drop_mesh_endpoints(self) -> None:
        """Stop forwarding traffic to other nodes' mesh addresses.

        This must happen before the firewall rules that keep such traffic inside WireGuard are removed.
        """
        if self._runtime.mesh.layout is not None:
            self._endpoints.forward(ENCODER.encode(EndpointsUpdate(revision=0, complete=True)))
            await self._wait_briefly(lambda: not any(table.applied for table in self._runtime.kernel_tables))

    async def _wait_briefly(self, condition: Callable[[], bool]) -> None:
        until_s = self._clock.monotonic() + NOTIFY_TIMEOUT_S
        while not condition() and self._clock.monotonic() < until_s:
            await self._clock.sleep(POLL_INTERVAL_S)
