"""Conversion of HAProxy's counters into request counts by version, to check a rollout's limits. Pure.

HAProxy has no latency histogram. It only counts each server's responses that started within the latency limit. Any
other request is slow once it has ended or is older than the limit. That includes requests that hang.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import NamedTuple

from swarmpy.model.networking.endpoints import Backend
from swarmpy.model.reports.version_counts import VersionCounts, merge_counts
from swarmpy.worker.edge.plan import Server
from swarmpy.worker.edge.runtime_api import ServerStats


class ResponseCounts(NamedTuple):
    """Response counts from HAProxy's counter tables. Each mapping is keyed by `Server.path`.

    Attributes:
        fast: the responses that started within the latency limit.
        grpc_error: the gRPC calls whose status is a server-side error.
        grpc_unknown: the gRPC calls whose status is in trailers, which HAProxy cannot read.
    """

    fast: Mapping[str, int]
    grpc_error: Mapping[str, int]
    grpc_unknown: Mapping[str, int]


class _Reading(NamedTuple):
    """A server's cumulative counters."""

    started: int = 0
    ended: int = 0
    errors: int = 0
    fast: int = 0
    unknown: int = 0
    failed: int = 0


def _reading(server: Server, stats: ServerStats, counts: ResponseCounts, last: _Reading) -> _Reading:
    fast, grpc_errors, unknown = (table.get(server.path, 0) for table in counts)
    if stats.requests < last.started:  # HAProxy was restarted
        last = _Reading()
    # HAProxy may count one lost response both as a failure and as a retry. So cap their sum at the number of requests
    # without a complete response. That number includes requests in flight and can fall, but `failed` must never fall.
    incomplete = stats.requests - sum(stats.responses[1:]) + stats.broken_off
    failed = max(min(stats.failures + stats.retries, incomplete), last.failed)
    errors = stats.responses[-1] + failed + grpc_errors
    # Avoid counting a request twice. An interrupted response is counted both as a response and as a failure. A 1xx
    # response other than an upgrade is followed by a final response.
    ended = min(sum(stats.responses) + max(0, failed - stats.broken_off), stats.requests)
    return _Reading(stats.requests, max(ended, last.ended), errors, fast, unknown, failed)


class _ServerCounter:
    def __init__(self, first: _Reading, max_latency_s: float) -> None:
        self.last = first
        self._max_latency_s = max_latency_s
        self._unended = first.started - first.ended  # includes every request that a client has ever abandoned
        self._recent: deque[tuple[float, int]] = deque()  # pairs of monotonic time and count of started requests
        self._due = 0
        self._missed = first.ended - first.fast

    def can_advance(self, backend: Backend, now: _Reading) -> bool:
        """Return whether a reading is comparable with the last. Counters go back when HAProxy is restarted."""
        has_grown = all(new >= old for new, old in zip(now, self.last, strict=True))
        return has_grown and backend.max_latency_s == self._max_latency_s

    def advance(self, backend: Backend, now: _Reading, now_s: float) -> VersionCounts:
        """Store a new reading of the server's counters, and return how much they grew since the last reading."""
        before, self.last = self.last, now
        fast = slow = 0
        if backend.max_latency_s:
            self._recent.append((now_s, now.started - self._unended))
            while self._recent[0][0] + backend.max_latency_s < now_s:
                self._due = self._recent.popleft()[1]
            fast = now.fast - before.fast
            slow = max(0, max(now.ended, self._due) - now.fast - self._missed)
            self._missed += slow
        requests, errors = now.ended - before.ended, now.errors - before.errors
        unknown = now.unknown - before.unknown
        return VersionCounts(backend.service_id, backend.analyzed_version, requests, errors, fast + slow, slow, unknown)


class VersionCounter:
    """Turns HAProxy's cumulative counters into request counts by version, by keeping each server's last reading."""

    def __init__(self) -> None:
        self._servers: dict[Server, _ServerCounter] = {}

    def take(
        self,
        backends: Mapping[Server, Backend],
        stats: Mapping[Server, ServerStats],
        counts: ResponseCounts,
        now_s: float,
    ) -> tuple[VersionCounts, ...]:
        """Return the counts since the previous call.

        Args:
            backends: the task behind each HAProxy server whose requests are counted.
        """
        previous, self._servers, rows = self._servers, {}, []
        for server in backends.keys() & stats.keys():
            counter = previous.get(server)
            now = _reading(server, stats[server], counts, _Reading() if counter is None else counter.last)
            if counter is None or not counter.can_advance(backends[server], now):
                counter = _ServerCounter(now, backends[server].max_latency_s)
            rows.append(counter.advance(backends[server], now, now_s))
            self._servers[server] = counter
        return merge_counts(rows)
