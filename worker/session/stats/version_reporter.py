"""The reports of requests by version, which a session sends while the leader has a release under analysis."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import msgspec

from swarmpy.clock import Clock
from swarmpy.model.version_counts import REPORT_INTERVAL_S, VersionCounts

TakeVersionCounts = Callable[[], Awaitable[tuple[VersionCounts, ...]]]


class VersionCountsReporter:
    """Polls `take`, if there is one, in the session's task group. A node without such requests sends nothing."""

    def __init__(
        self,
        take: TakeVersionCounts | None,
        send: Callable[[bytes], Awaitable[None]],
        clock: Clock,
        group: asyncio.TaskGroup,
    ) -> None:
        self._take, self._send, self._clock, self._group = take, send, clock, group
        self._task: asyncio.Task[None] | None = None

    def set_enabled(self, is_enabled: bool) -> None:
        if not is_enabled:
            self.close()
        elif self._task is None and self._take is not None:
            self._task = self._group.create_task(self._run(self._take))

    async def _run(self, take: TakeVersionCounts) -> None:
        await take()  # discarded: it accumulated for an unknown time, during which errors may have come and gone
        while True:
            await self._clock.sleep(REPORT_INTERVAL_S)
            if rows := await take():
                await self._send(msgspec.msgpack.encode(rows))

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
            self._task = None
