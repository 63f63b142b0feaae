"""The checks and the report of `make apps PART=deploys`. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from scripts.apps.deploy_cases import Case, Kind
from scripts.apps.verdict import Verdict

FAILURE_LIMIT_S: Final = 90
WAIT_LIMIT_S: Final = 60
"""How long the manual lets a request wait for a new task. Only then may it fail."""
_COLUMNS: Final = ("case", "kind", "exit status", "command s", "serves after s", "requests", "longest s", "result")


@dataclass(frozen=True)
class Request:
    duration_s: float
    error: str = ""


@dataclass
class Outcome:
    """What was observed in a case.

    Args:
        status: the exit status of the deploy; None if it did not run, or did not return.
        serves_after_s: the time from the command's end until the application passed its probes; None if it never did.
        problems: what is wrong with the application afterwards.
    """

    status: int | None = None
    command_s: float = 0.0
    serves_after_s: float | None = None
    requests: list[Request] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)


def find_problems(case: Case, outcome: Outcome) -> list[str]:
    problems = []
    if outcome.status is None:
        problems.append("the command has not returned")
    elif case.kind.is_good == bool(outcome.status):
        problems.append(f"exit status {outcome.status}")
    if case.kind in (Kind.CERTAIN, Kind.FIRST_VERSION) and outcome.command_s > FAILURE_LIMIT_S:
        problems.append(f"the command took over {FAILURE_LIMIT_S} s")
    early = [request for request in outcome.requests if request.error and request.duration_s < WAIT_LIMIT_S]
    if case.kind is Kind.GOOD and early:
        problems.append(f"{len(early)} requests failed, the first with: {early[0].error}")
    return problems + outcome.problems


def judge_deploys(cases: Sequence[Case], outcomes: Mapping[str, Outcome]) -> Verdict:
    """Return a row for each case. A case without an outcome has failed."""
    rows, failures = [_COLUMNS], []
    for case in cases:
        outcome = outcomes.get(case.name, Outcome())
        problems = find_problems(case, outcome) if case.name in outcomes else ["not run"]
        failures += [f"{case.name}: {problem}" for problem in problems]
        requests = outcome.requests
        rows.append(
            (
                case.name,
                case.kind.value,
                "-" if outcome.status is None else str(outcome.status),
                f"{outcome.command_s:.0f}",
                "-" if outcome.serves_after_s is None else f"{outcome.serves_after_s:.0f}",
                f"{sum(bool(one.error) for one in requests)} of {len(requests)} failed" if requests else "-",
                f"{max(one.duration_s for one in requests):.0f}" if requests else "-",
                "FAILED" if problems else "ok",
            )
        )
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    lines = [f"| {' | '.join(map(str.ljust, row, widths))} |" for row in rows]
    lines.insert(1, f"|{'|'.join('-' * (width + 2) for width in widths)}|")
    return Verdict("\n".join(lines), failures)
