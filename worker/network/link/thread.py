"""An asyncio wrapper that runs all `Links` calls in order on a dedicated thread."""

from __future__ import annotations

import asyncio
import functools
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from types import TracebackType
from typing import Concatenate, ParamSpec, Self, TypeVar

from swarmpy.worker.network.link.links import Links

P = ParamSpec("P")
T = TypeVar("T")


class LinkThread:
    """An async context manager that opens `Links` on a dedicated thread, and closes it on exit.

    A call that is cancelled while queued never runs. One that is already running completes, and its result is
    discarded.
    """

    def __init__(self, make: Callable[[], Links]) -> None:
        self._make = make
        self._links: Links | None = None
        self._thread = ThreadPoolExecutor(max_workers=1, thread_name_prefix="links")

    async def __aenter__(self) -> Self:
        try:
            self._links = await self._run(self._make)
        except BaseException:
            self._thread.shutdown(wait=False, cancel_futures=True)
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        links, self._links = self._links, None
        assert links is not None
        try:
            await asyncio.shield(self._run(links.close))
        finally:
            self._thread.shutdown(wait=False)

    async def call(self, method: Callable[Concatenate[Links, P], T], *args: P.args, **kwargs: P.kwargs) -> T:
        """Run a `Links` method on the thread and return its result: `await links.call(Links.join_gateway, task_id)`."""
        assert self._links is not None, "the context is not entered"
        return await self._run(functools.partial(method, self._links, *args, **kwargs))

    async def _run(self, work: Callable[[], T]) -> T:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)
