"""A cache for data that cannot be watched, such as stats. It is refreshed only while a page asks for it."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable, Hashable
from dataclasses import dataclass
from typing import Any, Final, Generic, NoReturn, TypeVar

import structlog

from swarmpy.client import SwarmError
from swarmpy.util.clock import Clock

T = TypeVar("T")

MAX_AGE_S: Final = 4.0
MIN_AGE_S: Final = 0.2
COST_FACTOR: Final = 5.0
"""The minimum pause before a cluster change repeats a query, as a multiple of the query's duration.

The pause limits the load on a busy leader.
"""
MAX_ENTRIES: Final = 128
FORGET_AFTER_S: Final = 30.0

_log = structlog.get_logger()


@dataclass
class CachedQueryResult(Generic[T]):
    """A query's latest result. `value` is None until the first response, and after an `error`."""

    value: T | None = None
    error: str = ""
    revision: int = 0
    fetched_s: float = -math.inf
    took_s: float = 0.0
    is_running: bool = False

    @property
    def is_loading(self) -> bool:
        return self.value is None and not self.error


class QueryCache:
    """Returns cached results at once and refreshes them in the background, so that rendering never waits."""

    def __init__(self, clock: Clock, notify: Callable[[], None]) -> None:
        self._clock = clock
        self._notify = notify
        self._entries: dict[Hashable, CachedQueryResult[Any]] = {}
        self._due: asyncio.Queue[tuple[CachedQueryResult[Any], Callable[[], Awaitable[Any]]]] = asyncio.Queue(
            MAX_ENTRIES
        )

    def get(self, key: Hashable, fetch: Callable[[], Awaitable[T]], *, revision: int = 0) -> CachedQueryResult[T]:
        """Return the latest result for `key`, and start `fetch` if that is too old.

        Args:
            revision: the current store revision, if the result depends on the store. A cached result expires sooner
                once the revision has changed.
        """
        now_s = self._clock.monotonic()
        self._entries = {
            known: query
            for known, query in self._entries.items()
            if query.is_running or now_s - query.fetched_s < FORGET_AFTER_S
        }
        if key not in self._entries and len(self._entries) >= MAX_ENTRIES:
            return CachedQueryResult(error="too many pages are open: close some and try again")
        query = self._entries.setdefault(key, CachedQueryResult())
        lifetime_s = MAX_AGE_S if revision == query.revision else max(MIN_AGE_S, COST_FACTOR * query.took_s)
        if not query.is_running and now_s - query.fetched_s >= min(lifetime_s, MAX_AGE_S):
            query.is_running, query.revision = True, revision
            self._due.put_nowait((query, fetch))
        return query

    def clear(self) -> None:
        """Discard all cached results, including the results of queries that are still running."""
        self._entries = {}
        while not self._due.empty():
            self._due.get_nowait()

    async def run(self) -> NoReturn:
        """Run the due queries until cancelled."""
        async with asyncio.TaskGroup() as group:
            while True:
                group.create_task(self._refresh(*await self._due.get()))

    async def _refresh(self, query: CachedQueryResult[T], fetch: Callable[[], Awaitable[T]]) -> None:
        started_s = self._clock.monotonic()
        try:
            query.value, query.error = await fetch(), ""
        except SwarmError as error:
            query.value, query.error = None, error.message
        except Exception as error:  # noqa: BLE001 (a bug in one query must not end the server and its terminals)
            _log.exception("dashboard_query_failed")
            query.value, query.error = None, f"internal error: {error!r}"
        query.fetched_s = self._clock.monotonic()
        query.took_s, query.is_running = query.fetched_s - started_s, False
        self._notify()
