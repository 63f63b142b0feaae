"""Tracking of the main loop's requests to the Raft thread, with limits on their number and size."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import Any, TypeAlias

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft.delivery import Waiter

Future: TypeAlias = "asyncio.Future[Any]"


class InflightRaftRequests:
    """The futures of in-flight requests to the Raft thread, each with its size in bytes.

    Args:
        max_count: the max number of requests in flight.
        max_bytes: their max total size; one request is always accepted.
    """

    def __init__(self, *, max_count: int, max_bytes: int) -> None:
        self._max_count, self._max_bytes = max_count, max_bytes
        self._sizes: dict[Waiter, int] = {}
        self._size_bytes = 0

    def check(self, size_bytes: int) -> None:
        """Check that a proposal of this size is within the limits.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED, which is retryable.
        """
        if len(self._sizes) >= self._max_count or (self._sizes and self._size_bytes + size_bytes > self._max_bytes):
            raise SwarmError(
                Code.RESOURCE_EXHAUSTED,
                f"{len(self._sizes)} changes ({self._size_bytes} bytes) are in flight, the limit is {self._max_count} "
                f"({self._max_bytes} bytes): try again in a moment",
                retryable=True,
            )

    def new(self, size_bytes: int = 0) -> Future:
        """Register and return a future, to be resolved by `resolve`."""
        waiter: Future = asyncio.get_running_loop().create_future()
        self._sizes[waiter] = size_bytes
        self._size_bytes += size_bytes
        return waiter

    def resolve(self, waiter: Waiter, value: object) -> None:
        """Resolve a future with a value or a SwarmError. It may already have been cancelled."""
        assert isinstance(waiter, asyncio.Future), "every waiter is made by new()"
        self._size_bytes -= self._sizes.pop(waiter, 0)
        _resolve(waiter, value)

    def fail_all(self, error: SwarmError) -> None:
        """Fail all futures with `error`."""
        sizes, self._sizes, self._size_bytes = self._sizes, {}, 0
        for waiter in sizes:
            assert isinstance(waiter, asyncio.Future), "every waiter is made by new()"
            _resolve(waiter, error)


class ReadBarrierBatcher:
    """Lets concurrent linearizable reads share one read barrier request, called a round.

    The first caller starts a round. Callers that arrive during that round share the next round.

    Args:
        start_round: starts a round and returns a future for its result.
    """

    def __init__(self, start_round: Callable[[], Future]) -> None:
        self._start_round = start_round
        self._current: list[Future] = []
        self._next: list[Future] = []

    async def wait(self) -> None:
        """Wait for a read barrier request that starts after this call. Concurrent callers share one request.

        Raises:
            SwarmError: the request could not be started, or it failed.
        """
        waiter: Future = asyncio.get_running_loop().create_future()
        self._next.append(waiter)
        if not self._current:
            self._start()
        await waiter

    def _start(self) -> None:
        self._current, self._next = self._next, []
        try:
            self._start_round().add_done_callback(self._on_round_done)
        except SwarmError as error:
            self._finish(error)

    def _on_round_done(self, done: Future) -> None:
        error = done.exception()
        assert error is None or isinstance(error, SwarmError), "waiters end with a value or a SwarmError"
        self._finish(error)

    def _finish(self, value: object) -> None:
        waiters, self._current = self._current, []
        for waiter in waiters:
            _resolve(waiter, value)
        if self._next:
            self._start()


def _resolve(waiter: Future, value: object) -> None:
    if waiter.done():  # its caller was cancelled
        return
    if isinstance(value, SwarmError):
        waiter.set_exception(value)
    else:
        waiter.set_result(value)
