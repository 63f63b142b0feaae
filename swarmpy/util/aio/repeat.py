"""Frequent polling with the event loop's timers."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeAlias

Step: TypeAlias = Callable[[], float | None]
"""Does its work without blocking, and returns the delay in seconds until its next call, or None to end."""
Repeat: TypeAlias = Callable[[Step], Awaitable[None]]


async def repeat(step: Step) -> None:
    """Call `step` until it returns None or raises, or until cancelled.

    Each call takes one iteration of the event loop, whereas a task that sleeps takes two and a future.
    """
    loop = asyncio.get_running_loop()
    done: asyncio.Future[None] = loop.create_future()
    timer: asyncio.Handle

    def call() -> None:
        nonlocal timer
        if done.cancelled():
            return
        try:
            delay_s = step()
        except Exception as error:  # noqa: BLE001  # raised again in the caller
            done.set_exception(error)
            return
        if delay_s is None:
            done.set_result(None)
        else:
            timer = loop.call_later(delay_s, call)

    timer = loop.call_soon(call)
    try:
        await done
    finally:
        timer.cancel()
