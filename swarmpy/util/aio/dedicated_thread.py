"""A dedicated thread for calls that can block indefinitely, such as on a dead file server or a slow reader."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from concurrent.futures import Future
from typing import TypeVar

_T = TypeVar("_T")


async def run_in_dedicated_thread(work: Callable[[], _T], deadline_s: float | None = None) -> _T:
    """Run `work` in a new thread and return its result. On TimeoutError the thread keeps running.

    The event loop's thread pool is not used because it is small. Calls that block indefinitely could exhaust it and
    stall the node.
    """
    done: Future[_T] = Future()
    done.set_running_or_notify_cancel()

    def run() -> None:
        try:
            done.set_result(work())
        except BaseException as error:  # noqa: BLE001  # raised again in the waiting coroutine
            done.set_exception(error)

    threading.Thread(target=run, name="waiting", daemon=True).start()
    async with asyncio.timeout(deadline_s):
        return await asyncio.wrap_future(done)
