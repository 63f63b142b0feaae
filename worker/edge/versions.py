"""Conversion of HAProxy's counters into request counts by version, for releases under analysis. Pure.

HAProxy has no latency histogram. It counts each server's responses that started within the limit, and a request is slow
if it is not among them although it has ended or is older than the limit. That includes requests that hang.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import NamedTuple

from swarmpy.model.endpoints import Backend
from swarmpy.model.version_counts import VersionCounts, merge_counts
from swarmpy.worker.edge.plan import Server
from swarmpy.worker.edge.runtime_api import ServerStats


class _Reading(NamedTuple):
    """A server's cumulative counters."""

    started: int = 0
    ended: int = 0
    errors: int = 0
    fast: int = 0


def _reading(stats: ServerStats, fast: int) -> _Reading:
    failed = stats.failures + stats.retries
    return _Reading(stats.requests, sum(stats.responses) + failed, stats.responses[-1] + failed, fast)


class _ServerCounter:
    def __init__(self, first: _Reading, max_latency_s: float) -> None:
        self._last = first
        self._max_latency_s = max_latency_s
        self._unended = first.started - first.ended  # includes all that clients have ever abandoned
        self._recent: deque[tuple[float, int]] = deque()  # the requests started, by monotonic time
        self._due = 0
        self._missed = first.ended - first.fast

    def can_advance(self, backend: Backend, now: _Reading) -> bool:
        """Return whether a reading is comparable with the last. Counters go back when HAProxy is restarted."""
        has_grown = all(new >= old for new, old in zip(now, self._last, strict=True))
        return has_grown and backend.max_latency_s == self._max_latency_s

    def advance(self, backend: Backend, now: _Reading, now_s: float) -> VersionCounts:
        """Return the increments up to a new reading."""
        before, self._last = self._last, now
        fast = slow = 0
        if backend.max_latency_s:
            self._recent.append((now_s, now.started - self._unended))
            while self._recent[0][0] + backend.max_latency_s < now_s:
                self._due = self._recent.popleft()[1]
            fast = now.fast - before.fast
            slow = max(0, max(now.ended, self._due) - now.fast - self._missed)
            self._missed += slow
        requests, errors = now.ended - before.ended, now.errors - before.errors
        return VersionCounts(backend.service_id, backend.analyzed_version, requests, errors, fast + slow, slow)


class VersionCounter:
    """Keeps the previous reading of each server under analysis."""

    def __init__(self) -> None:
        self._servers: dict[Server, _ServerCounter] = {}

    def take(
        self,
        backends: Mapping[Server, Backend],
        stats: Mapping[Server, ServerStats],
        fast: Mapping[str, int],
        now_s: float,
    ) -> tuple[VersionCounts, ...]:
        """Return the counts since the previous call.

        Args:
            backends: the task of each server under analysis.
            fast: the responses within the latency limit, by `Server.path`.
        """
        previous, self._servers, rows = self._servers, {}, []
        for server in backends.keys() & stats.keys():
            now = _reading(stats[server], fast.get(server.path, 0))
            counter = previous.get(server)
            if counter is None or not counter.can_advance(backends[server], now):
                counter = _ServerCounter(now, backends[server].max_latency_s)
            rows.append(counter.advance(backends[server], now, now_s))
            self._servers[server] = counter
        return merge_counts(rows)
