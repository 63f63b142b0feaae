"""Reports that are sent only when the leader asks: resource stats, and request counts per service version."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import msgspec

from swarmpy.model.reports.version_counts import REPORT_INTERVAL_S, VersionCounts
from swarmpy.util.clock import Clock
from swarmpy.worker.session.stats.sampler import StatsSampler

TakeVersionCounts = Callable[[], Awaitable[tuple[VersionCounts, ...]]]


class SessionStatsReporter:
    """Sends periodic resource usage reports to the leader during one session. Without a sampler it does nothing."""

    def __init__(
        self, sampler: StatsSampler | None, send: Callable[[bytes], Awaitable[None]], group: asyncio.TaskGroup
    ) -> None:
        self._sampler, self._send, self._group = sampler, send, group
        self._period_s = 0.0
        self._task: asyncio.Task[None] | None = None

    def set_period(self, period_s: float) -> None:
        """Start reporting, or change the period from the next report on."""
        self._period_s = period_s
        if self._task is None and self._sampler is not None:
            self._task = self._group.create_task(self._sampler.run(lambda: self._period_s, self._send))

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()


class VersionCountsReporter:
    """Periodically sends the request counts per service version that `take` returns, unless there are none."""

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
        await take()  # discard the first counts, which cover an unknown period and may include old errors
        while True:
            await self._clock.sleep(REPORT_INTERVAL_S)
            if rows := await take():
                await self._send(msgspec.msgpack.encode(rows))

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()
            self._task = None
