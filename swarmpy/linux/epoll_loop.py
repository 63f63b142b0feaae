"""A small epoll event loop with I/O callbacks, timers, signals and end-of-iteration hooks.

asyncio would cost each process 7 MB more, and its child watchers conflict with our own reaping.
"""

from __future__ import annotations

import contextlib
import heapq
import os
import select
import signal
import time

TYPE_CHECKING = False  # `typing` itself is not imported at run time: it costs memory here
if TYPE_CHECKING:
    from collections.abc import Callable

READ = select.EPOLLIN
WRITE = select.EPOLLOUT


class Timer:
    """A scheduled callback that can be cancelled."""

    __slots__ = ("at_s", "callback", "order")

    def __init__(self, at_s: float, order: int, call: Callable[[], None]) -> None:
        self.at_s = at_s
        self.order = order
        self.callback: Callable[[], None] | None = call

    def __lt__(self, other: Timer) -> bool:
        return (self.at_s, self.order) < (other.at_s, other.order)

    def cancel(self) -> None:
        self.callback = None


class Loop:
    """Runs callbacks in one thread until `stop()`. Callbacks must not block.

    Each iteration waits, then handles signals and ready descriptors, due timers, `call_soon` callbacks, and finally
    `call_each_iteration` callbacks. These run last, so they can batch an iteration's work, such as into one fsync.
    """

    def __init__(self, monotonic: Callable[[], float] = time.monotonic) -> None:
        self.monotonic = monotonic
        self._epoll = select.epoll()
        self._callbacks: dict[int, Callable[[int], None]] = {}
        self._timers: list[Timer] = []
        self._order = 0
        self._soon: list[Callable[[], None]] = []
        self._iteration_callbacks: list[Callable[[], None]] = []
        self._signals: dict[int, Callable[[], None]] = {}
        self._wakeup_read = -1
        self._wakeup_write = -1
        self._stopping = False

    def add(self, fd: int, events: int, call: Callable[[int], None]) -> None:
        """Call `call(ready events)` whenever `fd` is ready for `events`, errors and hang-ups included."""
        self._epoll.register(fd, events)
        self._callbacks[fd] = call

    def modify(self, fd: int, events: int) -> None:
        """Change the events to wait for on `fd`."""
        self._epoll.modify(fd, events)

    def remove(self, fd: int) -> None:
        """Unregister `fd`, which must still be open."""
        if self._callbacks.pop(fd, None) is not None:
            self._epoll.unregister(fd)

    def call_later(self, delay_s: float, call: Callable[[], None]) -> Timer:
        """Call `call` once, `delay_s` seconds from now."""
        self._order += 1
        timer = Timer(self.monotonic() + delay_s, self._order, call)
        heapq.heappush(self._timers, timer)
        return timer

    def call_soon(self, call: Callable[[], None]) -> None:
        """Call `call` after handling the descriptors that are ready now."""
        self._soon.append(call)

    def call_each_iteration(self, call: Callable[[], None]) -> None:
        """Call `call` at the end of every loop iteration."""
        self._iteration_callbacks.append(call)

    def on_signal(self, signum: int, call: Callable[[], None]) -> None:
        """Call `call` from the loop, rather than from the signal handler, when the signal arrives."""
        if self._wakeup_read < 0:
            self._wakeup_read, self._wakeup_write = os.pipe2(os.O_NONBLOCK | os.O_CLOEXEC)
            self.add(self._wakeup_read, READ, self._dispatch_signals)
            signal.set_wakeup_fd(self._wakeup_write, warn_on_full_buffer=False)
        self._signals[signum] = call
        signal.signal(signum, _noop_signal_handler)
        # The parent process may have blocked the signal, and signal masks are inherited.
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signum})

    def _dispatch_signals(self, _events: int) -> None:
        numbers = b""
        with contextlib.suppress(BlockingIOError):
            numbers = os.read(self._wakeup_read, 4096)
        for number in sorted(set(numbers)):
            if callback := self._signals.get(number):
                callback()

    def run(self) -> None:
        """Run until `stop()`."""
        while not self._stopping:
            self.run_once()

    def run_once(self) -> None:
        """Run one iteration of the loop."""
        for fd, events in self._epoll.poll(self._poll_timeout_s()):
            if callback := self._callbacks.get(fd):
                callback(events)
        now_s = self.monotonic()
        while self._timers and self._timers[0].at_s <= now_s:
            if due := heapq.heappop(self._timers).callback:
                due()
        deferred, self._soon = self._soon, []
        for later in deferred:
            later()
        for each in self._iteration_callbacks:
            each()

    def stop(self) -> None:
        """Make `run` return after the current iteration."""
        self._stopping = True

    def close(self) -> None:
        """Close the loop's descriptors and reset the signal handlers. The loop is unusable afterwards."""
        if self._wakeup_read >= 0:
            signal.set_wakeup_fd(-1)
            for signum in self._signals:
                signal.signal(signum, signal.SIG_DFL)
            os.close(self._wakeup_read)
            os.close(self._wakeup_write)
        self._epoll.close()

    def _poll_timeout_s(self) -> float:
        if self._soon or self._stopping:
            return 0.0
        while self._timers and self._timers[0].callback is None:
            heapq.heappop(self._timers)
        return max(0.0, self._timers[0].at_s - self.monotonic()) if self._timers else -1.0


def _noop_signal_handler(_signum: int, _frame: object) -> None:
    """The wake-up descriptor carries the signal's number; the handler itself has nothing to do."""
