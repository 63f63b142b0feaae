"""Decisions that keep a reserve of one resource available, and the choice of the task to evict. Pure.

The reserve is measured against what the machine has available, so it holds whatever else runs there. With a reserve of
100 MiB and a tolerance of 16 MiB:

    tasks use   available
    300         260         no shortage; the kernel slows the tasks down beyond 300 + 160 + 33, a third into it
    300         70          another program has grown, and the tasks have not: no eviction
    450         110         that program has ended, and a task leaks
    462         98          a shortage, but the tasks have grown by only 12 since the last reading without one
    470         90          they have grown by 20: the task that leaks is evicted
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from swarmpy.worker.reserve.history import LAST_MINUTE_S, Growth

MAX_INTERVAL_S: Final = 0.5
MIN_INTERVAL_S: Final = 0.05
NEVER_KILLED: Final = -1000
"""The OOM score adjustment that exempts a task from eviction, and from the kernel's OOM killer."""


@dataclass(frozen=True, slots=True)
class ResourceReading:
    """The state of one resource: what the machine has in total, what is left of it, and what all tasks use."""

    total: int
    available: int
    used_by_tasks: int


@dataclass(frozen=True, slots=True)
class Candidate:
    """A task that could be evicted. `growth` has an entry for each time window in which its usage has grown.

    A task that `is_expendable`, such as that of a restore test, is evicted first, whichever task has grown.
    """

    task_id: str
    used: int
    growth: tuple[Growth, ...] = ()
    reserved: int = 0
    has_data: bool = False
    oom_score_adj: int = 0
    is_expendable: bool = False


@dataclass(frozen=True, slots=True)
class _Score:
    """The weighted growth of a task's resource usage, by which tasks are ranked for eviction.

    Attributes:
        growth: the largest growth in any time window.
        new_growth: the largest growth that is still ongoing and exceeds the task's earlier peaks.
        rate: the highest growth per second among the windows with significant growth; 0 if there is no such window.
    """

    task: Candidate
    growth: float
    new_growth: float
    rate: float


class Reserve:
    """The eviction policy that keeps a reserve of one resource (memory or process IDs) free.

    It decides when the tasks have grown into the reserve, and which task to evict.

    Attributes:
        limit: the tasks' total usage at which the kernel should throttle them until the next reading. It is well above
            the usage that causes an eviction.
        interval_s: the time until the next reading. It is shorter while the tasks' usage grows fast.
    """

    def __init__(self, amount: int, tolerance: int) -> None:
        """
        Args:
            tolerance: how much the tasks may grow during a shortage, such as for a health check.
        """
        self._amount, self._tolerance = amount, tolerance
        self._significant_growth = max(amount // 2, tolerance)
        self._noise = max(tolerance // 4, 1)
        self._accepted_use = 0
        self._last: ResourceReading | None = None
        self.limit = 0
        self.interval_s = MAX_INTERVAL_S

    def observe(self, reading: ResourceReading, elapsed_s: float) -> bool:
        """Return whether the tasks have grown into the reserve. Their usage at the first reading is always allowed."""
        spare = reading.available - self._amount
        if spare >= 0 or self._last is None:
            self.accept(reading)
        growth = reading.used_by_tasks - (self._last or reading).used_by_tasks
        left_s = elapsed_s * spare / growth if growth > 0 else float("inf")
        self.interval_s = min(max(left_s / 2, MIN_INTERVAL_S), MAX_INTERVAL_S)
        self._last = reading
        return reading.used_by_tasks > self._accepted_use + self._tolerance

    def accept(self, reading: ResourceReading) -> None:
        """Let the tasks keep what they use now, even if that is part of the reserve."""
        self._accepted_use = reading.used_by_tasks
        spare = max(reading.available - self._amount, 0)
        self.limit = reading.used_by_tasks + spare + max(self._amount // 3, 2 * self._tolerance)

    def choose_victim(self, candidates: Iterable[Candidate], reading: ResourceReading) -> Candidate | None:
        """Return the task to evict; None if the choice can wait, or if all tasks are exempt or tiny.

        Growth is significant if it amounts to half of the reserve. While at least half of the reserve is still free,
        only a task that has significant growth and stores no data is evicted. So a small job may finish on a server
        that is nearly full, a database may finish warming up, and a leak has to show itself before anything else is
        blamed for it.
        """
        eligible = [task for task in candidates if task.used >= self._noise and task.oom_score_adj > NEVER_KILLED]
        if expendable := next((task for task in eligible if task.is_expendable), None):
            return expendable
        over_reservation = [task for task in eligible if task.used > task.reserved]
        victim = self._rank_first([self._score(task, reading.total) for task in over_reservation or eligible])
        if victim is None or reading.available < self._amount // 2:
            return victim
        is_growing = any(self._weigh(victim, growth) >= self._significant_growth for growth in victim.growth)
        return victim if is_growing and not victim.has_data else None

    def _rank_first(self, scores: list[_Score]) -> Candidate | None:
        if growing := [score for score in scores if score.rate]:
            fastest = max(growing, key=lambda score: (score.rate, score.task.used)).task
            largest = max(growing, key=lambda score: score.new_growth).task
            # A database that warms up grows faster than a slow leak. So if the fastest-growing task stores data, and
            # the task with the largest growth does not, evict the latter.
            return largest if fastest.has_data and not largest.has_data else fastest
        first = max(scores, key=self._order_small_growth, default=None)
        return first.task if first else None

    def _order_small_growth(self, score: _Score) -> tuple[float, ...]:
        return score.growth // self._noise, score.new_growth // self._noise, not score.task.has_data, score.task.used

    def _score(self, task: Candidate, total: int) -> _Score:
        adjustment = task.oom_score_adj * total / 1000  # scaled as by the kernel's OOM killer
        windows = (*task.growth, Growth(LAST_MINUTE_S, 0))  # so that the adjustment counts without growth
        amounts = [(self._weigh(task, growth) + adjustment, growth.duration_s) for growth in windows]
        rates = (amount / duration_s for amount, duration_s in amounts if amount >= self._significant_growth)
        ongoing = (growth for growth in windows if growth.is_ongoing)
        return _Score(
            task,
            growth=max(amounts)[0],
            new_growth=max(self._weigh(task, growth, regained_weight=0) for growth in ongoing) + adjustment,
            rate=max(rates, default=0),
        )

    def _weigh(self, task: Candidate, growth: Growth, regained_weight: float = 1 / 4) -> float:
        """Return how much a task's growth counts against it.

        A return to an earlier peak has a low weight, since the usage of many programs oscillates. The weight is not
        zero, since a leak may follow a peak. Growth that may have ended is never significant. A task that stores data
        needs crash recovery after an eviction, so its growth counts half. Its return to an earlier peak counts no more
        than the tolerance.
        """
        swing = growth.regained * regained_weight
        amount = growth.amount - growth.regained + (min(swing, self._tolerance) if task.has_data else swing)
        if not growth.is_ongoing:
            amount = min(amount, self._significant_growth / 2)
        return min(amount, max(task.used - task.reserved, 0)) / (2 if task.has_data else 1)
