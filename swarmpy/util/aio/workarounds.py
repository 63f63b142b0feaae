"""Workarounds for asyncio bugs in Python 3.11.2, which Debian 12 ships."""

from __future__ import annotations

import asyncio
import contextlib
import sys
from types import TracebackType
from typing import Self

from swarmpy.util.aio.cancellation import pending_cancellations


def abort(transport: asyncio.WriteTransport) -> None:
    """Abort a connection, ignoring the AttributeError that old asyncio raises for a closed TLS transport."""
    with contextlib.suppress(AttributeError):
        transport.abort()


def backport_timeout_fix() -> None:
    """Backport a Python 3.11.3 fix: `asyncio.timeout` raises TimeoutError even in a task cancelled earlier.

    Without it, a timeout during cleanup or after a TaskGroup failure surfaces as CancelledError. The task then exits
    silently and skips its timeout handling.
    """
    if sys.hexversion < 0x030B0300:
        vars(asyncio.timeouts)["Timeout"] = _Timeout


class _Timeout(asyncio.Timeout):  # type: ignore[misc]  # the base class is final, but this class replaces it
    async def __aenter__(self) -> Self:
        self._cancellations_at_entry = pending_cancellations()
        await super().__aenter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await super().__aexit__(kind, error, trace)
        if (
            self.expired()
            and kind is asyncio.CancelledError
            and pending_cancellations() <= self._cancellations_at_entry
        ):
            raise TimeoutError from error
