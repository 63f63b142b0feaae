"""A cross-thread queue into an event loop, with one wake-up per batch of items."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Generic, TypeVar

T = TypeVar("T")


class ThreadQueue(Generic[T]):
    """A queue from any thread to the event loop `loop`, on which the callback `receive` takes items with `pop()`.

    The queue needs no size limit, because the number of Raft proposals in flight is limited, and the batches to apply
    result from those proposals.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, receive: Callable[[], None]) -> None:
        self._loop, self._receive = loop, receive
        self._items: deque[T] = deque()
        self._armed = self._is_paused = False

    def __len__(self) -> int:
        return len(self._items)

    def post(self, item: T) -> None:
        """Add `item`, from any thread; raises RuntimeError if the loop is closed."""
        self._items.append(item)
        # `_armed` means that a call of `receive` is scheduled. It is cleared before that call, so a new item is either
        # seen by that call or schedules another.
        if not self._armed:
            self._armed = True
            self._loop.call_soon_threadsafe(self._wake)

    def put(self, item: T) -> None:
        """Add `item` on the loop's own thread, and call `receive` immediately unless a wake-up is scheduled."""
        self._items.append(item)
        if not self._armed:
            self._receive()

    def pop(self) -> T | None:
        """Take the oldest item, on the loop's thread."""
        return self._items.popleft() if self._items else None

    def reschedule(self) -> None:
        """Schedule another `receive` for the next loop iteration if items remain. Call it on the loop's thread."""
        if self._items and not self._armed:
            self._armed = True
            self._loop.call_soon(self._wake)

    def pause(self, delay_s: float) -> None:
        """Schedule `receive` after a delay, suppressing wake-ups until then. Call it on the loop's thread."""
        self._armed = self._is_paused = True
        self._loop.call_later(delay_s, self._resume)

    def _resume(self) -> None:
        self._is_paused = False
        self._wake()

    def _wake(self) -> None:
        if self._is_paused:
            return
        self._armed = False
        self._receive()
