"""Serves the manager's log subscriptions by streaming task logs in chunks, with backpressure."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncGenerator, Awaitable, Callable, Coroutine, Mapping
from contextlib import aclosing
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, Final

import structlog

from swarmpy.model.logs.search import LogContext
from swarmpy.worker.logs.context import ContextWindow
from swarmpy.worker.logs.follow import FULL_RANGE, LogRange, read_log, split_batches
from swarmpy.worker.logs.format import LogLine
from swarmpy.worker.logs.matching import line_filter, whole_lines
from swarmpy.worker.logs.store import LogStore

MAX_SUBSCRIPTIONS: Final = 64
_log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class Subscription:
    """A request for the logs of some tasks.

    `extent` is the range of lines to read. A task that has an entry in `since` starts at that time instead.
    """

    id: str
    task_ids: tuple[str, ...]
    extent: LogRange = FULL_RANGE
    since: Mapping[str, float] = field(default_factory=dict)
    grep: str = ""
    stderr_only: bool = False
    context: LogContext | None = None

    def range_for(self, task_id: str) -> LogRange:
        since = self.since.get(task_id, 0.0)
        return replace(self.extent, tail=None, since=since) if since else self.extent

    def select(self, lines: tuple[LogLine, ...], window: ContextWindow | None) -> list[LogLine]:
        """Return the matches among a task's next lines, with their context lines if `window` is given."""
        matches = line_filter(self.grep, stderr_only=self.stderr_only).select(lines)
        if window is None:
            return matches
        matching = set(matches)
        return window.feed((line, line in matching) for line in whole_lines(lines))


@dataclass(frozen=True, slots=True)
class LogChunk:
    """A batch of one task's lines. `done` marks a subscription's last chunk; `problem` explains missing lines."""

    subscription_id: str
    task_id: str = ""
    lines: tuple[LogLine, ...] = ()
    done: bool = False
    problem: str = ""


@dataclass(slots=True)
class _ActiveSubscription:
    """An active subscription: its task ids, the task group of their readers, and the asyncio task that runs it."""

    task_ids: set[str]
    group: asyncio.TaskGroup | None
    runner: asyncio.Task[None] | None = None


class LogSubscriptions:
    """The log subscriptions of one session with a manager. They end with the session."""

    def __init__(
        self,
        store: LogStore,
        is_live: Callable[[str], bool],
        send: Callable[[LogChunk], Awaitable[None]],
        group: asyncio.TaskGroup,
    ) -> None:
        """
        Args:
            is_live: returns whether a task is on this node and not stopped, so that its log may still grow.
            send: sends a chunk, waiting if the buffer is full.
            group: runs the readers.
        """
        self._store = store
        self._is_live = is_live
        self._send = send
        self._group = group
        self._running: dict[str, _ActiveSubscription] = {}
        self._tasks: set[asyncio.Task[None]] = set()  # includes those still waiting to send their last chunk

    def start(self, subscription: Subscription) -> None:
        """Start serving a subscription. If it is already active, add any tasks that are new to it."""
        reading = self._running.get(subscription.id)
        if reading is None and len(self._running) >= MAX_SUBSCRIPTIONS:
            self._spawn(self._refuse(subscription.id))
        elif reading is None:
            reading = self._running[subscription.id] = _ActiveSubscription(set(), None)
            reading.runner = self._spawn(self._serve(subscription, reading))
        elif reading.group is not None:
            self._read_all(subscription, reading, reading.group)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = self._group.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def cancel(self, subscription_id: str) -> None:
        """Stop serving a subscription. No more chunks are sent for it."""
        reading = self._running.pop(subscription_id, None)
        if reading is not None and reading.runner is not None:
            reading.runner.cancel()

    def close(self) -> None:
        """Cancel all subscriptions when the session ends."""
        self._running.clear()
        for task in self._tasks:
            task.cancel()

    async def _refuse(self, subscription_id: str) -> None:
        problem = f"this node is already serving {MAX_SUBSCRIPTIONS} log readers; stop some of them"
        await self._send(LogChunk(subscription_id, done=True, problem=problem))

    async def _serve(self, subscription: Subscription, reading: _ActiveSubscription) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                reading.group = group
                self._read_all(subscription, reading, group)
        finally:
            # Unregister before sending `done`, which may block, so that later requests start a new subscription.
            if self._running.get(subscription.id) is reading:
                self._running.pop(subscription.id)
        await self._send(LogChunk(subscription.id, done=True))

    def _read_all(self, subscription: Subscription, reading: _ActiveSubscription, group: asyncio.TaskGroup) -> None:
        for task_id in subscription.task_ids:
            if task_id not in reading.task_ids:
                reading.task_ids.add(task_id)
                group.create_task(self._serve_task(subscription, task_id))

    async def _serve_task(self, subscription: Subscription, task_id: str) -> None:
        if not self._is_live(task_id) and not self._store.locate(task_id).is_dir():
            # A subscription that is resumed (`since` is set) also lists tasks that have been removed. Such a task has
            # no log if it wrote nothing, so a missing log is not reported then.
            if not subscription.since.get(task_id):
                problem = f"task {task_id} has no log on this node"
                await self._send(LogChunk(subscription.id, task_id, problem=problem))
            return
        try:
            async with aclosing(self._selected_lines(subscription, task_id)) as parts:
                async for part in parts:
                    await self._send(LogChunk(subscription.id, task_id, part))
        except ValueError as error:
            await self._send(LogChunk(subscription.id, task_id, problem=str(error)))
        except OSError as error:
            _log.warning("log_read_failed", task=task_id, error=str(error))
            problem = f"the log of task {task_id} cannot be read: {error.strerror}"
            await self._send(LogChunk(subscription.id, task_id, problem=problem))

    async def _selected_lines(self, subscription: Subscription, task_id: str) -> AsyncGenerator[tuple[LogLine, ...]]:
        extent, window = subscription.range_for(task_id), None
        if subscription.context is not None:
            window = ContextWindow(subscription.context)
            if subscription.context.since < extent.since:
                until = math.nextafter(extent.since, 0)
                lookback = LogRange(tail=window.lookback_lines, since=subscription.context.since, until=until)
                async with aclosing(self._read(subscription, task_id, lookback, window)) as parts:
                    async for _ in parts:
                        pass  # the client already has these lines; they only fill the context window
        async with aclosing(self._read(subscription, task_id, extent, window)) as parts:
            async for part in parts:
                yield part

    async def _read(
        self, subscription: Subscription, task_id: str, extent: LogRange, window: ContextWindow | None
    ) -> AsyncGenerator[tuple[LogLine, ...]]:
        async with aclosing(read_log(self._store, task_id, extent, self._is_live, asyncio.Event())) as parts:
            async for lines in parts:
                if subscription.grep or subscription.stderr_only:
                    selected = await self._store.read_executor.run(partial(subscription.select, lines, window))
                    for part in split_batches(selected):
                        yield part
                else:
                    yield lines
