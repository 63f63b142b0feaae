"""Limits that keep one kind of work from starving the rest: long loops, CPU-bound starts, and large directory trees."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager
from functools import partial
from typing import Final, ParamSpec, TypeVar

from swarmpy.util.aio.cancellation import run_to_completion
from swarmpy.util.aio.dedicated_thread import run_in_dedicated_thread

TIME_SLICE_S: Final = 0.002
_T = TypeVar("_T")

MAX_THREADS: Final = 4
MAX_SHARED_THREADS: Final = 32
"""The size of the event loop's thread pool. A stalled disk blocks a thread for each write that has begun, and network
updates need the remaining threads. A thread is started only if all others are busy."""
_P = ParamSpec("_P")
_threads: Final = ThreadPoolExecutor(MAX_THREADS, thread_name_prefix="trees")


async def iterate_cooperatively(items: Iterable[_T], max_s: float = TIME_SLICE_S) -> AsyncGenerator[_T]:
    """Yield items, pausing for one event loop iteration after every `max_s` seconds of processing."""
    started_s = time.perf_counter()
    for item in items:
        yield item
        if time.perf_counter() - started_s > max_s:
            await asyncio.sleep(0)
            started_s = time.perf_counter()


class ExpiringSemaphore:
    """A semaphore with `limit` slots, each released automatically after `expiry_s` seconds.

    A slow operation keeps running but lets the next one start. One that hangs, on an unreachable file server or an
    unkillable process, therefore does not block the others.
    """

    def __init__(self, limit: int, expiry_s: float) -> None:
        self._slots = asyncio.Semaphore(limit)
        self._expiry_s = expiry_s

    @asynccontextmanager
    async def acquire(self) -> AsyncIterator[ExitStack]:
        """Acquire a slot. It is released when the context exits or the yielded stack is closed."""
        await self._slots.acquire()
        with ExitStack() as slot:
            slot.callback(self._slots.release)
            timer = asyncio.get_running_loop().call_later(self._expiry_s, slot.close)
            slot.callback(timer.cancel)
            yield slot


async def run_tree_operation(work: Callable[_P, _T], *args: _P.args, **kwargs: _P.kwargs) -> _T:
    """Run `work`, which removes, copies or scans a directory tree, in a dedicated thread pool. Return its result."""
    return await asyncio.get_running_loop().run_in_executor(_threads, partial(work, *args, **kwargs))


async def run_disk_write(work: Callable[_P, _T], *args: _P.args, **kwargs: _P.kwargs) -> _T:
    """Run `work`, which writes a task's files, in a thread of its own, so that a stalled disk blocks nothing else.

    Cancelling waits for it, because the task's cleanup must not run beside it.
    """
    return await run_to_completion(run_in_dedicated_thread(partial(work, *args, **kwargs)))
