"""Single-flight deduplication: one caller does the work while the others wait, and take over if it is cancelled."""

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
        self._under_way: dict[Hashable, asyncio.Future[Result]] = {}

    async def run(self, key: Hashable, work: Callable[[], Awaitable[Result]]) -> Result:
        """Run `work` and return its result, or wait for the result of a concurrent call with the same key."""
        while (waited := self._under_way.get(key)) is not None:
            # `wait` neither cancels the shared work if we are cancelled, nor raises if that work was.
            await asyncio.wait([waited])
            if waited.cancelled():
                continue
            error = waited.exception()
            if error is None:
                return waited.result()
            if self._share_failures:
                raise error
        return await self._work(key, work)

    async def _work(self, key: Hashable, work: Callable[[], Awaitable[Result]]) -> Result:
        mine: asyncio.Future[Result] = asyncio.get_running_loop().create_future()
        self._under_way[key] = mine
        try:
            result = await work()
        except SwarmError as error:
            mine.set_exception(error)
            mine.exception()  # mark it as retrieved, in case there are no waiters
            raise
        except BaseException:
            mine.cancel()
            raise
        else:
            mine.set_result(result)
            return result
        finally:
            del self._under_way[key]
