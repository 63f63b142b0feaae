"""Single-flight deduplication: one caller does the work while the others wait.

If that caller is cancelled, one of the waiters takes over.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from typing import Generic, TypeVar

from swarmpy.errors import SwarmError

Result = TypeVar("Result")


class SingleFlight(Generic[Result]):
    """Deduplicates concurrent work by key. The first caller runs it in its own task; there is no background task.

    Args:
        share_failures: whether waiters receive the first caller's error; otherwise they try for themselves.
    """

    def __init__(self, *, share_failures: bool = True) -> None:
        self._share_failures = share_failures
        self._in_flight: dict[Hashable, asyncio.Future[Result]] = {}

    async def run(self, key: Hashable, work: Callable[[], Awaitable[Result]]) -> Result:
        """Run `work` and return its result, or wait for the result of a concurrent call with the same key."""
        while (pending := self._in_flight.get(key)) is not None:
            # `wait` does not cancel the shared work if this caller is cancelled. Nor does it raise if the shared work
            # was cancelled.
            await asyncio.wait([pending])
            if pending.cancelled():
                continue
            error = pending.exception()
            if error is None:
                return pending.result()
            if self._share_failures:
                raise error
        return await self._execute(key, work)

    async def _execute(self, key: Hashable, work: Callable[[], Awaitable[Result]]) -> Result:
        future: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
        self._in_flight[key] = future
        try:
            result = await work()
        except SwarmError as error:
            future.set_exception(error)
            future.exception()  # mark it as retrieved, in case there are no waiters
            raise
        except BaseException:
            future.cancel()
            raise
        else:
            future.set_result(result)
            return result
        finally:
            del self._in_flight[key]
