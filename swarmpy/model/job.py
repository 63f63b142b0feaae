"""The runs of a job: each time that it is started, all of its tasks run to their end once more. Pure."""

from collections.abc import Sequence

import msgspec

from swarmpy.model.base import Model
from swarmpy.model.states import RunState


class Run(Model, frozen=True):
    """One run. `iteration` numbers a job's runs from 1 on; `spec_version` is the template that its tasks are made from.

    Writers: who starts it (the API for a user, the orchestrator by a schedule), which also says that another took its
    place; the orchestrator its end. `message` says why it failed, `due_at` when a schedule had it begin. Times are wall
    seconds. `total` is how many tasks of a replicated job it has; 0, as in older rows: as many as the spec says.
    """

    iteration: int
    spec_version: int
    started_at: float = 0.0
    state: RunState = RunState.ACTIVE
    ended_at: float = 0.0
    message: str = ""
    due_at: float = 0.0
    total: int = 0

    @property
    def is_active(self) -> bool:
        return self.state is RunState.ACTIVE


class Timetable(Model, frozen=True):
    """How a job's schedule stands. `next_at` is when it runs next, in wall seconds; `missed` counts the runs that did
    not take place since the schedule was set, and `message` says of the last ones why.
    """

    next_at: float = 0.0
    missed: int = 0
    message: str = ""


def has_failed(runs: Sequence[Run]) -> bool:
    """Return whether a job's latest run failed."""
    return bool(runs) and runs[-1].state is RunState.FAILED


def started(
    runs: Sequence[Run],
    spec_version: int,
    now_s: float,
    *,
    kept: int,
    replaces: bool = True,
    due_at: float = 0.0,
    total: int = 0,
) -> tuple[Run, ...]:
    """Return a job's runs with a new one.

    Args:
        kept: how many runs are remembered, the new one counted; below 0: all. Those that go on are always among them.
        replaces: whether it takes the place of those that are not over.
        due_at: when the schedule had it begin; 0: somebody asked for it.
        total: how many tasks of a replicated job it has.
    """
    number = runs[-1].iteration + 1 if runs else 1
    before = [
        msgspec.structs.replace(run, state=RunState.REPLACED, ended_at=now_s, message=f"run {number} took its place")
        if run.is_active and replaces
        else run
        for run in runs
    ]
    first = 0 if kept < 0 else max(0, len(before) + 1 - max(kept, 1))
    known = (run for place, run in enumerate(before) if place >= first or run.is_active)
    return (*known, Run(iteration=number, spec_version=spec_version, started_at=now_s, due_at=due_at, total=total))
