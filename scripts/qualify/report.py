"""The report of one run of the qualification, and that of all runs on a commit."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Final

from scripts.qualify.soak.result import SoakResult
from scripts.trial import accounting
from scripts.trial.events import Event

STAGES: Final = {
    "archive": "build the release archive of this commit; the next four stages imply it",
    "upgrade": "deploy the production on the last release, upgrade it under load, and convert it to the mesh",
    "soak": "run random operations and faults on that cluster",
    "events": "replace its managers under autolock, with power cuts",
    "rebuild": "destroy all hosts, and rebuild the swarm with the guide's commands",
    "apps": "compare real applications under Docker Compose and under the checkout",
    "benchmarks": "measure the last release and the checkout in turns, and compare them",
    "figures": "measure the checkout beside other products, and update docs/figures.md",
}


@dataclass(frozen=True)
class Outcome:
    """The result of a stage: a summary in Markdown, the rules that it broke, and a line for the published table."""

    summary: str = ""
    failures: Sequence[str] = ()
    headline: str = ""


def events_outcome(events: Sequence[Event], results: Sequence[accounting.Result]) -> Outcome:
    failures = [f"{result.event}: {line}" for result in results for line in accounting.violations(result)]
    failures += [f"{event.name}: did not run" for event in events[len(results) :]]
    failed, sent = sum(result.web.failed for result in results), sum(result.web.sent for result in results)
    return Outcome(accounting.table(results), failures, f"{failed:,} of {sent:,} web requests failed")


def soak_outcome(result: SoakResult) -> Outcome:
    def counted(kinds: Mapping[str, int]) -> str:
        return f"{sum(kinds.values())} ({', '.join(f'{count} {kind}' for kind, count in sorted(kinds.items()))})"

    lines = (
        f"- Minutes: {result.minutes:.0f}",
        f"- Operations: {counted(result.operations)}",
        f"- Faults: {counted(result.faults)}",
        f"- Of both, at the same time as another: {result.overlapping}",
        f"- Acknowledged writes checked: {result.writes:,}",
    )
    headline = (
        f"{result.minutes:.0f} minutes, {sum(result.operations.values())} operations, "
        f"{sum(result.faults.values())} faults, {result.writes:,} writes checked"
    )
    return Outcome("\n".join(lines), [str(violation) for violation in result.violations], headline)


@dataclass
class Report:
    """A run's identity, and the outcomes of the stages that have ended so far.

    Args:
        stages: the stages that were asked for. The run has passed only if each has an outcome without failures.
        archive: the candidate's file name and digest; empty if no stage uses it.
        running: the stage that is being prepared, run or cleaned up.
    """

    commit: str
    seed: int
    stages: Sequence[str]
    archive: str = ""
    outcomes: dict[str, Outcome] = field(default_factory=dict)
    running: str = ""

    def add_failure(self, error: str) -> None:
        """Record an error under the running stage, which keeps its summary if only the cleanup has failed."""
        outcome = self.outcomes.get(self.running, Outcome())
        self.outcomes[self.running] = replace(outcome, failures=[*outcome.failures, error])

    def remaining(self) -> list[str]:
        """Return the stages that have no outcome yet."""
        return [stage for stage in self.stages if stage not in self.outcomes]

    def failures(self) -> list[str]:
        failed = [f"{stage}: {line}" for stage, outcome in self.outcomes.items() for line in outcome.failures]
        return [*failed, *(f"{stage}: did not run" for stage in self.remaining())]

    def markdown(self) -> str:
        facts = {"Commit": self.commit, "Archive": self.archive, "Seed": self.seed, "Stages": ", ".join(self.stages)}
        parts = ["# Qualification", "\n".join(f"- {name}: {value}" for name, value in facts.items() if value != "")]
        parts += [f"## {stage}\n\n{outcome.summary}" for stage, outcome in self.outcomes.items() if outcome.summary]
        parts += ["## Verdict", "\n".join(f"- FAILED: {line}" for line in self.failures()) or "Passed."]
        return "\n\n".join(parts) + "\n"


def combined_markdown(commit: str, runs: Mapping[str, Report]) -> str:
    """Return the report of all runs on a commit, given by name in their order.

    Each stage has the summary of its last run. The verdict lists every failure, so that a retry hides none.
    """
    parts, verdict = [f"# Qualification of {commit}"], []
    for stage in STAGES:
        outcomes = [(name, run.outcomes[stage]) for name, run in runs.items() if stage in run.outcomes]
        if not outcomes:
            verdict.append(f"- NOT RUN: {stage}")
            continue
        last_name, last = outcomes[-1]
        parts += filter(None, (f"## {stage}", f"The last run is {last_name}.", last.summary))
        label = "FAILED" if last.failures else "FAILED, but passed later"
        verdict += [f"- {label}: {stage}, in {name}: {line}" for name, outcome in outcomes for line in outcome.failures]
    return "\n\n".join((*parts, "## Verdict", "\n".join(verdict) or "Every stage has passed.")) + "\n"
