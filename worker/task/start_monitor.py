"""Monitoring of a service container's start: whether it listens on a port, and has initialized its new volumes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import structlog

from swarmpy.errors import SwarmError
from swarmpy.model.states import Runtime
from swarmpy.model.workload.task import TaskStatus
from swarmpy.util.clock import Clock
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.dataplane.protocol import TASK_NAME_SERVER
from swarmpy.worker.machine.listening_ports import (
    Listener,
    lacks_tcp_sockets,
    listeners_in_session,
    sent_datagrams,
    tcp_listeners,
)
from swarmpy.worker.machine.namespace import open_in
from swarmpy.worker.task.state import Process
from swarmpy.worker.task.tracked_task import TrackedTask
from swarmpy.worker.volume.first_start import FirstStartProgress, FirstStartRecords, StartObservations
from swarmpy.worker.volume.store import FirstStart

FIRST_INTERVAL_S: Final = 0.25
MAX_FIRST_START_INTERVAL_S: Final = 1.0
MAX_INTERVAL_S: Final = 30.0
_INTERVAL_PER_AGE: Final = 0.1
"""The poll interval as a share of the task's age.

A young task is polled often, so that its listening port is noticed while the rollout still monitors the new version.
"""
_MAX_PORTS: Final = 8
_log = structlog.get_logger()


class StartMonitor:
    """Watches whether starting service containers listen on a port and finish initializing their new volumes.

    It sets `has_listened`, `listening_ports`, `is_initializing` and `half_initialized` in their status.
    """

    def __init__(
        self,
        records: FirstStartRecords,
        written_volumes: Callable[[Assignment], set[str]],
        network_namespace: Callable[[str], Path | None],
        is_live: Callable[[str], bool],
        clock: Clock,
    ) -> None:
        """
        Args:
            network_namespace: returns the path of a task's network namespace; None on the host's network.
            is_live: returns whether a task may still be running.
        """
        self._records = records
        self._written_volumes = written_volumes
        self._network_namespace = network_namespace
        self._is_live = is_live
        self._clock = clock

    async def before_prepare(self, tracked: TrackedTask) -> None:
        with _logging_errors(tracked):
            if names := self._volumes(tracked):
                tracked.first_start.unused_volumes |= await asyncio.to_thread(self._records.find_unused, names)

    async def before_start(self, tracked: TrackedTask) -> bool:
        """Record on each of a task's new volumes that the task is about to initialize it.

        Return True if the task is initializing a volume or has a half-initialized volume. The caller must then save and
        report the task's status.
        """
        task = tracked.assignment
        with _logging_errors(tracked):
            if names := self._volumes(tracked):
                start = FirstStart(task.id, task.version.name)
                await asyncio.to_thread(
                    self._records.begin, names, tracked.first_start.unused_volumes, start, self._is_live
                )
                progress = await asyncio.to_thread(self._records.advance, names, task.id, StartObservations())
                tracked.first_start.has_new_data = progress.has_new_data
                until = self._clock.now() + task.first_start_s if progress.unfinished else 0.0
                tracked.first_start.set_deadline(self._clock, until)
                await self.refresh(tracked)
        return bool(tracked.first_start.until or tracked.first_start.half_initialized)

    async def after_exit(self, tracked: TrackedTask, *, has_finished: bool) -> None:
        """Decide whether an exited task has initialized its new volumes. Its network namespace must still exist."""
        if not tracked.first_start.until:
            return
        with _logging_errors(tracked):
            seen = StartObservations(
                has_succeeded=has_finished or tracked.status.has_listened,
                was_ready=bool(tracked.status.ready_since),
                has_looked_up_names=await asyncio.to_thread(self._has_sent_datagrams, tracked.id),
            )
            await asyncio.to_thread(self._records.end, self._volumes(tracked), tracked.id, seen)
            await self.refresh(tracked)

    async def refresh(self, tracked: TrackedTask) -> None:
        """Record the task's volumes whose initialization has failed.

        If the user has accepted the data as it is, those failures are forgotten first.
        """
        with _logging_errors(tracked):
            names, task = self._volumes(tracked), tracked.assignment
            if task.accepts_data:
                await asyncio.to_thread(self._records.accept, names)
            tracked.first_start.half_initialized = await asyncio.to_thread(
                self._records.half_initialized, names, task.version.name
            )

    async def watch(self, tracked: TrackedTask, publish: Callable[..., None]) -> None:
        """Poll a running task until it listens on a port or ends. `publish` updates and reports the task's status."""
        task, interval_s = tracked.assignment, FIRST_INTERVAL_S
        if task.local or task.version.task.runtime is not Runtime.CONTAINER or tracked.first_start.is_observed:
            return
        tracked.first_start.is_observed = True
        is_first, pid, started_s = bool(tracked.first_start.until), tracked.status.pid, self._clock.monotonic()
        while is_first or not _is_known_server(tracked.status):
            await self._clock.sleep(interval_s)
            # After a restart in place, another `watch` call observes the new process.
            if tracked.process is not Process.RUNNING or tracked.status.pid != pid:
                return
            if not is_first and _is_known_server(tracked.status):
                return
            with _logging_errors(tracked):
                listens, ports = await self._find_listeners(tracked)
                progress = await self._advance(tracked, listens=listens) if is_first else FirstStartProgress()
                is_first, is_in_time = bool(progress.unfinished), tracked.first_start.is_in_time(self._clock)
                status, is_initializing = tracked.status, progress.has_database and is_in_time
                known = status.has_listened, status.listening_ports, status.is_initializing
                if (listens, ports, is_initializing) != known and not status.state.is_stopped:
                    publish(tracked, has_listened=listens, listening_ports=ports, is_initializing=is_initializing)
            is_urgent = is_first and tracked.first_start.is_in_time(self._clock)
            by_age_s = 0.0 if is_urgent else _INTERVAL_PER_AGE * (self._clock.monotonic() - started_s)
            interval_s = min(2 * interval_s, max(by_age_s, MAX_FIRST_START_INTERVAL_S), MAX_INTERVAL_S)

    async def _advance(self, tracked: TrackedTask, *, listens: bool) -> FirstStartProgress:
        status = tracked.status
        # A database with only a Unix socket never listens on a port, so being ready at the deadline counts as success.
        has_lasted = status.ready and not status.closed_ports and not tracked.first_start.is_in_time(self._clock)
        seen = StartObservations(has_succeeded=listens or has_lasted, was_ready=status.ready)
        progress = await asyncio.to_thread(self._records.advance, self._volumes(tracked), tracked.id, seen)
        tracked.first_start.has_new_data = tracked.first_start.has_new_data or progress.has_new_data
        return progress

    def _volumes(self, tracked: TrackedTask) -> set[str]:
        return self._written_volumes(tracked.assignment) if tracked.assignment.first_start_s else set()

    async def _find_listeners(self, tracked: TrackedTask) -> tuple[bool, tuple[int, ...]]:
        """Return whether a task has ever listened on a non-loopback address, and the ports that it listens on.

        A loopback listener does not count, because it may be the temporary server of a database's initial import.
        """
        status = tracked.status
        if status.has_listened and status.listening_ports:
            return True, status.listening_ports
        # Listing takes two threads, and many containers that start together are all polled.
        found = (
            []
            if lacks_tcp_sockets(status.pid)
            else await asyncio.to_thread(self._own_listeners, tracked.id, status.pid)
        )
        reachable = [listener for listener in found if not listener.is_loopback]
        listens = status.has_listened or bool(reachable)
        return listens, tuple(sorted({listener.port for listener in (reachable if listens else found)})[:_MAX_PORTS])

    def _own_listeners(self, task_id: str, pid: int) -> list[Listener]:
        namespace = self._network_namespace(task_id)
        found = listeners_in_session(pid) if namespace is None else open_in(namespace, tcp_listeners)
        return [listener for listener in found if listener.address != TASK_NAME_SERVER]

    def _has_sent_datagrams(self, task_id: str) -> bool:
        namespace = self._network_namespace(task_id)
        try:
            return namespace is None or open_in(namespace, sent_datagrams) > 0
        except SwarmError:  # a reboot has removed the namespace
            return False


def _is_known_server(status: TaskStatus) -> bool:
    """Return whether a task is known to listen beyond loopback, from this monitor or from the probes of its ports."""
    serves_a_port = status.ready and any(port.target_port not in status.closed_ports for port in status.host_ports)
    return serves_a_port or (status.has_listened and bool(status.listening_ports))


@contextmanager
def _logging_errors(tracked: TrackedTask) -> Iterator[None]:
    """Log errors instead of raising them. A full disk, or a lack of descriptors or threads, must not fail the task."""
    try:
        yield
    except (SwarmError, OSError, RuntimeError) as error:
        _log.warning("task_start_not_observed", task=tracked.id, error=str(error))
