"""The checks and the report of `make apps PART=deploys`. Pure."""

from __future__ import annotations

import itertools
import math
import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from scripts.apps.deploy_cases import Case, Kind
from scripts.apps.verdict import Verdict

FAILURE_LIMIT_S: Final = 90
WAIT_LIMIT_S: Final = 60
"""How long a request waits for a new task, according to the manual. A request may fail only after this time."""
SLOW_LISTENER_LIMIT_S: Final = 35
DOWNTIME_TOLERANCE_S: Final = 3
MAX_MESSAGE_CHARS: Final = 160
_WARNING: Final = re.compile(r"\bwarning:", re.IGNORECASE)
_TABLE_OR_LOG: Final = re.compile(r"\S {3,}\S|^\S+ +\| ")
_COLUMNS: Final = (
    *("case", "kind", "exit status", "command s", "serves after s"),
    *("requests", "longest s", "down s", "result"),
)


@dataclass(frozen=True)
class Request:
    duration_s: float
    error: str = ""
    ended_at: float = 0.0


@dataclass
class Outcome:
    """What was observed in a case.

    Args:
        status: the exit status of the deploy; None if it did not run, or did not return.
        serves_after_s: the time from the command's end until the application passed its probes; None if it never did.
        problems: what is wrong with the application afterwards.
        stopped: the tasks, listeners and responses that are missing after a mistake that exited with 0.
        task_started_at: when a slow listener's command started.
        output: what a first deploy printed.
    """

    status: int | None = None
    command_s: float = 0.0
    serves_after_s: float | None = None
    requests: list[Request] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    stopped: list[str] = field(default_factory=list)
    task_started_at: float = 0.0
    output: str = ""

    @property
    def down_s(self) -> float:
        """The longest time without a successful response on the route."""
        if not self.requests:
            return 0.0
        first, last = self.requests[0], self.requests[-1]
        successes = (request.ended_at for request in self.requests if not request.error)
        times = (first.ended_at - first.duration_s, *successes, last.ended_at)
        return max(later - earlier for earlier, later in itertools.pairwise(times))

    @property
    def first_response_s(self) -> float:
        """The time from `task_started_at` to the next successful response on the route."""
        delays_s = (request.ended_at - self.task_started_at for request in self.requests if not request.error)
        return min((delay_s for delay_s in delays_s if delay_s > 0), default=math.inf)


def is_only_listed(case: Case, outcome: Outcome) -> bool:
    """Return whether a mistake was deployed without stopping anything that a deploy could observe."""
    return case.kind is Kind.BLIND and outcome.status == 0 and not outcome.stopped


def find_problems(case: Case, outcomes: Mapping[str, Outcome]) -> list[str]:
    """Return what is wrong with a case, given the outcomes so far by name."""
    outcome = outcomes.get(case.name)
    if outcome is None:
        return ["not run"]
    problems = []
    if outcome.status is None:
        problems.append("the command has not returned")
    elif case.kind.is_good == bool(outcome.status) and not is_only_listed(case, outcome):
        problems.append("; ".join((f"exit status {outcome.status}", *outcome.stopped)))
    if case.kind in (Kind.CERTAIN, Kind.FIRST_VERSION) and outcome.command_s > FAILURE_LIMIT_S:
        problems.append(f"the command took over {FAILURE_LIMIT_S} s")
    early = [request for request in outcome.requests if request.error and request.duration_s < WAIT_LIMIT_S]
    if case.kind is Kind.GOOD and early:
        problems.append(f"{len(early)} requests failed, the first with: {early[0].error}")
    if case.kind is Kind.SLOW_LISTENER and outcome.first_response_s > SLOW_LISTENER_LIMIT_S:
        problems.append(f"served after {outcome.first_response_s:.1f} s, not within {SLOW_LISTENER_LIMIT_S} s")
    if case.compared_with:
        reference_s = outcomes.get(f"{case.project}/{case.compared_with}", Outcome()).down_s
        if outcome.down_s > reference_s + DOWNTIME_TOLERANCE_S:
            problems.append(f"down for {outcome.down_s:.0f} s, against {reference_s:.0f} s in {case.compared_with}")
    return problems + _output_problems(outcome.output) + outcome.problems


def _output_problems(output: str) -> list[str]:
    problems = []
    for line in map(str.strip, output.splitlines()):
        if _WARNING.search(line):
            problems.append(f"a needless warning: {line}")
        if len(line) > MAX_MESSAGE_CHARS and not _TABLE_OR_LOG.search(line):
            problems.append(f"a message of {len(line)} characters: {line[:60]}...")
    return problems


def describe_success(case: Case, outcome: Outcome) -> str:
    """Return the result of a case that has no problems."""
    if is_only_listed(case, outcome):
        return "listed: it stops nothing"
    return f"ok, served after {outcome.first_response_s:.1f} s" if case.kind is Kind.SLOW_LISTENER else "ok"


def judge_deploys(cases: Sequence[Case], outcomes: Mapping[str, Outcome]) -> Verdict:
    """Return a row for each case. A case without an outcome has failed."""
    rows, failures = [_COLUMNS], []
    for case in cases:
        outcome = outcomes.get(case.name, Outcome())
        problems = find_problems(case, outcomes)
        failures += [f"{case.name}: {problem}" for problem in problems]
        requests = outcome.requests
        rows.append(
            (
                case.name,
                case.kind.value,
                "-" if outcome.status is None else str(outcome.status),
                f"{outcome.command_s:.0f}",
                "-" if outcome.serves_after_s is None else f"{outcome.serves_after_s:.0f}",
                f"{sum(bool(request.error) for request in requests)} of {len(requests)} failed" if requests else "-",
                f"{max(request.duration_s for request in requests):.0f}" if requests else "-",
                f"{outcome.down_s:.0f}" if requests else "-",
                "FAILED" if problems else describe_success(case, outcome),
            )
        )
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = [f"| {' | '.join(map(str.ljust, row, widths))} |" for row in rows]
    lines.insert(1, f"|{'|'.join('-' * (width + 2) for width in widths)}|")
    return Verdict("\n".join(lines), failures)
