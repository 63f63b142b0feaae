"""Monitoring of a service container's start: whether it listens on a port, and has initialized its new volumes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import structlog

from swarmpy.errors import SwarmError
from swarmpy.model.spec.rollout import DEFAULT_DEADLINE_S
from swarmpy.model.states import Runtime
from swarmpy.model.workload.task import TaskStatus
from swarmpy.reasons import Reason
from swarmpy.util.clock import Clock
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.dataplane.protocol import TASK_NAME_SERVER
from swarmpy.worker.health.port_wait import ExpectedPortTracker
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
_MIN_SERVER_INTERVAL_S: Final = 5.0
"""A task that listens is polled less often. It may have opened only a port for metrics so far."""
_MAX_PORTS: Final = 8
_log = structlog.get_logger()


class StartMonitor:
    """Watches whether starting service containers listen on a port and finish initializing their new volumes.

    It sets `has_listened`, `listening_ports`, `is_initializing` and `half_initialized` in their status, and
    `missing_listener` in their health.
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
                was_ready=_counts_as_ready(tracked.status),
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

    def watch(
        self,
        group: asyncio.TaskGroup,
        tracked: TrackedTask,
        publish: Callable[..., None],
        publish_readiness: Callable[[TrackedTask], None],
    ) -> None:
        """Start polling a running task. From now on, it is not ready until it listens where it is expected to.

        Args:
            publish: updates and reports the task's status.
            publish_readiness: reports the task's readiness after its `TaskHealth` has changed.
        """
        task, status, now_s = tracked.assignment, tracked.status, self._clock.monotonic()
        if task.local or task.version.task.runtime is not Runtime.CONTAINER or tracked.first_start.is_observed:
            return
        tracked.first_start.is_observed = True
        # A worker's restart must not start the wait again, or the task could miss its update's deadline.
        started_s = now_s - max(0.0, self._clock.now() - status.at)
        wait = ExpectedPortTracker((port.target for port in status.host_ports), started_s)
        if not status.ready_since:
            tracked.health.missing_listener = wait.find_problem(task.port_history, (), now_s)
        group.create_task(self._poll(tracked, wait, publish, publish_readiness))

    async def _poll(
        self,
        tracked: TrackedTask,
        wait: ExpectedPortTracker,
        publish: Callable[..., None],
        publish_readiness: Callable[[TrackedTask], None],
    ) -> None:
        """Poll a task until it ends or, if it is a server, until it is unlikely to open further ports."""
        is_first, pid, started_s = bool(tracked.first_start.until), tracked.status.pid, self._clock.monotonic()
        health, interval_s = tracked.health, FIRST_INTERVAL_S
        while True:
            await self._clock.sleep(interval_s)
            # After a restart in place, another `watch` call observes the new process.
            if tracked.process is not Process.RUNNING or tracked.status.pid != pid:
                return
            found: list[Listener] = []
            with _logging_errors(tracked):
                found = await self._find_listeners(tracked)
                is_first = await self._report(tracked, found, publish, is_first=is_first)
            now_s, reachable = self._clock.monotonic(), _reachable_ports(found)
            if health.missing_listener:
                health.missing_listener = wait.find_problem(tracked.assignment.port_history, reachable, now_s)
                publish_readiness(tracked)
            if health.missing_listener or (is_first and tracked.first_start.is_in_time(self._clock)):
                limit_s = MAX_FIRST_START_INTERVAL_S
            elif is_first or not _is_known_server(tracked.status):
                limit_s = max(_INTERVAL_PER_AGE * (now_s - started_s), MAX_FIRST_START_INTERVAL_S)
            elif now_s < started_s + DEFAULT_DEADLINE_S:
                interval_s = limit_s = max(now_s - started_s, _MIN_SERVER_INTERVAL_S)
            else:
                return
            interval_s = min(2 * interval_s, limit_s, MAX_INTERVAL_S)

    async def _report(
        self, tracked: TrackedTask, found: list[Listener], publish: Callable[..., None], *, is_first: bool
    ) -> bool:
        """Report a task's listeners and the progress of its first start. Return whether that start is unfinished.

        A loopback listener does not count, because it may be the temporary server of a database's initial import.
        """
        status, reachable = tracked.status, _reachable_ports(found)
        listens, declared = status.has_listened or bool(reachable), {port.target for port in status.host_ports}
        ports = tuple(sorted(reachable if listens else {listener.port for listener in found})[:_MAX_PORTS])
        if status.has_listened and (not reachable or tracked.is_withdrawn):  # its successor needs the earlier ports
            ports = status.listening_ports
        elif not (is_first or status.has_listened) and _is_known_server(status) and reachable <= declared:
            return False  # the managers know these ports already, and each report costs them a write
        progress = await self._advance(tracked, listens=listens) if is_first else FirstStartProgress()
        status, is_initializing = tracked.status, progress.has_database and tracked.first_start.is_in_time(self._clock)
        known = status.has_listened, status.listening_ports, status.is_initializing
        if (listens, ports, is_initializing) != known and not status.state.is_stopped:
            publish(tracked, has_listened=listens, listening_ports=ports, is_initializing=is_initializing)
        return bool(progress.unfinished)

    async def _advance(self, tracked: TrackedTask, *, listens: bool) -> FirstStartProgress:
        status = tracked.status
        # A database with only a Unix socket never listens on a port, so being ready at the deadline counts as success.
        has_lasted = status.ready and not status.closed_ports and not tracked.first_start.is_in_time(self._clock)
        seen = StartObservations(has_succeeded=listens or has_lasted, was_ready=_counts_as_ready(status))
        progress = await asyncio.to_thread(self._records.advance, self._volumes(tracked), tracked.id, seen)
        tracked.first_start.has_new_data = tracked.first_start.has_new_data or progress.has_new_data
        return progress

    def _volumes(self, tracked: TrackedTask) -> set[str]:
        return self._written_volumes(tracked.assignment) if tracked.assignment.first_start_s else set()

    async def _find_listeners(self, tracked: TrackedTask) -> list[Listener]:
        # Listing takes two threads, and many containers that start together are all polled.
        pid = tracked.status.pid
        return [] if lacks_tcp_sockets(pid) else await asyncio.to_thread(self._own_listeners, tracked.id, pid)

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


def _reachable_ports(listeners: list[Listener]) -> set[int]:
    return {listener.port for listener in listeners if not listener.is_loopback}


def _counts_as_ready(status: TaskStatus) -> bool:
    """Return whether a task has passed its own checks. A wait for a listener says nothing about its volumes."""
    return bool(status.ready_since) or status.reason == Reason.AWAITS_LISTENER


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
