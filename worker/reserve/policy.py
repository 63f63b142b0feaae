"""Decisions that keep a reserve of one resource available, and the choice of the task to evict. Pure.

The reserve is measured against what the machine has available, so it holds whatever else runs there. With a reserve of
100 MiB and a tolerance of 16 MiB:

    tasks use   available
    300         260         no shortage; the kernel slows the tasks down beyond 300 + 160 + 33, a third into it
    300         70          another program has grown, and the tasks have not: no eviction
    450         110         that program has ended, and a task leaks
    462         98          a shortage, but the tasks have grown by only 12 since the last reading without one
    470         90          they have grown by 20: one is evicted
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

MAX_INTERVAL_S: Final = 0.5
MIN_INTERVAL_S: Final = 0.05
NEVER_KILLED: Final = -1000
"""The OOM score adjustment that exempts a task, as it does from the kernel's OOM killer."""


@dataclass(frozen=True, slots=True)
class Reading:
    """The state of one resource: what the machine has in total, what is left of it, and what all tasks use."""

    total: int
    available: int
    used_by_tasks: int


@dataclass(frozen=True, slots=True)
class Candidate:
    """A task's use of one resource. `baseline` is its use shortly after its start; 0 until then."""

    task_id: str
    used: int
    baseline: int = 0
    reserved: int = 0
    has_data: bool = False
    oom_score_adj: int = 0


class Reserve:
    """Tracks the readings of one resource.

    Attributes:
        limit: the use at which the kernel should hold the tasks back until the next reading. It is well above the use
            that causes an eviction.
        interval_s: when the next reading is due. That is sooner while the tasks grow fast.
    """

    def __init__(self, amount: int, tolerance: int) -> None:
        """
        Args:
            tolerance: how much the tasks may grow during a shortage, such as for a health check.
        """
        self._amount, self._tolerance = amount, tolerance
        self._accepted_use = 0
        self._last: Reading | None = None
        self.limit = 0
        self.interval_s = MAX_INTERVAL_S

    def observe(self, reading: Reading, elapsed_s: float) -> bool:
        """Return whether the tasks have grown into the reserve. Whatever they use at the first reading is accepted."""
        spare = reading.available - self._amount
        if spare >= 0 or self._last is None:
            self.accept(reading)
        growth = reading.used_by_tasks - (self._last or reading).used_by_tasks
        left_s = elapsed_s * spare / growth if growth > 0 else float("inf")
        self.interval_s = min(max(left_s / 2, MIN_INTERVAL_S), MAX_INTERVAL_S)
        self._last = reading
        return reading.used_by_tasks > self._accepted_use + self._tolerance

    def accept(self, reading: Reading) -> None:
        """Let the tasks keep what they use now, even if that is part of the reserve."""
        self._accepted_use = reading.used_by_tasks
        spare = max(reading.available - self._amount, 0)
        self.limit = reading.used_by_tasks + spare + max(self._amount // 3, 2 * self._tolerance)

    def choose_victim(self, candidates: Iterable[Candidate], reading: Reading) -> Candidate | None:
        """Return the task to evict; None if all are exempt, or too small to make a difference.

        While half of the reserve is left, a task within its reservation is exempt. Nor is a steady task evicted for the
        growth of smaller ones, such as a scheduled job on a server that has always been nearly full.
        """
        eligible = (task for task in candidates if task.used >= self._tolerance and task.oom_score_adj > NEVER_KILLED)
        is_urgent = reading.available < self._amount // 2
        if not is_urgent:
            eligible = (task for task in eligible if task.used > task.reserved)
        victim = max(eligible, key=lambda task: (_score(task, reading.total), task.used), default=None)
        return victim if victim and (is_urgent or victim.used - victim.baseline >= self._tolerance) else None


def _score(task: Candidate, total: int) -> float:
    """Rank a task by its use beyond its reservation.

    Growth counts four times as much as what the task has needed from the start, so that a leak outranks a larger,
    steady server. A task with data counts half, since it needs a recovery. The adjustment has the kernel's meaning.
    """
    excess = max(task.used - task.reserved, 0)
    growth = min(max(task.used - task.baseline, 0), excess)
    return (growth + (excess - growth) / 4) / (2 if task.has_data else 1) + task.oom_score_adj * total / 1000
