"""Detects routes and HTTP ports whose requests mostly fail. Pure: the time is an argument.

A streak starts with a failed request, and is judged once per interval. It survives only if the interval had enough
requests, and most of them failed. So neither a scanner's burst nor a trickle of bad requests lasts for `FAILING_S`.

Once a streak has lasted that long, it needs evidence to end: an interval whose requests did not mostly fail, or
`FORGET_AFTER_S` without a failure. Otherwise a broken site would count as repaired whenever its visitors pause.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from swarmpy.manager.policy.comparison import Proportion
from swarmpy.model.reports.stats_report import RouteCounts, Traffic

FAILING_S: Final = 120.0
INTERVAL_S: Final = 30.0
MIN_REQUESTS: Final = 5
"""The fewest requests in an interval that keep a new streak going."""
FORGET_AFTER_S: Final = 600.0
PORTS: Final = ""
"""Stands for a service's ports in place of a route's address. Nodes report the ports of a service together."""


class ServerErrors(NamedTuple):
    """A route, or `PORTS`, at which `errors` of `requests` have failed during the last `duration_s`."""

    address: str
    errors: int
    requests: int
    duration_s: float


def count_requests(services: Iterable[Traffic], routes: Iterable[RouteCounts]) -> dict[tuple[str, str], Proportion]:
    """Return the requests in one node's report, by service id and address.

    A service's traffic includes that of its routes, so the rest is that of its ports. The node reads the two a moment
    apart, so the rest can be negative in one report, which the next report evens out.
    """
    counts: defaultdict[tuple[str, str], Proportion] = defaultdict(Proportion)
    for row in services:
        counts[row.service_id, PORTS] += Proportion(row.requests, row.errors)
    for route in routes:
        responses, failed = sum(route.responses), route.responses[-1] + route.failures
        counts[route.service_id, route.address] += Proportion(responses + route.failures, failed)
        counts[route.service_id, PORTS] -= Proportion(responses, failed)
    return counts


@dataclass(slots=True)
class _Streak:
    """The counts of the current interval, and the totals of the intervals that were judged."""

    since_s: float
    interval_since_s: float
    last_error_s: float
    errors: int = 0
    requests: int = 0
    total_errors: int = 0
    total_requests: int = 0

    @property
    def is_confirmed(self) -> bool:
        return bool(self.total_errors) and self.last_error_s - self.since_s >= FAILING_S

    def close_interval(self, now_s: float) -> bool:
        """Judge the current interval, start the next one, and return whether the streak continues."""
        requests, was_confirmed = max(self.requests, 0), self.is_confirmed
        errors = min(max(self.errors, 0), requests)
        self.total_errors += errors
        self.total_requests += requests
        self.interval_since_s, self.errors, self.requests = now_s, 0, 0
        if was_confirmed and not requests:
            return now_s - self.last_error_s < FORGET_AFTER_S
        return 2 * errors > requests and (was_confirmed or requests >= MIN_REQUESTS)


class ServerErrorTracker:
    """The streaks of failed requests during one leadership term. Times are monotonic."""

    def __init__(self) -> None:
        self._streaks: dict[tuple[str, str], _Streak] = {}
        self._started_s: float | None = None
        self._interval_s = INTERVAL_S

    def record(self, counts: Mapping[tuple[str, str], Proportion], now_s: float) -> None:
        """Add the counts of one node's report."""
        for key, requests in counts.items():
            if requests.bad > 0 and requests.total > 0:
                self._streaks.setdefault(key, _Streak(now_s, now_s, now_s)).last_error_s = now_s
            if (streak := self._streaks.get(key)) is not None:
                streak.requests += requests.total
                streak.errors += requests.bad

    def judge(self, now_s: float, period_s: float) -> None:
        """Close the intervals that are due. Each must span two of the nodes' reporting periods, to hold a report."""
        self._started_s = now_s if self._started_s is None else self._started_s
        self._interval_s = max(INTERVAL_S, 2 * period_s)
        for key, streak in list(self._streaks.items()):
            if now_s - streak.interval_since_s >= self._interval_s and not streak.close_interval(now_s):
                del self._streaks[key]

    def by_service(self, service_ids: Iterable[str], now_s: float) -> dict[str, list[ServerErrors]]:
        """Return the failing routes and ports, by service id.

        A service has an empty list while that is not known: it has a young streak, or the leader is new.
        """
        is_new = self._started_s is None or now_s - self._started_s < FAILING_S + self._interval_s
        found: dict[str, list[ServerErrors]] = {service_id: [] for service_id in service_ids} if is_new else {}
        for (service_id, address), streak in self._streaks.items():
            if streak.total_errors:
                failing = found.setdefault(service_id, [])
                if streak.is_confirmed:
                    duration_s = now_s - streak.since_s
                    failing.append(ServerErrors(address, streak.total_errors, streak.total_requests, duration_s))
        return found
