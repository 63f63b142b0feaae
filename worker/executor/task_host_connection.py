"""The worker's persistent connection to the task host, the process that starts and monitors process tasks.

The worker sends requests over it, and receives process lists and exit events.
"""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import Awaitable, Callable
from typing import Final, Protocol

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.util.backoff import full_jitter_s
from swarmpy.util.clock import Clock
from swarmpy.worker.executor.protocol import ExecutorListener, ExistingTaskProcess, StartedProcess, TaskExitResult
from swarmpy.worker.taskhost.client import ExecRequest, ExecResult, StartRequest, TaskExit, TaskInfo
from swarmpy.worker.taskhost.client import StartResponse as HostStarted

EXIT_STATUS_LOST: Final = "exit status lost: the task host was killed"
_RETRY_BASE_S: Final = 0.02
_RETRY_CAP_S: Final = 1.0
_REQUEST_TIMEOUT_S: Final = 1.0
_log = structlog.get_logger()


class TaskHost(Protocol):
    """A connection to the task host, implemented by `swarmpy.worker.taskhost.client.TaskHostClient`."""

    closed: asyncio.Event

    async def start(self, request: StartRequest) -> HostStarted: ...
    async def signal(self, task_id: str, signum: int) -> bool: ...
    async def tasks(self) -> list[TaskInfo]: ...
    async def hold(self, task_id: str) -> None: ...
    async def holds_run_fifos(self) -> bool: ...
    async def forget(self, task_id: str) -> None: ...
    async def subscribe(self) -> None: ...
    async def exec(self, request: ExecRequest) -> ExecResult: ...
    async def close(self) -> None: ...


Connect = Callable[[Callable[[TaskExit], None]], Awaitable[TaskHost]]


class TaskHostConnection:
    """Maintains one connection to the task host, reconnecting with backoff.

    Attributes:
        holds_run_fifos: whether the task host of the latest connection holds FIFOs under `run/`.
    """

    def __init__(self, connect: Connect, clock: Clock, rng: random.Random) -> None:
        """
        Args:
            connect: opens a connection that reports exits to the given callback, or raises `SwarmError` UNAVAILABLE.
        """
        self._connect = connect
        self._clock = clock
        self._rng = rng
        self._host: TaskHost | None = None
        self.holds_run_fifos = False

    @property
    def host(self) -> TaskHost:
        """The current connection.

        Raises:
            SwarmError: UNAVAILABLE while reconnecting.
        """
        if self._host is None or self._host.closed.is_set():
            raise SwarmError(Code.UNAVAILABLE, "the task host is not connected; swarmpyd is starting it")
        return self._host

    async def hold(self, task_id: str) -> None:
        """Ask the task host to hold a container's output FIFOs open, so that output survives a worker restart.

        It does no harm if the task host is down, because a restarted task host holds open all FIFOs that it finds.
        """
        await self._request_best_effort(lambda host: host.hold(task_id))

    async def release(self, task_id: str) -> None:
        """Ask the task host to release a container's FIFOs, after its output has been read to the end."""
        await self._request_best_effort(lambda host: host.forget(task_id))

    async def _request_best_effort(self, request: Callable[[TaskHost], Awaitable[None]]) -> None:
        """Send a best-effort request with a short timeout, so that it cannot block or fail a container."""
        try:
            async with asyncio.timeout(_REQUEST_TIMEOUT_S):
                await request(self.host)
        except (SwarmError, TimeoutError) as error:
            _log.info("task_host_request_failed", reason=str(error))

    async def run(self, listener: ExecutorListener, describe: Callable[[str, TaskExit], TaskExitResult]) -> None:
        """Stay connected until cancelled.

        Args:
            describe: converts the task host's exit event to a `TaskExitResult` with details for users.
        """
        failures = 0
        while True:
            try:
                await self._session(listener, describe)
                failures = 0
            except SwarmError as error:
                failures += 1
                if failures == 1:
                    _log.warning("task_host_unavailable", error=error.message)
            delay_s = full_jitter_s(failures + 1, self._rng, base_s=_RETRY_BASE_S, cap_s=_RETRY_CAP_S)
            await self._clock.sleep(max(0.001, delay_s))

    async def _session(self, listener: ExecutorListener, describe: Callable[[str, TaskExit], TaskExitResult]) -> None:
        host = await self._connect(lambda e: listener.exited(e.id, describe(e.id, e)))
        try:
            self.holds_run_fifos = await host.holds_run_fifos()
            rows = await host.tasks()
            self._host = host
            listener.inventory({row.id: _inventory_entry(row, describe) for row in rows})
            await host.subscribe()
            await host.closed.wait()
        finally:
            self._host = None
            await host.close()


def _inventory_entry(row: TaskInfo, describe: Callable[[str, TaskExit], TaskExitResult]) -> ExistingTaskProcess:
    ended = describe(row.id, row.exit) if row.exit is not None else None
    return ExistingTaskProcess(StartedProcess(row.pid, row.start_time), ended)


def to_exit(ended: TaskExit) -> TaskExitResult:
    """Convert the task host's exit event to a `TaskExitResult`."""
    if ended.status is None or ended.lost:
        return TaskExitResult.lost(ended.at_s, EXIT_STATUS_LOST)
    return TaskExitResult(os.waitstatus_to_exitcode(ended.status), ended.at_s)
