"""A sequential test of whether a new version has too many bad requests, and more than the old version. Pure.

Requests are grouped into strata: short periods in which both versions had traffic. If the versions are equally good, a
bad request of a stratum belongs to the new one with a probability equal to its share of that stratum's requests. That
holds however the error rate and the shares change over time, so an outage that hits both versions is not evidence.

Evidence is measured as the exponent of the Chernoff bound: a value of e occurs by chance with a probability below
exp(-e). The thresholds are high because the test is repeated every second, on many windows.

That bound assumes independent requests, but errors come in bursts: a task stalls, or notices the end of an outage a
second after the others. Under load, one such glitch is overwhelming evidence. A regression must therefore still show
when the new version's worst seconds are left out.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterable, Iterator
from functools import reduce
from operator import attrgetter
from typing import Final

from swarmpy.model.base import Model

MIN_WINDOW_S: Final = 30.0
"""The shortest period over which the requests are compared with a limit."""
GLITCH_S: Final = 4
"""How many of a version's worst seconds are ignored as a glitch. Each one delays the rollback of a broken version."""
MIN_FACTOR: Final = 1.25
"""How much worse than the old version the new one must be. With enough traffic, any difference is significant."""
_ABOVE_LIMIT_EVIDENCE: Final = math.log(1e2)
WORSE_EVIDENCE: Final = math.log(1e7)
_OUTAGE_RATIO: Final = 0.5
_STRATUM_REQUESTS: Final = 5
_MAX_STRATA: Final = 300
_LATEST_REQUESTS: Final = 100
_BASELINE_REQUESTS: Final = 1000
_MAX_BASELINE_SAMPLES: Final = 300
_BAD: Final = attrgetter("bad")


class Proportion(Model, frozen=True):
    """A number of requests, of which `bad` failed or were slow."""

    total: int = 0
    bad: int = 0

    def __add__(self, other: Proportion) -> Proportion:
        return Proportion(self.total + other.total, self.bad + other.bad)

    def __sub__(self, other: Proportion) -> Proportion:
        return Proportion(self.total - other.total, self.bad - other.bad)

    @property
    def ratio(self) -> float:
        return self.bad / self.total if self.total else 0.0

    @property
    def max_ratio(self) -> float:
        """The ratio plus two standard errors."""
        return self.ratio + 2 * math.sqrt(self.ratio * (1 - self.ratio) / max(1, self.total))


class Window(Model, frozen=True):
    """The request counts of the new and the old version since `start_s`. A bad request is a failed or slow one.

    Attributes:
        expected: how many of all bad requests the new version would have had if both versions were equally good.
        worst: the new version's counts for each of its `GLITCH_S` worst seconds.
    """

    start_s: float = 0.0
    new: Proportion = Proportion()
    old: Proportion = Proportion()
    expected: float = 0.0
    worst: tuple[Proportion, ...] = ()

    def extend_back(self, earlier: Window) -> Window:
        new, old, expected = self.new + earlier.new, self.old + earlier.old, self.expected + earlier.expected
        return Window(earlier.start_s, new, old, expected, _worst((*self.worst, *earlier.worst)))

    @property
    def is_worse(self) -> bool:
        """Whether the new version has at least `MIN_FACTOR` times as many bad requests as the old version.

        The counts are adjusted for each version's share of the traffic.
        """
        expected_of_old = self.new.bad + self.old.bad - self.expected
        return self.new.bad * expected_of_old >= MIN_FACTOR * self.old.bad * self.expected


def _worst(seconds: Iterable[Proportion]) -> tuple[Proportion, ...]:
    return tuple(sorted(filter(_BAD, seconds), key=_BAD, reverse=True)[:GLITCH_S])


def evidence_above(observed: Proportion, probability: float) -> float:
    """Return how strongly the counts suggest that the true rate of bad requests is above `probability`.

    The result is the exponent of the Chernoff bound: a value of e occurs by chance with a probability below exp(-e).
    """
    ratio = observed.ratio
    if ratio <= probability:
        return 0.0
    divergence = ratio * math.log(ratio / probability)
    if ratio < 1:
        divergence += (1 - ratio) * math.log((1 - ratio) / (1 - probability))
    return observed.total * divergence


