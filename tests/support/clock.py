"""Time in unit tests: a clock that only moves when a test advances it, and `settle()`, which runs what is ready."""

from __future__ import annotations

import asyncio
import heapq
import itertools
import os
import selectors
import threading
import time
from collections.abc import Callable, Coroutine
from concurrent.futures import Executor
from typing import Any, Final, TypeVar

import uvloop

from swarmpy.linux import proc

MAX_BUSY_ITERATIONS: Final = 100_000
THREAD_GRACE_S: Final = 0.25
_THREAD_POLL_S: Final = 0.01
_UVLOOP_ITERATIONS: Final = 50

T = TypeVar("T")


class FakeClock:
    """A heap of sleepers that `advance()` wakes in order of their deadlines."""

    def __init__(self, start_s: float = 1000.0) -> None:
        self._now_s = start_s
        self._ahead_s = 0.0
        self._order = itertools.count()
        self._sleepers: list[tuple[float, int, asyncio.Future[None]]] = []
        self._sleeper_added = asyncio.Event()

    def now(self) -> float:
        return self._now_s + self._ahead_s

    def shift_wall_clock(self, by_s: float) -> None:
        """Step the wall clock, as an operator or NTP would, without changing monotonic time."""
        self._ahead_s += by_s

    def monotonic(self) -> float:
        return self._now_s

    def has_sleepers(self) -> bool:
        return any(not woken.done() for _, _, woken in self._sleepers)

    async def sleep(self, delay_s: float) -> None:
        if delay_s <= 0:
            await asyncio.sleep(0)
            return
        woken: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        heapq.heappush(self._sleepers, (self._now_s + delay_s, next(self._order), woken))
        self._sleeper_added.set()
        await woken

    async def run_until_complete(self, work: Coroutine[Any, Any, T]) -> T:
        """Run `work` to completion, advancing time whenever a task sleeps. Time stands still while it only waits for
        I/O.
        """
        task = asyncio.ensure_future(work)
        task.add_done_callback(lambda _: self._sleeper_added.set())
        try:
            while not task.done():
                if self._sleepers:
                    await self.advance(self._sleepers[0][0] - self._now_s)
                else:
                    self._sleeper_added.clear()
                    await self._sleeper_added.wait()
        finally:
            task.cancel()
        return await task

    async def advance(self, seconds: float) -> None:
        """Advance time by `seconds`, letting each sleeper run before the next is woken."""
        end_s = self._now_s + seconds
        await settle()
        while self._sleepers and self._sleepers[0][0] <= end_s:
            at_s, _, woken = heapq.heappop(self._sleepers)
            self._now_s = max(self._now_s, at_s)
            if not woken.done():
                woken.set_result(None)
            await settle()
        self._now_s = end_s
        await settle()


async def settle() -> None:
    """Run the event loop until it is idle, without advancing time.

    The loop is idle when no callback is ready, no timer is due, no socket has an event and no `to_thread` call is
    running. Tests block threads on purpose, so after `THREAD_GRACE_S` a call counts only while some thread is waiting
    for the CPU or the disk, or using it.

    uvloop cannot report that it is idle, so it runs a fixed number of iterations. Every test that runs on uvloop also
    runs on an `IdleAwareLoop`.

    Raises:
        AssertionError: the loop is still busy after `MAX_BUSY_ITERATIONS`.
    """
    loop = asyncio.get_running_loop()
    if isinstance(loop, uvloop.Loop):
        await run_iterations(_UVLOOP_ITERATIONS)
        return
    assert isinstance(loop, IdleAwareLoop), "settle() needs asyncio.Runner(loop_factory=IdleAwareLoop)"
    await loop.idle()


async def run_iterations(count: int) -> None:
    """Yield to the event loop `count` times, to interleave with work that is still in progress."""
    for _ in range(count):
        await asyncio.sleep(0)


class IdleAwareLoop(asyncio.SelectorEventLoop):
    """The standard event loop, with a way to wait until it has nothing to do."""

    def __init__(self) -> None:
        self._idle_selector = _IdleSelector()
        super().__init__(self._idle_selector)

    def idle(self) -> asyncio.Future[None]:
        """Return a future that completes when the loop would otherwise block."""
        waiter = self.create_future()
        self._idle_selector.waiters[waiter] = 0
        return waiter

    def run_in_executor(self, executor: Executor | None, func: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:
        call = super().run_in_executor(executor, func, *args)
        if call.done():
            # Since Python 3.13, a quick thread can finish the call this early. Awaiting it would then not yield, and
            # the order of a test's tasks would depend on the kernel's scheduler.
            return self.create_task(asyncio.wait_for(call, None))
        self._idle_selector.thread_deadlines_s[call] = time.monotonic() + THREAD_GRACE_S
        call.add_done_callback(self._idle_selector.thread_deadlines_s.pop)
        return call


class _IdleSelector(selectors.DefaultSelector):
    """A selector that wakes its waiters instead of blocking.

    An event loop selects once per iteration, with a timeout of 0 if it has a callback to run. Any other timeout means
    that only I/O or the passage of time can give it work.

    Attributes:
        waiters: for each waiter, the number of iterations it has waited.
        thread_deadlines_s: for each call running in a thread, when its grace period ends.
    """

    def __init__(self) -> None:
        super().__init__()
        self.waiters: dict[asyncio.Future[None], int] = {}
        self.thread_deadlines_s: dict[asyncio.Future[Any], float] = {}

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if not self.waiters:
            return super().select(timeout)
        grace_s = max(0.0, max(self.thread_deadlines_s.values(), default=0.0) - time.monotonic())
        if self.thread_deadlines_s and not grace_s and timeout != 0 and _is_another_thread_busy():
            grace_s = _THREAD_POLL_S
        events = super().select(grace_s if timeout is None else min(timeout, grace_s))
        is_idle = timeout != 0 and not events and not grace_s
        for waiter, iterations in list(self.waiters.items()):
            del self.waiters[waiter]
            if waiter.cancelled():
                continue
            if is_idle:
                waiter.set_result(None)
            elif iterations < MAX_BUSY_ITERATIONS:
                self.waiters[waiter] = iterations + 1
            else:
                waiter.set_exception(_never_idle())
        return events


def _is_another_thread_busy() -> bool:
    """Return whether the kernel lists another Python thread as runnable (R) or in disk I/O (D)."""
    others = (thread for thread in threading.enumerate() if thread is not threading.current_thread())
    stats = (proc.read(os.getpid(), f"task/{thread.native_id}/stat") for thread in others)
    return any(stat.rpartition(b") ")[2].startswith((b"R", b"D")) for stat in stats)


def _never_idle() -> AssertionError:
    tasks = "".join(f"\n  {task!r}" for task in asyncio.all_tasks())
    return AssertionError(
        f"the event loop is still busy after {MAX_BUSY_ITERATIONS} iterations; one of these tasks never waits:{tasks}"
    )
