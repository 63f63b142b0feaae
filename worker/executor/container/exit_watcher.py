"""The containerd event subscription: lists all containers after each (re)connection, then reports their exits."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

import structlog

from swarmpy.errors import SwarmError
from swarmpy.util.aio.cancellation import raise_if_cancelled
from swarmpy.util.backoff import full_jitter_s
from swarmpy.util.clock import Clock
from swarmpy.worker.containerd.task_list import list_with_statuses
from swarmpy.worker.containerd.types import Process, ProcessExit, ProcessStatus, TaskExit
from swarmpy.worker.executor.container.protocols import ContainerdClient
from swarmpy.worker.executor.protocol import ExecutorListener, ExistingTaskProcess, StartedProcess, TaskExitResult

_FILTER: Final = 'topic=="/tasks/exit"'
_RETRY_BASE_S: Final = 0.02
_RETRY_CAP_S: Final = 1.0
_log = structlog.get_logger()

DescribeExit = Callable[[str, ProcessExit], Awaitable[TaskExitResult]]
"""Converts containerd's exit status to a `TaskExitResult` with details for users."""


class ContainerExitWatcher:
    """Reports the existing containers of one containerd namespace, and then their exits, to a listener."""

    def __init__(
        self,
        client: ContainerdClient,
        clock: Clock,
        rng: random.Random,
        start_time: Callable[[int], int],
        describe: DescribeExit,
    ) -> None:
        """
        Args:
            start_time: returns the start time of a process in clock ticks since boot, 0 if it is gone.
        """
        self._client = client
        self._clock = clock
        self._rng = rng
        self._start_time = start_time
        self._describe = describe
        self._pids: dict[str, int] = {}
        # Processes that started after the current container listing began. The listing may lack them.
        self._recent_pids: dict[str, int] = {}

    def track(self, task_id: str, pid: int) -> None:
        """Record a container's PID. Exits of other PIDs belong to an earlier start and are ignored."""
        self._pids[task_id] = self._recent_pids[task_id] = pid

    @property
    def pids(self) -> Mapping[str, int]:
        """The main process of each started container; 0 if its shim did not respond."""
        return self._pids

    def erase(self, task_id: str) -> None:
        self._pids.pop(task_id, None)
        self._recent_pids.pop(task_id, None)

    async def run(self, listener: ExecutorListener) -> None:
        """Watch until cancelled, reconnecting to containerd with backoff."""
        failures = 0
        async with asyncio.TaskGroup() as group:
            while True:
                try:
                    await self._session(listener, group)
                    failures = 0
                except SwarmError as error:
                    raise_if_cancelled()
                    failures += 1
                    if failures == 1:
                        _log.warning("containerd_unreachable", error=error.message)
                delay_s = full_jitter_s(failures + 1, self._rng, base_s=_RETRY_BASE_S, cap_s=_RETRY_CAP_S)
                await self._clock.sleep(max(0.001, delay_s))

    async def _session(self, listener: ExecutorListener, group: asyncio.TaskGroup) -> None:
        async with self._client.events.subscribe(_FILTER) as events:
            # List after subscribing, so that no exit is missed.
            self._recent_pids.clear()
            processes = await list_with_statuses(self._client.tasks.list, self._clock)
            started = [p for p in processes if p.status is not ProcessStatus.CREATED]
            listed = {p.container_id: p.pid for p in started if p.pid or p.container_id not in self._pids}
            self._pids.update(listed | self._recent_pids)
            found = {p.container_id: await self._inventory_entry(p) for p in started}
            listener.inventory(found | self._started_since_inventory(found))
            async for event in events:
                if isinstance(event, TaskExit) and not event.exec_id and self._is_known(event):
                    exited = ProcessExit(event.status, event.at_s)
                    group.create_task(self.report_exit(listener, event.container_id, exited))

    def _started_since_inventory(self, found: Mapping[str, ExistingTaskProcess]) -> dict[str, ExistingTaskProcess]:
        """Return the processes that were started while containers were being listed, and are missing from that list.

        For a restarted container, the list may have the old process, which may have exited.
        """
        listed_pids = {task_id: container.started.pid for task_id, container in found.items()}
        missing = {task_id: pid for task_id, pid in self._recent_pids.items() if listed_pids.get(task_id) != pid}
        return {
            task_id: ExistingTaskProcess(StartedProcess(pid, self._start_time(pid))) for task_id, pid in missing.items()
        }

    async def report_exit(self, listener: ExecutorListener, task_id: str, exited: ProcessExit) -> None:
        """Report one exit to the listener."""
        listener.exited(task_id, await self._describe(task_id, exited))

    def _is_known(self, event: TaskExit) -> bool:
        """Return whether the exit belongs to the container's recorded process.

        A PID of 0 on either side counts as a match. The exit event has no PID if the shim was killed, and no PID is
        recorded if the shim was unresponsive.
        """
        pid = self._pids.get(event.container_id)
        return pid is not None and (event.pid in (pid, 0) or not pid)

    async def _inventory_entry(self, process: Process) -> ExistingTaskProcess:
        started = StartedProcess(process.pid, self._start_time(process.pid))
        if process.status is not ProcessStatus.STOPPED:
            return ExistingTaskProcess(started)
        exited = process.exited or ProcessExit(0, self._clock.now())
        return ExistingTaskProcess(started, await self._describe(process.container_id, exited))
