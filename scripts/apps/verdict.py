"""Compares swarmpy's checks with Compose's, and with the manual's table of intended differences."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from scripts.apps.deployment import Checks

COMMAND: Final = "command"
SERVES: Final = "serves"
Results = dict[str, dict[str, Checks]]
"""The checks of one side, by project and event."""


@dataclass(frozen=True)
class Difference:
    """An intended difference from Compose: a row of the manual's table, which `quote` identifies."""

    quote: str
    projects: Sequence[str]
    events: Sequence[str]
    checks: Sequence[str]

    def covers(self, project: str, event: str, check: str) -> bool:
        return project in self.projects and event in self.events and check in self.checks


INTENDED_DIFFERENCES: Final = ()
"""The rows of the table in docs/reference/compose.md that make a check fail."""


@dataclass(frozen=True)
class Verdict:
    """A table in Markdown, with a cell for each project and event, and a line for each failure."""

    table: str
    failures: Sequence[str]


def is_valid_reference(checks: Checks | None) -> bool:
    """Return whether Compose's result can be the reference. If Compose fails to serve, the project is at fault."""
    return checks is not None and not checks[COMMAND] and not checks[SERVES]


def judge(
    projects: Sequence[str],
    events: Sequence[str],
    compose: Results,
    swarmpy: Results,
    differences: Sequence[Difference],
) -> Verdict:
    rows = [["project", *events], ["---"] * (len(events) + 1)]
    failures = []
    for project in projects:
        theirs, ours = compose.get(project, {}), swarmpy.get(project, {})
        cells = dict.fromkeys(events, "-")
        for event in (event for event in events if event in ours):
            cells[event], problems = _compare(project, event, theirs.get(event), ours[event], differences)
            failures += [f"{project}, {event}: {problem}" for problem in problems]
        if missed := [event for event in events if event not in ours]:
            failures.append(f"{project}: did not reach {missed[0]}")
        rows.append([project, *cells.values()])
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    table = "\n".join(f"| {' | '.join(map(str.ljust, row, widths))} |" for row in rows)
    return Verdict(f"{table}\n\nFailed checks: ONLY IN SWARMPY, [as the manual intends], (in Compose too).", failures)


def _compare(
    project: str, event: str, theirs: Checks | None, ours: Checks, differences: Sequence[Difference]
) -> tuple[str, list[str]]:
    """Return a cell of the table, and its failures."""
    if theirs is None or not is_valid_reference(theirs):
        reason = (theirs[COMMAND] or theirs[SERVES]) if theirs else "it has not run"
        return " ".join(("?", *_failed(ours))), [f"no result from Compose: {reason}"]
    words, failures = [], []
    for check in _failed(ours):
        if theirs.get(check):
            words.append(f"({check})")
        elif any(difference.covers(project, event, check) for difference in differences):
            words.append(f"[{check}]")
        else:
            words.append(check.upper())
            failures.append(f"{check}: {ours[check]}")
    return " ".join(words) or "ok", failures


def _failed(checks: Checks) -> list[str]:
    return [name for name, problem in checks.items() if problem]
