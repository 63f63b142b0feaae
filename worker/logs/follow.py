"""Asynchronous reading of a task's log, optionally following new output."""

from __future__ import annotations

import asyncio
import errno
import math
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import aclosing
from dataclasses import dataclass
from functools import partial
from typing import Final

from swarmpy.errors import SwarmError
from swarmpy.worker.logs.format import LogLine, Stream
from swarmpy.worker.logs.reader import MAX_BATCH_LINES, LogCursor, read_remaining
from swarmpy.worker.logs.store import LogStore

_STREAM: Final = {stream.value: stream for stream in Stream}
MAX_BATCH_BYTES: Final = 64 * 1024
MAX_BLOCKS_IN_THREAD: Final = 16
"""The number of log blocks (1 MiB in total) that are read in a thread. A subprocess reads the rest of a long log."""


@dataclass(frozen=True, slots=True)
class LogRange:
    """The range of lines to read. `tail` is None for all; `since` and `until` are Unix times, 0 for no bound."""

    follow: bool = False
    tail: int | None = None
    since: float = 0.0
    until: float = 0.0


FULL_RANGE: Final = LogRange()


async def read_log(
    store: LogStore, task_id: str, log_range: LogRange, is_live: Callable[[str], bool], changed: asyncio.Event
) -> AsyncGenerator[tuple[LogLine, ...]]:
    """Yield a task's log lines in batches that fit in one message. With `follow`, continue until the log ends.

    Args:
        is_live: returns whether the log may still grow.
        changed: the caller sets it whenever the result of `is_live` may have changed.

    Raises:
        OSError: if the log cannot be read.
    """
    until = log_range.until or math.inf
    cursor = LogCursor(store.locate(task_id), tail=log_range.tail, since=log_range.since, until=until)
    registered: list[list[Callable[[], None]]] = []
    try:
        while True:
            # Check before reading, so that output written just before the exit is not missed.
            live = is_live(task_id)
            if not live:
                await store.wait_until_finished(task_id)
            listeners = store.listeners(task_id)
            if not any(listeners is known for known in registered):
                listeners.append(changed.set)
                registered.append(listeners)
            pieces = 0
            while (lines := await store.read_executor.run(cursor.read)) is not None:
                for part in split_batches(lines):
                    yield part
                pieces += 1
                if pieces >= MAX_BLOCKS_IN_THREAD and not store.processes.is_busy:
                    break
            if lines is not None:
                async with aclosing(store.processes.stream(partial(read_remaining, cursor))) as values:
                    async for value in values:
                        if isinstance(value, LogCursor):
                            store.read_executor.submit(cursor.close)
                            cursor = value
                        else:
                            for part in split_batches(
                                [LogLine(at, _STREAM[stream], data) for at, stream, data in value]
                            ):
                                yield part
            if cursor.move_to(store.locate(task_id)):
                continue
            if not (live and log_range.follow) or cursor.ended:
                return
            await changed.wait()
            changed.clear()
    except SwarmError as error:
        raise OSError(errno.EIO, error.message) from error
    finally:
        for listeners in registered:
            listeners.remove(changed.set)
        store.read_executor.submit(cursor.close)


def split_batches(lines: list[LogLine]) -> Iterator[tuple[LogLine, ...]]:
    """Split lines into batches of at most 256 lines and 64 KiB. A larger line gets its own batch."""
    part: list[LogLine] = []
    size = 0
    for line in lines:
        if part and (len(part) == MAX_BATCH_LINES or size + len(line.data) > MAX_BATCH_BYTES):
            yield tuple(part)
            part, size = [], 0
        part.append(line)
        size += len(line.data)
    if part:
        yield tuple(part)
