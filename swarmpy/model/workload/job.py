"""Job runs. Each time a job is started, a new run executes all of its tasks to completion."""

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from swarmpy.model.base import Model
from swarmpy.model.states import RunState

KEEPS_FAILING_AFTER: Final = 3
"""How often a task of a run must fail before that is more than a passing error."""


class Run(Model, frozen=True):
    """One run of a job. `iteration` numbers the runs from 1; `spec_version` identifies their task template.

    `message` explains a failure, and `due_at` is the scheduled start. Times are Unix timestamps. `total` is the task
    count of a replicated job; 0, as in older rows, means the count in the spec.

    The component that starts a run (the API for a user, the orchestrator for a schedule) creates it and marks the runs
    that it replaces. The orchestrator records its end.

    Two flags say why a run failed. With `has_timed_out`, its tasks are stopped.
    `is_cut_short` means that the next run was due while a task waited for one of its first retries.
    """

    iteration: int
    spec_version: int
    started_at: float = 0.0
    state: RunState = RunState.ACTIVE
    ended_at: float = 0.0
    message: str = ""
    due_at: float = 0.0
    total: int = 0
    has_timed_out: bool = False
    is_cut_short: bool = False

    @property
    def is_active(self) -> bool:
        return self.state is RunState.ACTIVE


class RunSummary(Model, frozen=True):
    """The results of a job's ended runs. Times are Unix timestamps, or 0 if there is none.

    `last` is the latest run that completed or failed, and `failures` counts the failed runs since the last success.
    `replaced_since` is the start of the first run that was replaced after `last`.
    """

    last: Run | None = None
    failures: int = 0
    last_success_at: float = 0.0
    longest_success_s: float = 0.0
    replaced_since: float = 0.0


class ScheduleStatus(Model, frozen=True):
    """The status of a job's schedule.

    `next_at` is the Unix time of the next run. `missed` counts the runs skipped since the schedule was set, and
    `message` explains the latest ones.
    """

    next_at: float = 0.0
    missed: int = 0
    message: str = ""


def has_failed(runs: Sequence[Run]) -> bool:
    """Return whether a job's latest run failed."""
    return bool(runs) and runs[-1].state is RunState.FAILED


def summarize_runs(summary: RunSummary, runs: Iterable[Run]) -> RunSummary:
    """Return `summary` with further runs added, given oldest first."""
    last, failures, success_at, longest_s, replaced_since = msgspec.structs.astuple(summary)
    for run in runs:
        is_success = run.state is RunState.COMPLETE
        if is_success:
            success_at, longest_s = max(success_at, run.ended_at), max(longest_s, run.ended_at - run.started_at)
        if run.is_active or (last is not None and run.iteration < last.iteration):  # it outlasted a later run
            continue
        if run.state is RunState.REPLACED:
            replaced_since = replaced_since or run.started_at
        else:
            last, failures, replaced_since = run, 0 if is_success else failures + 1, 0.0
    return RunSummary(last, failures, success_at, longest_s, replaced_since)


def append_run(
    runs: Sequence[Run],
    spec_version: int,
    now_s: float,
    *,
    kept: int,
    replaces: bool = True,
    due_at: float = 0.0,
    total: int = 0,
) -> tuple[Run, ...]:
    """Return a job's run history with a new run appended.

    Args:
        kept: how many runs to keep, including the new one; negative keeps all. Active runs are always kept.
        replaces: whether the new run replaces the active ones.
        due_at: the scheduled start time, or 0 for a manual run.
        total: the task count of a replicated job.
    """
    number = runs[-1].iteration + 1 if runs else 1
    before = [
        msgspec.structs.replace(run, state=RunState.REPLACED, ended_at=now_s, message=f"replaced by run {number}")
        if run.is_active and replaces
        else run
        for run in runs
    ]
    first = 0 if kept < 0 else max(0, len(before) + 1 - max(kept, 1))
    known = (run for index, run in enumerate(before) if index >= first or run.is_active)
    return (*known, Run(iteration=number, spec_version=spec_version, started_at=now_s, due_at=due_at, total=total))
