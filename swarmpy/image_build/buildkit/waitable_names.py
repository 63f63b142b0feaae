"""A registry whose lookups wait for a name to appear, because clients send related requests concurrently."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Final, Generic, TypeVar

T = TypeVar("T")

LOOKUP_TIMEOUT_S: Final = 10.0
"""How long a lookup waits for a name to be registered."""


class ChangeSignal:
    """A reusable broadcast signal: `notify` wakes all current waiters."""

    def __init__(self) -> None:
        self._next = asyncio.Event()

    def notify(self) -> None:
        self._next.set()
        self._next = asyncio.Event()

    async def wait(self) -> None:
        await self._next.wait()


class WaitableNameTable(Generic[T]):
    """A registry of objects by name, in which `find` waits for late registrations."""

    def __init__(self) -> None:
        self._items: dict[str, T] = {}
        self._change = ChangeSignal()

    def put(self, name: str, item: T) -> None:
        """Register an object, replacing any other with the same name."""
        self._items[name] = item
        self._change.notify()

    def remove(self, name: str, item: T) -> None:
        """Unregister an object, unless another has replaced it."""
        if self._items.get(name) is item:
            del self._items[name]

    def get(self, name: str) -> T | None:
        return self._items.get(name)

    async def find(self, name: str) -> T | None:
        """Return the object with this name, waiting up to `LOOKUP_TIMEOUT_S` for it; None on timeout."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(LOOKUP_TIMEOUT_S):
                while name not in self._items:
                    await self._change.wait()
        return self._items.get(name)
