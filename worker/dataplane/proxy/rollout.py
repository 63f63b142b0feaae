"""A pool's state during a rollout: request counts by version, and the pace at which clients switch versions."""

from __future__ import annotations

from typing import Final

from swarmpy.model.reports.version_counts import VersionCounts

MAX_SWITCHES_PER_S: Final = 100
"""Limits how often connections switch to another service version.

Each switch closes a backend connection, whose local port then stays in TIME_WAIT for a minute.
"""


class VersionTally:
    """Counts the HTTP requests to one service version, so that a rollout's error and latency limits can be checked."""

    __slots__ = ("_deadlines_s", "errors", "max_latency_s", "requests", "slow", "timed")

    def __init__(self) -> None:
        self.max_latency_s = 0.0
        self.requests = 0
        self.errors = 0
        self.timed = 0
        self.slow = 0
        self._deadlines_s: dict[object, float] = {}

    def count(self, requests: int, errors: int) -> None:
        self.requests += requests
        self.errors += errors

    def start_timer(self, connection: object, now_s: float) -> None:
        """Start or restart timing a connection's next response."""
        if self.max_latency_s:
            self._deadlines_s[connection] = now_s + self.max_latency_s

    def stop_timer(self, connection: object, now_s: float, *, is_answered: bool) -> None:
        """Stop timing a response. A request that was abandoned within the latency limit says nothing about latency."""
        deadline_s = self._deadlines_s.pop(connection, None)
        if deadline_s is not None and (is_answered or now_s > deadline_s):
            self.timed += 1
            self.slow += now_s > deadline_s

    def take(self, service_id: str, spec_version: int, now_s: float) -> VersionCounts:
        """Return the counts since the previous call, including requests that are overdue but still waiting."""
        for connection in [key for key, deadline_s in self._deadlines_s.items() if now_s > deadline_s]:
            self.stop_timer(connection, now_s, is_answered=False)
        row = VersionCounts(service_id, spec_version, self.requests, self.errors, self.timed, self.slow)
        self.requests = self.errors = self.timed = self.slow = 0
        return row


class SwitchPacer:
    """Limits how often persistent connections may switch to another service version.

    Normally every request may switch. Under load, only every n-th request of each connection may. The limit counts
    requests rather than time, because a timer would give a version that fails fast more than its share.
    """

    __slots__ = ("_requests", "_since_s", "_stride")

    def __init__(self) -> None:
        self._requests = 0
        self._since_s = 0.0
        self._stride = 1

    def is_due(self, request_number: int, now_s: float) -> bool:
        """Return whether a connection's request with this number may go to another version."""
        self._requests += 1
        if now_s - self._since_s >= 1:
            self._stride = 1 + int(self._requests / (now_s - self._since_s) / MAX_SWITCHES_PER_S)
            self._requests, self._since_s = 0, now_s
        return request_number % self._stride == 0
