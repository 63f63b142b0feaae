"""A synchronous client that runs the async client's coroutines on a private event loop."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Coroutine, Iterator
from pathlib import Path
from types import TracebackType
from typing import Any, Self, TypeVar

from swarmpy.client.call import DEFAULT_TIMEOUT_S
from swarmpy.client.client import Client
from swarmpy.rpc.late_completions import ignore_late_completions

T = TypeVar("T")


class BlockingClient:
    """A synchronous wrapper around `Client`. Use it from one thread at a time.

    Example:
        with BlockingClient(state_dir=path) as swarm:
            for listed in swarm.run(swarm.client.services.list()):
                print(listed.service.name)
    """

    def __init__(
        self,
        *,
        state_dir: Path | None = None,
        timeout_s: float = DEFAULT_TIMEOUT_S,
        stale: bool = False,
        context: str | None = None,
    ) -> None:
        self._runner = asyncio.Runner()
        try:
            self.client = self._runner.run(_connect(state_dir, timeout_s, stale=stale, context=context))
        except BaseException:
            self._runner.close()
            raise

    def run(self, call: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine to completion and return its result."""
        results: list[T] = []
        self._runner.run(_store_result(results, call))
        return results[0]

    def iterate(self, items: AsyncIterator[T]) -> Iterator[T]:
        """Iterate synchronously over an async list or stream. Leaving the loop closes the stream."""
        try:
            while True:
                yield self._runner.run(_next(items))
        except StopAsyncIteration:
            return
        finally:
            self._runner.run(_close_iterator(items))

    def close(self) -> None:
        """Close the connections and the loop."""
        self._runner.run(self.client.aclose())
        self._runner.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


async def _store_result(results: list[T], call: Coroutine[Any, Any, T]) -> None:
    """Await `call` and append its result to `results`.

    The result is not returned, because `asyncio.Runner` computes the `repr` of the finished task. That includes the
    task's result, and can be slow.
    """
    results.append(await call)


async def _connect(state_dir: Path | None, timeout_s: float, *, stale: bool, context: str | None) -> Client:
    ignore_late_completions()
    return Client.connect(state_dir=state_dir, timeout_s=timeout_s, stale=stale, context=context)


async def _next(items: AsyncIterator[T]) -> T:
    return await anext(items)


async def _close_iterator(items: AsyncIterator[Any]) -> None:
    close = getattr(items, "aclose", None)
    if close is not None:
        await close()
