"""Ways around the faults of asyncio in Python 3.11.2, which Debian 12 has."""

from __future__ import annotations

import asyncio
import contextlib
import sys
from types import TracebackType
from typing import Self

from swarmpy.cancelling import times_asked_to_end


def abort(transport: asyncio.WriteTransport) -> None:
    """End a connection at once, also one by TLS that both sides have closed, of which that asyncio keeps too little."""
    with contextlib.suppress(AttributeError):
        transport.abort()


def mend_timeouts() -> None:
    """Have `asyncio.timeout` raise TimeoutError also in a task that was asked to end before, as it does from 3.11.3 on.

    Before, such a task, as it cleans up, or after a TaskGroup has failed, would be cancelled by its own time limit:
    it ends without a word, and leaves out what it does when time is up.
    """
    if sys.hexversion < 0x030B0300:
        vars(asyncio.timeouts)["Timeout"] = _Timeout


class _Timeout(asyncio.Timeout):  # type: ignore[misc]  # it is final, and stands in for itself
    async def __aenter__(self) -> Self:
        self._asked_before = times_asked_to_end()
        await super().__aenter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await super().__aexit__(kind, error, trace)
        if self.expired() and kind is asyncio.CancelledError and times_asked_to_end() <= self._asked_before:
            raise TimeoutError from error
