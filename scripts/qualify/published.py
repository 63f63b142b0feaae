"""The qualification's latest verdicts, and their table in docs/contributing/releasing.md.

Every run records itself in `verdicts/`, whether it has passed or not, and deletes the runs that the table no longer
shows. `python -m scripts.qualify.published` rewrites the table.
"""

from __future__ import annotations

import textwrap
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Final

import msgspec

from scripts.cluster import ROOT
from scripts.qualify.report import STAGES, Report
from swarmpy import __version__

RUNS: Final = Path(__file__).with_name("verdicts")
PAGE: Final = ROOT / "docs" / "contributing" / "releasing.md"
_BEGIN: Final = "<!-- generated from scripts/qualify/verdicts -->\n"
_END: Final = "<!-- end of the generated verdicts -->\n"
_COLUMNS: Final = ("Stage", "Verdict", "Commit", "Seed", "Result")
_COMMIT_LENGTH: Final = 8
_MAX_FAILURE_LENGTH: Final = 120


class StageResult(msgspec.Struct, frozen=True):
    """A stage has passed if it has no `failures`."""

    headline: str
    failures: tuple[str, ...]


class Run(msgspec.Struct, frozen=True):
    """The published part of a report. `ended_at` is a Unix time."""

    release: str
    commit: str
    seed: int
    ended_at: int
    stages: dict[str, StageResult]


def run_of(report: Report, now_s: float) -> Run:
    stages = {
        stage: StageResult(outcome.headline, tuple(map(_shortened, outcome.failures)))
        for stage, outcome in report.outcomes.items()
    }
    return Run(__version__, report.commit, report.seed, int(now_s), stages)


def _shortened(failure: str) -> str:
    """Shorten a failure for publication, and remove the checkout's path. The report keeps the whole message."""
    return failure.replace(f"{ROOT}/", "")[: 2 * _MAX_FAILURE_LENGTH]


def read_runs() -> list[Run]:
    return [msgspec.json.decode(path.read_bytes(), type=Run) for path in RUNS.glob("*.json")]


def shown_runs(runs: Sequence[Run]) -> dict[str, list[Run]]:
    """Return each stage's runs for the release that was qualified last.

    A stage has every run on the last commit that it ran on, so a retry hides no failure. Of its runs with the same
    result, only the last is shown.
    """
    ordered = sorted(runs, key=lambda run: (run.ended_at, run.seed))
    latest = [run for run in ordered if run.release == ordered[-1].release]
    shown = {}
    for stage in dict.fromkeys((*STAGES, *(stage for run in latest for stage in run.stages))):
        found = [run for run in latest if stage in run.stages]
        found = [run for run in found if run.commit.startswith(found[-1].commit[:_COMMIT_LENGTH])]
        shown[stage] = list({(run.commit, run.stages[stage]): run for run in found}.values())
    return shown


def table(runs: Sequence[Run]) -> str:
    rows = [_COLUMNS, ("---",) * len(_COLUMNS), *_rows(runs)]
    return "".join(f"| {' | '.join(row)} |\n" for row in rows)


def _rows(runs: Sequence[Run]) -> Iterator[tuple[str, ...]]:
    for stage, found in shown_runs(runs).items():
        if not found:
            yield f"`{stage}`", "not run", "", "", ""
        for run in found:
            version = f"{run.release}, {run.commit[:_COMMIT_LENGTH]} {run.commit.partition(' ')[2]}".strip()
            verdict = "**failed**" if run.stages[stage].failures else "passed"
            yield f"`{stage}`", verdict, version, str(run.seed), _result(run.stages[stage])


def _result(result: StageResult) -> str:
    parts = [result.headline]
    if result.failures:
        first = result.failures[0].replace("`", "'").replace("|", "/")
        parts.append(f"`{textwrap.shorten(first, _MAX_FAILURE_LENGTH)}`")
        parts.append(f"and {len(result.failures) - 1} more" if result.failures[1:] else "")
    return "; ".join(filter(None, parts))


def with_table(page: str, runs: Sequence[Run]) -> str:
    """Return a page with the runs' table between its markers."""
    return f"{page[: page.index(_BEGIN)]}{_BEGIN}\n{table(runs)}\n{page[page.index(_END) :]}"


def record(run: Run) -> None:
    """Store a run, delete those that it replaces, and rewrite the table."""
    RUNS.mkdir(exist_ok=True)
    _path(run).write_bytes(msgspec.json.format(msgspec.json.encode(run), indent=2) + b"\n")
    runs = read_runs()
    shown = {_path(kept) for found in shown_runs(runs).values() for kept in found}
    for path in set(map(_path, runs)) - shown:
        path.unlink(missing_ok=True)
    rewrite_page()


def _path(run: Run) -> Path:
    return RUNS / f"{run.release}-{run.ended_at}-{run.seed}.json"


def rewrite_page() -> None:
    PAGE.write_text(with_table(PAGE.read_text(), read_runs()))


if __name__ == "__main__":
    rewrite_page()
