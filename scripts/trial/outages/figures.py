"""The figures of an outage, and their targets. Pure functions."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from scripts.trial import accounting
from scripts.trial.accounting import MAX_HANG_S, Period
from scripts.trial.containers import Program
from scripts.trial.load.records import Operation
from swarmpy.model.workload.restart import BACKOFF_RESET_S, FIRST_BACKOFF_S, MAX_BACKOFF_S

NEVER: Final = math.inf


@dataclass(frozen=True)
class Figure:
    """A measured value, which must not exceed `limit`. Without a limit, it is only reported."""

    name: str
    value: float
    limit: float | None = None
    unit: str = ""

    @property
    def is_missed(self) -> bool:
        return self.limit is not None and self.value > self.limit

    def format(self, value: float | None) -> str:
        if value is None:
            return ""
        return "never" if value == NEVER else f"{round(value, 1):g} {self.unit}".strip()

    def __str__(self) -> str:
        target = "" if self.limit is None else f" (at most {self.format(self.limit)})"
        return f"{self.name}: {self.format(self.value)}{target}"


@dataclass(frozen=True)
class OutageResult:
    """The figures of an outage, and the error that ended it early, if any."""

    event: str
    figures: Sequence[Figure]
    error: str = ""

    @property
    def violations(self) -> list[str]:
        return [str(figure) for figure in self.figures if figure.is_missed] + ([self.error] if self.error else [])


def undisturbed(operations: Iterable[Operation], clients: Collection[str], period: Period) -> list[Figure]:
    """Return the figures of a period in which no request may fail. A hung or dead client fails them too."""
    traffic = accounting.traffic(operations, clients, period)
    return [
        Figure(f"failed requests, of {traffic.sent}", traffic.failed, 0),
        Figure("longest wait for a response", traffic.outage_s, MAX_HANG_S, "s"),
    ]


def seconds_until_serving(operations: Iterable[Operation], task_ids: Collection[str], since_s: float) -> float:
    """Return how long it took until each of these tasks had responded to a request that ended after `since_s`."""
    first_s = dict.fromkeys(task_ids, NEVER)
    for operation in operations:
        if operation.task_id in first_s and operation.end_s > since_s:
            first_s[operation.task_id] = min(first_s[operation.task_id], operation.end_s)
    return max(first_s.values(), default=NEVER) - since_s


def last_failure_s(operations: Iterable[Operation], since_s: float) -> float:
    """Return how long after `since_s` the last request failed; 0 if none has."""
    return max([since_s, *(operation.end_s for operation in operations if operation.error)]) - since_s


def max_backoff_s(uptimes_s: Sequence[float]) -> float:
    """Return the longest default backoff after a task's last crash, given how long it had served before each crash."""
    consecutive = 0
    for uptime_s in uptimes_s[1:]:
        consecutive = 0 if uptime_s >= BACKOFF_RESET_S else consecutive + 1
    return min(MAX_BACKOFF_S, FIRST_BACKOFF_S * 2.0 ** (consecutive - 1)) if consecutive else 0.0


def disturbed_tasks(samples: Sequence[Collection[Program]], services: Collection[str]) -> int:
    """Return how many tasks of these services stopped, restarted or started between the first sample and the last."""
    changes = (program for sample in samples for program in set(sample).symmetric_difference(samples[0]))
    return len({program.task_id for program in changes if program.service in services})


def max_copies(samples: Iterable[Collection[Program]], service: str) -> int:
    """Return the highest number of a service's programs that ran at once."""
    return max(sum(program.service == service for program in sample) for sample in samples)


def max_replaced(before: Collection[Program], after: Collection[Program]) -> int:
    """Return the highest number of its original programs that any service has lost."""
    return max(Counter(program.service for program in before if program not in after).values(), default=0)


def table(results: Iterable[OutageResult]) -> str:
    """Format results as a Markdown table."""
    rows = [
        (result.event, figure.name, figure.format(figure.value), figure.format(figure.limit))
        for result in results
        for figure in result.figures
    ]
    return accounting.markdown_table([("Outage", "Figure", "Measured", "At most"), *rows])
