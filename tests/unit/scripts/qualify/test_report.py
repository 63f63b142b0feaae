import msgspec
import pytest

from scripts.qualify.__main__ import run_stages
from scripts.qualify.report import STAGES as ALL_STAGES
from scripts.qualify.report import Outcome, Report, combined_markdown, soak_outcome
from scripts.qualify.soak.result import Check, SoakResult, Violation

STAGES = ("upgrade", "soak", "rebuild")


def test_a_run_passes_only_once_every_stage_has_ended():
    report = Report("abc", 0, STAGES, outcomes={"upgrade": Outcome(), "soak": Outcome()})
    assert report.failures() == ["rebuild: did not run"]
    report.outcomes["rebuild"] = Outcome()
    assert report.failures() == []
    assert report.markdown().endswith("Passed.\n")


def run_with_error_in_soak(report, error):
    def run_next():
        if report.running == "soak":
            raise error
        report.outcomes[report.running] = Outcome()

    run_stages(report, run_next)


def test_an_error_fails_only_the_stage_that_was_running():
    run_with_error_in_soak(report := Report("abc", 0, STAGES), RuntimeError("no leader"))
    assert report.failures() == ["soak: RuntimeError: no leader"]


def test_an_interrupt_ends_the_run():
    with pytest.raises(KeyboardInterrupt):
        run_with_error_in_soak(report := Report("abc", 0, STAGES), KeyboardInterrupt())
    assert report.failures() == ["soak: was interrupted", "rebuild: did not run"]


def test_an_error_after_the_last_stage_fails_the_run():
    report = Report("abc", 0, ["soak"], outcomes={"soak": Outcome("a table")}, running="soak")
    report.add_failure("a process survived")
    assert (report.failures(), "a table" in report.markdown()) == (["soak: a process survived"], True)


def test_separate_runs_add_up_and_a_retry_hides_no_failure():
    def saved(**outcomes):
        return msgspec.json.decode(msgspec.json.encode(Report("abc", 0, [*outcomes], "", outcomes)), type=Report)

    runs = {"first": saved(**{stage: Outcome() for stage in ALL_STAGES if stage != "soak"})}
    assert combined_markdown("abc", runs).endswith("\n- NOT RUN: soak\n")
    assert combined_markdown("abc", runs | {"second": saved(soak=Outcome())}).endswith("Every stage has passed.\n")
    runs["second"] = saved(soak=Outcome("old table", ["a write is lost"]))
    assert combined_markdown("abc", runs).endswith("\n- FAILED: soak, in second: a write is lost\n")
    text = combined_markdown("abc", runs | {"third": saved(soak=Outcome("new table"))})
    assert text.endswith("\n- FAILED, but passed later: soak, in second: a write is lost\n")
    assert ("old table" in text, "new table" in text) == (False, True)


def test_the_report_names_the_run_and_what_the_soak_did():
    lost = Violation(3, Check.LOST_WRITE, "one order is gone")
    result = SoakResult(0, 60.0, {"move": 2, "drain": 1}, {"power-cut": 4}, 2, 1200, (lost,))
    text = Report("abc", 0, ["soak"], "a.tar.gz, SHA-256 123", {"soak": soak_outcome(result)}).markdown()
    assert {
        "- Commit: abc",
        "- Archive: a.tar.gz, SHA-256 123",
        "- Seed: 0",
        "- Operations: 3 (1 drain, 2 move)",
        "- Faults: 4 (4 power-cut)",
        "- FAILED: soak: round 3: lost-write: one order is gone",
    } <= set(text.splitlines())
