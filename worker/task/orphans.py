"""Cleanup of orphaned processes that belong to no known task."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any, Final

import structlog

from swarmpy.errors import SwarmError
from swarmpy.util.clock import Clock
from swarmpy.util.retry import retry
from swarmpy.worker.executor.protocol import Executor
from swarmpy.worker.task.error_boundary import error_boundary

RETRY_DELAY_S: Final = 5.0
_log = structlog.get_logger()


class OrphanProcessReaper:
    """Stops orphaned processes and tracks their task IDs while doing so."""

    def __init__(self, grace_s: float, clock: Clock) -> None:
        """
        Args:
            grace_s: how long to wait for a process to exit after each signal.
        """
        self._grace_s = grace_s
        self._clock = clock
        self._exit_events: dict[str, asyncio.Event] = {}

    def __contains__(self, task_id: str) -> bool:
        return task_id in self._exit_events

    def exited(self, task_id: str) -> None:
        """Record a process exit. IDs that are not orphans are ignored."""
        if task_id in self._exit_events:
            self._exit_events[task_id].set()

    def reap(self, executor: Executor, task_id: str, *, ended: bool) -> Coroutine[Any, Any, None]:
        """Register an orphan now, and return a coroutine that stops it (unless `ended`) and removes it."""
        self._exit_events[task_id] = asyncio.Event()
        return self._reap(executor, task_id, self._exit_events[task_id], ended=ended)

    async def _reap(self, executor: Executor, task_id: str, exit_event: asyncio.Event, *, ended: bool) -> None:
        _log.warning("stopping_orphan_process", task=task_id)

        def report(error: SwarmError) -> None:
            _log.warning("orphan_process_stop_failed", task=task_id, error=error.message)

        try:
            # Retry here. The executor lists its processes again only after a reconnect, and a request can time out
            # without one, so nothing else may find this orphan.
            await retry(
                lambda: self._stop_and_remove(executor, task_id, exit_event, ended=ended),
                self._clock,
                when=lambda error: error.retryable,
                delay_s=RETRY_DELAY_S,
                on_retry=report,
            )
        except SwarmError as error:
            report(error)
        finally:
            del self._exit_events[task_id]

    async def _stop_and_remove(
        self, executor: Executor, task_id: str, exit_event: asyncio.Event, *, ended: bool
    ) -> None:
        for number in (signal.SIGTERM, signal.SIGKILL):
            if ended or exit_event.is_set():
                break
            with error_boundary(f"signal orphaned task {task_id}"):
                await executor.signal(task_id, number)
            with suppress(TimeoutError):
                async with asyncio.timeout(self._grace_s):
                    await exit_event.wait()
        with error_boundary(f"remove orphaned task {task_id}"):
            await executor.remove(task_id)
