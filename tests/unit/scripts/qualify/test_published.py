"""The published table of the qualification's verdicts."""

from __future__ import annotations

from msgspec.structs import replace

from scripts.qualify import published
from scripts.qualify.published import PAGE
from scripts.qualify.report import Outcome, Report
from swarmpy import __version__

COMMIT = "0123456789abcdef"


def test_failed_and_missing_stages_are_listed(monkeypatch, tmp_path):
    monkeypatch.setattr(published, "RUNS", tmp_path / "runs")
    monkeypatch.setattr(published, "PAGE", page := tmp_path / "releasing.md")
    page.write_text(PAGE.read_text())
    failed = Outcome("", ["round 3: `a | b`\nfailed", "another"], "60 minutes")
    first = published.run_of(Report(COMMIT, 1, ["soak", "rebuild"], outcomes={"soak": failed}), 20)
    second = Report(f"{COMMIT} with uncommitted changes", 2, ["soak"], outcomes={"soak": Outcome(headline="all well")})
    earlier = replace(first, commit="fedcba9876543210", ended_at=15)
    for run in (published.run_of(second, 30), first, earlier, replace(first, release="0.1.0", ended_at=10)):
        published.record(run)
    rows = [
        line
        for line in page.read_text().partition("<!-- generated")[2].splitlines()
        if line.startswith(("| `soak`", "| `events`", "| `rebuild`"))
    ]
    version = f"{__version__}, 01234567"
    assert rows == [
        f"| `soak` | **failed** | {version} | 1 | 60 minutes; `round 3: 'a / b' failed`; and 1 more |",
        f"| `soak` | passed | {version} with uncommitted changes | 2 | all well |",
        "| `events` | not run |  |  |  |",
        "| `rebuild` | not run |  |  |  |",
    ]
    assert sorted(run.ended_at for run in published.read_runs()) == [20, 30]


def test_a_repeated_result_is_shown_once():
    reports = [Report(COMMIT, seed, ["soak"], outcomes={"archive": Outcome()}) for seed in (1, 2)]
    shown = published.shown_runs([published.run_of(report, 10) for report in reports])
    assert [run.seed for run in shown["archive"]] == [2]


def test_the_page_has_the_recorded_runs():
    page = PAGE.read_text()
    assert page == published.with_table(page, published.read_runs()), "run `python -m scripts.qualify.published`"
