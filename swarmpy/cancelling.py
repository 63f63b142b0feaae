"""Requests to end that come at a bad moment: with a failure, or in the middle of what must not stay half done."""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Coroutine
from types import TracebackType
from typing import Any, Self, TypeVar

T = TypeVar("T")


def end_if_cancelled() -> None:
    """Raise CancelledError if the running task was asked to end; for loops that try again after a failure.

    A TaskGroup that is cancelled while one of its tasks fails raises the failure only, so that a loop which takes that
    for one more reason to try again would never end.
    """
    if _times_asked_to_end():
        raise asyncio.CancelledError


async def finish(work: Coroutine[Any, Any, T]) -> T:
    """Return what `work` returns. If the running task is asked to end meanwhile, it ends when that is done."""
    task = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        await asyncio.wait([task])
        raise


def mend_timeouts() -> None:
    """Have `asyncio.timeout` raise TimeoutError also in a task that was asked to end before, as it does from 3.11.3 on.

    Debian 12 has an older one. There such a task, as it cleans up, or after a TaskGroup has failed, would be cancelled
    by its own time limit: it ends without a word, and leaves out what it does when time is up.
    """
    if sys.hexversion < 0x030B0300:
        vars(asyncio.timeouts)["Timeout"] = _Timeout


class _Timeout(asyncio.Timeout):  # type: ignore[misc]  # it is final, and stands in for itself
    async def __aenter__(self) -> Self:
        self._asked_before = _times_asked_to_end()
        await super().__aenter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await super().__aexit__(kind, error, trace)
        if self.expired() and kind is asyncio.CancelledError and _times_asked_to_end() <= self._asked_before:
            raise TimeoutError from error


def _times_asked_to_end() -> int:
    task = asyncio.current_task()
    return 0 if task is None else task.cancelling()
