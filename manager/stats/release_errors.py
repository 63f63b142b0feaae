"""Detects a release after which a larger share of a service's requests fails. Pure: the time is an argument.

The requests to each route are grouped into intervals of at least `INTERVAL_S` and `MIN_REQUESTS`. When a release
starts, the earlier intervals set the route's limit. Here a route usually fails 1 % of its requests:

    failed in each interval after the release     result
    90, 1, 1, 1, 1, 1, 1 %                        a warm-up: the first interval is never counted
    1, 80, 80, 1, 1, 1, 1 %                       a burst: each of `EVIDENCE_INTERVALS` must be above the limit
    30, 30, 30, 30, 30, 30, 30 %                  broken, until the latest intervals together are within the limit

A later release does not end that by itself, since it may be a mere restart. It must halve the errors. The same
holds if it comes before the evidence is complete.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from swarmpy.manager.policy.comparison import MIN_FACTOR, WORSE_EVIDENCE, Proportion, evidence_above
from swarmpy.model.workload.release_watch import ErrorLimit, Release, ReleaseWatch

INTERVAL_S: Final = 30.0
MIN_REQUESTS: Final = 20
EVIDENCE_INTERVALS: Final = 6
RECOVERY_INTERVALS: Final = 3
WATCHED_INTERVALS: Final = 20
"""How long after its rollout a release is blamed for new errors. It is also the length of a route's history."""
MIN_RATIO: Final = 0.02
"""The share of failed requests that is never an issue."""
_SUSPECT_EVIDENCE: Final = math.log(1e3)
_UNSEEN_ERRORS: Final = 2
"""Added to the errors before a release, since a few requests without an error do not prove that there are none."""


@dataclass(slots=True)
class _RouteHistory:
    """A route's intervals since the latest release. `settled` counts those that followed its rollout."""

    started_s: float
    current: Proportion = field(default_factory=Proportion)
    closed: deque[Proportion] = field(default_factory=lambda: deque(maxlen=WATCHED_INTERVALS))
    is_warming_up: bool = False
    settled: int = 0

    def advance(self, now_s: float, *, is_rolling_out: bool) -> None:
        if now_s - self.started_s < INTERVAL_S or (self.current.total < MIN_REQUESTS and not self.is_warming_up):
            return
        if not self.is_warming_up:
            self.closed.append(Proportion(self.current.total, min(max(self.current.bad, 0), self.current.total)))
            self.settled = 0 if is_rolling_out else self.settled + 1
        self.started_s, self.current, self.is_warming_up = now_s, Proportion(), False

    def latest(self, count: int) -> list[Proportion]:
        return list(self.closed)[-count:]


class ReleaseMonitor:
    """The requests of one service during one leadership term. Times are monotonic, unless they are named `now`."""

    def __init__(self) -> None:
        self._routes: dict[str, _RouteHistory] = {}
        self._release_id = ""

    def record(self, address: str, counts: Proportion, now_s: float) -> None:
        self._routes.setdefault(address, _RouteHistory(now_s)).current += counts

    def step(
        self,
        stored: ReleaseWatch,
        release: Release,
        served: Iterable[str],
        now_s: float,
        now: float,
        *,
        is_rolling_out: bool,
    ) -> ReleaseWatch:
        """Return the service's watch after the latest reports. One without limits need not be stored.

        Args:
            served: the addresses of the routes and ports that are meant to work.
        """
        self._routes = {address: self._routes.get(address) or _RouteHistory(now_s) for address in served}
        watch = replace(stored, limits=tuple(limit for limit in stored.limits if limit.address in self._routes))
        if release.id != (self._release_id or watch.release.id):
            watch = self._start(watch, release, now_s)
        elif watch.release.id == release.id:  # a deploy changes its services one after another
            watch = replace(watch, release=release)
        self._release_id = release.id
        for history in self._routes.values():
            history.advance(now_s, is_rolling_out=is_rolling_out)
        judged = (_judge(limit, self._routes[limit.address]) for limit in watch.limits)
        watch = replace(watch, limits=tuple(filter(None, judged)))
        return replace(watch, broken_at=(watch.broken_at or now) if watch.exceeded else 0.0)

    def _start(self, watch: ReleaseWatch, release: Release, now_s: float) -> ReleaseWatch:
        """Set the limits for a new release. A route keeps its limit if the previous release had no full interval."""
        limits = {limit.address: limit for limit in watch.limits}
        for address, history in self._routes.items():
            if (limit := limits.get(address)) is not None and (ratio := _excess_ratio(limit, history)):
                limits[address], release = replace(limit, max_ratio=max(limit.max_ratio, ratio / 2)), watch.release
            elif history.closed:
                limits[address] = _limit_after(address, history)
        self._routes = {address: _RouteHistory(now_s, is_warming_up=True) for address in self._routes}
        return replace(watch, release=release, limits=tuple(limits.values()))


def _excess_ratio(limit: ErrorLimit, history: _RouteHistory) -> float:
    """Return the share of failed requests if a route is broken, or has been above its limit so far; otherwise 0."""
    if limit.errors:
        return limit.errors / limit.requests
    total = sum(history.closed, Proportion())
    is_lasting = all(interval.ratio > limit.max_ratio for interval in history.closed)
    return total.ratio if is_lasting and evidence_above(total, limit.max_ratio) >= _SUSPECT_EVIDENCE else 0.0


def _limit_after(address: str, history: _RouteHistory) -> ErrorLimit:
    """Return the limit for the next release. The latest interval counts by itself, in case an outage has just begun."""
    total, latest = sum(history.closed, Proportion()), history.closed[-1]
    plausible = Proportion(total.total, min(total.total, total.bad + _UNSEEN_ERRORS)).max_ratio
    max_ratio = max(MIN_RATIO, MIN_FACTOR * max(plausible, latest.ratio))
    return ErrorLimit(address, total.ratio, math.ceil(1000 * max_ratio) / 1000)


def _judge(limit: ErrorLimit, history: _RouteHistory) -> ErrorLimit | None:
    """Return a limit with its evidence up to date, or None once the route need not be watched any longer."""
    if limit.errors:
        latest = history.latest(RECOVERY_INTERVALS)
        has_recovered = len(latest) == RECOVERY_INTERVALS and sum(latest, Proportion()).ratio <= limit.max_ratio
        return None if has_recovered else limit
    latest = history.latest(EVIDENCE_INTERVALS)
    total = sum(latest, Proportion())
    is_lasting = len(latest) == EVIDENCE_INTERVALS and all(interval.ratio > limit.max_ratio for interval in latest)
    if is_lasting and evidence_above(total, limit.max_ratio) >= WORSE_EVIDENCE:
        return replace(limit, errors=total.bad, requests=total.total)
    return limit if history.settled < WATCHED_INTERVALS else None
