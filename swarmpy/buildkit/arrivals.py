"""A registry whose lookups wait for a name to appear, because clients send related requests concurrently."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Final, Generic, TypeVar

Thing = TypeVar("Thing")

ARRIVAL_S: Final = 10.0
"""How long a lookup waits for a name to be registered."""


class Change:
    """A reusable broadcast signal: `tell` wakes all current waiters."""

    def __init__(self) -> None:
        self._next = asyncio.Event()

    def tell(self) -> None:
        self._next.set()
        self._next = asyncio.Event()

    async def wait(self) -> None:
        await self._next.wait()


class AwaitableRegistry(Generic[Thing]):
    """A registry of objects by name, in which `find` waits for late registrations."""

    def __init__(self) -> None:
        self._there: dict[str, Thing] = {}
        self._change = Change()

    def put(self, name: str, thing: Thing) -> None:
        """Register an object, replacing any other with the same name."""
        self._there[name] = thing
        self._change.tell()

    def remove(self, name: str, thing: Thing) -> None:
        """Unregister an object, unless another has replaced it."""
        if self._there.get(name) is thing:
            del self._there[name]

    def get(self, name: str) -> Thing | None:
        return self._there.get(name)

    async def find(self, name: str) -> Thing | None:
        """Return the object with this name, waiting up to `ARRIVAL_S` for it; None on timeout."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ARRIVAL_S):
                while name not in self._there:
                    await self._change.wait()
        return self._there.get(name)
