"""Requests to end that come at a bad moment: with a failure, or in the middle of what must not stay half done."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from typing import Any, TypeVar

T = TypeVar("T")


def times_asked_to_end() -> int:
    """Return how often the running task was cancelled."""
    task = asyncio.current_task()
    return 0 if task is None else task.cancelling()


def end_if_cancelled() -> None:
    """Raise CancelledError if the running task was asked to end; for loops that try again after a failure.

    A TaskGroup that is cancelled while one of its tasks fails raises the failure only, so that a loop which takes that
    for one more reason to try again would never end.
    """
    if times_asked_to_end():
        raise asyncio.CancelledError


async def finish(work: Coroutine[Any, Any, T]) -> T:
    """Return what `work` returns. If the running task is asked to end meanwhile, it ends when that is done."""
    task = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        await asyncio.wait([task])
        raise
