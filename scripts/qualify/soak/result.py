"""The outcome of a soak."""

from __future__ import annotations

import enum
from collections.abc import Mapping
from dataclasses import dataclass


class Check(enum.StrEnum):
    """The invariant that a violation has broken."""

    LOST_WRITE = "lost-write"
    EMPTY_START = "empty-start"
    TWO_WRITERS = "two-writers"
    FAILED_REQUEST = "failed-request"
    TRACEBACK = "traceback"
    RECOVERY = "recovery"
    FALSE_ALARM = "false-alarm"
    GROWTH = "growth"
    RECURRENCE = "recurrence"
    OPERATION = "operation"
    TOO_FEW_SAMPLES = "too-few-samples"


@dataclass(frozen=True)
class Violation:
    """A broken invariant. `round` is the number of the round after which it was found."""

    round: int
    check: Check
    message: str

    def __str__(self) -> str:
        return f"round {self.round}: {self.check}: {self.message}"


@dataclass(frozen=True)
class SoakResult:
    """What a soak did and found. It has passed if there are no `violations`.

    Args:
        minutes: how long it really ran.
        operations: the number of planned operations, by kind.
        faults: the number of faults, by kind.
        overlapping: how many of the operations and faults started while another was running.
        writes: the number of acknowledged writes that were checked.
    """

    seed: int
    minutes: float
    operations: Mapping[str, int]
    faults: Mapping[str, int]
    overlapping: int
    writes: int
    violations: tuple[Violation, ...]

    def __str__(self) -> str:
        operations, faults = sum(self.operations.values()), sum(self.faults.values())
        return (
            f"seed {self.seed}, {self.minutes:.1f} minutes: {operations} operations and {faults} faults, of which "
            f"{self.overlapping} started during another; {self.writes} writes; {len(self.violations)} violations"
        )