class Comparison:
    """Tests whether a new version has more bad requests of one kind (failed, or slow) than the old version.

    `total` counts the requests of both versions since the new version's first request.
    """

    def __init__(self, before: Proportion) -> None:
        """`before` counts the service's requests just before the rollout, and may be empty."""
        self.total = Window()
        self._strata: deque[Window] = deque(maxlen=_MAX_STRATA)
        self._is_open = False
        self._is_alone = False
        self._baseline: deque[Proportion] = deque([before], maxlen=_MAX_BASELINE_SAMPLES)

    def add(self, now_s: float, new: Proportion, old: Proportion, *, is_alone: bool) -> None:
        """Record the requests of one second.

        Args:
            is_alone: no old task gets traffic, so the new version is compared with the old one's last requests.
        """
        if is_alone != self._is_alone:
            self._strata.clear()
            self._is_alone, self._is_open = is_alone, False
        if old.total:
            self._baseline.append(old)
        if not new.total and not self._is_open:
            return
        self.total = self.total.extend_back(Window(now_s, new, old))
        stratum = self._strata.pop() if self._is_open else Window(now_s)
        worst = _worst((*stratum.worst, new))
        new, old = stratum.new + new, stratum.old + old
        expected = (new.bad + old.bad) * new.total / (new.total + old.total)
        self._strata.append(Window(stratum.start_s, new, old, expected, worst))
        self._is_open = not is_alone and min(new.total, old.total) < _STRATUM_REQUESTS

    @property
    def baseline(self) -> Proportion:
        """The old version's latest requests.

        It has just enough requests for a ratio, so that the ratio reflects an outage that has only just started.
        """
        return self._latest_of_old(_LATEST_REQUESTS)

    def find_regression(self, limit: float, now_s: float, min_requests: int) -> Window | None:
        """Return the longest window that proves the new version to be above `limit` and worse than the old one."""
        limit, found = self._effective_limit(limit), None
        for window in self._windows(now_s):
            is_proven = window.new.total >= min_requests and self._is_regression(window, limit)
            if is_proven and not _may_be_glitch(window, limit, now_s):
                found = window
        return Window(found.start_s, found.new, self.baseline) if found is not None and self._is_alone else found

    def is_doubtful(self, limit: float) -> bool:
        """Return whether the new version is above `limit`, and a regression cannot be ruled out.

        That is the case if the new version looks worse than the old version, or if so many requests are bad that an
        outage could be hiding a regression.
        """
        window = reduce(Window.extend_back, self._strata, Window())
        is_worse = window.new.ratio > self._effective_limit(limit) if self._is_alone else window.is_worse
        return window.new.ratio > limit and (is_worse or window.new.ratio > _OUTAGE_RATIO)

    def _latest_of_old(self, requests: int) -> Proportion:
        total = Proportion()
        for sample in reversed(self._baseline):
            if total.total >= requests:
                break
            total += sample
        return total

    def _effective_limit(self, limit: float) -> float:
        """Return the allowed ratio of bad requests.

        If no old task gets traffic any more, `limit` is raised to `MIN_FACTOR` times the old version's last ratio.
        """
        if not self._is_alone:
            return limit
        return max(limit, MIN_FACTOR * max(self.baseline.ratio, self._latest_of_old(_BASELINE_REQUESTS).max_ratio))

    def _windows(self, now_s: float) -> Iterator[Window]:
        """Yield the windows that end now and are long enough, shortest first. The whole history always qualifies."""
        window = Window()
        for count, stratum in enumerate(reversed(self._strata), 1):
            window = window.extend_back(stratum)
            if now_s - window.start_s >= MIN_WINDOW_S or count == len(self._strata):
                yield window

    def _is_regression(self, window: Window, limit: float) -> bool:
        new, old = window.new, window.old
        if self._is_alone:
            return evidence_above(new, limit) >= WORSE_EVIDENCE
        if evidence_above(new, limit) < _ABOVE_LIMIT_EVIDENCE or not window.is_worse:
            return False
        all_bad = Proportion(new.bad + old.bad, new.bad)
        return evidence_above(all_bad, window.expected / all_bad.total) >= WORSE_EVIDENCE


def _may_be_glitch(window: Window, limit: float, now_s: float) -> bool:
    """Return whether the evidence against the new version is too weak once its worst few seconds are left out."""
    worst = sum(window.worst, Proportion())
    rest = window.new - worst
    if rest.total < worst.total and now_s - window.start_s >= MIN_WINDOW_S:
        return False  # those seconds had most of its traffic, as with a short smoke test
    return evidence_above(rest, max(limit, window.old.ratio)) < _ABOVE_LIMIT_EVIDENCE
