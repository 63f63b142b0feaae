"""Decides whether the candidate is slower than the last release, from rounds in which both were measured. Pure.

Each round gives one ratio: the candidate's cost divided by the last release's. A change in the machine's speed affects
both, and the ratios' spread is the noise that remains. A figure is worse only if that noise cannot explain it:

    ratios of the rounds                   mean   interval       verdict
    1.04 0.93 1.02                         1.00   0.71 to 1.40   ok
    1.31 1.24 1.40 1.28 1.35 1.22 1.30     1.30   1.22 to 1.39   worse
    1.60 0.80 1.30 1.10 0.90 1.70 1.20     1.19   0.81 to 1.76   unclear

A figure fails only after the last possible round, so that the same code does not get several chances to fail.
"""

from __future__ import annotations

import math
import statistics
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from scripts.bench.report import format_cell
from scripts.qualify.report import Outcome
from scripts.trial.accounting import markdown_table

MAX_RATIO: Final = 1.1
MAX_UPPER_BOUND: Final = 2.0
"""Rounds that cannot rule out this ratio are too noisy for their mean to count."""
MIN_ROUNDS: Final = 3
MAX_ROUNDS: Final = 7
_STUDENTS_T: Final = {3: 9.925, 4: 5.841, 5: 4.604, 6: 4.032, 7: 3.707}
"""The critical values of Student's t for a two-sided interval of 99 %, by the number of rounds."""


class Verdict(StrEnum):
    OK = "ok"
    UNCLEAR = "unclear"
    WORSE = "worse"


@dataclass(frozen=True)
class Comparison:
    """One figure's positive values for both releases, in the order of their `MIN_ROUNDS` to `MAX_ROUNDS` rounds."""

    name: str
    unit: str
    last: Sequence[float]
    candidate: Sequence[float]

    @property
    def ratio(self) -> float:
        """The geometric mean of the rounds' ratios. Above 1, the candidate costs more."""
        return math.exp(statistics.fmean(self._log_ratios()))

    @property
    def interval(self) -> tuple[float, float]:
        """The 99 % confidence interval of the ratio."""
        rounds = len(self.last)
        factor = math.exp(_STUDENTS_T[rounds] * statistics.stdev(self._log_ratios()) / math.sqrt(rounds))
        return self.ratio / factor, self.ratio * factor

    @property
    def verdict(self) -> Verdict:
        low, high = self.interval
        if low > MAX_RATIO:
            return Verdict.WORSE
        return Verdict.OK if self.ratio <= MAX_RATIO and high <= MAX_UPPER_BOUND else Verdict.UNCLEAR

    def _log_ratios(self) -> list[float]:
        sign = -1 if self.unit.endswith("/s") else 1  # the cost of a rate is its inverse
        return [sign * math.log(new / old) for old, new in zip(self.last, self.candidate, strict=True)]


def needs_another_round(rounds: int, comparisons: Iterable[Comparison]) -> bool:
    """Return whether to repeat a benchmark, given its figures after `rounds` rounds."""
    if rounds < MIN_ROUNDS:
        return True
    return rounds < MAX_ROUNDS and any(comparison.verdict is not Verdict.OK for comparison in comparisons)


def outcome(last_release: str, comparisons: Collection[Comparison], errors: Sequence[str]) -> Outcome:
    """Return the stage's outcome. `errors` describes the benchmarks that gave no figures."""
    worse = [
        f"{comparison.name} costs {comparison.ratio:.2f} times as much as in {last_release} ({_bounds(comparison)})"
        for comparison in comparisons
        if comparison.verdict is Verdict.WORSE
    ]
    headline = f"{len(worse)} of {len(comparisons)} figures are worse than in {last_release}"
    if unclear := [f"`{comparison.name}`" for comparison in comparisons if comparison.verdict is Verdict.UNCLEAR]:
        headline += f"; unclear: {', '.join(unclear)}"
    header = ("Figure", "Unit", last_release, "Candidate", "Ratio of costs", "Interval", "Rounds", "Verdict")
    return Outcome(markdown_table([header, *map(_cells, comparisons)]), [*worse, *errors], headline)


def _cells(comparison: Comparison) -> tuple[str, ...]:
    medians = (format_cell(statistics.median(values)) for values in (comparison.last, comparison.candidate))
    judged = (f"{comparison.ratio:.2f}", _bounds(comparison), str(len(comparison.last)), comparison.verdict)
    return (comparison.name, comparison.unit, *medians, *judged)


def _bounds(comparison: Comparison) -> str:
    low, high = comparison.interval
    return f"{low:.2f} to {high:.2f}"
