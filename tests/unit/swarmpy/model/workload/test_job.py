"""Tests of a job's run history."""

from __future__ import annotations

import msgspec
import pytest

from swarmpy.model.states import RunState
from swarmpy.model.workload.job import Run, append_run


def test_new_run_replaces_the_active_one() -> None:
    (first,) = append_run((), 1, 10.0, kept=5)
    assert first == Run(iteration=1, spec_version=1, started_at=10.0)
    before, second = append_run((first,), 2, 20.0, kept=5)
    assert (before.state, before.ended_at, before.message) == (RunState.REPLACED, 20.0, "replaced by run 2")
    assert (second.iteration, second.spec_version, second.is_active) == (2, 2, True)
    done = msgspec.structs.replace(first, state=RunState.COMPLETE, ended_at=15.0)
    assert append_run((done,), 2, 20.0, kept=5)[0] == done


@pytest.mark.parametrize(("kept", "numbers"), [(-1, [1, 2, 3, 4]), (3, [2, 3, 4]), (1, [4]), (0, [4])])
def test_history_is_limited(kept: int, numbers: list[int]) -> None:
    runs = tuple(Run(iteration=number, spec_version=1, state=RunState.COMPLETE) for number in (1, 2, 3))
    assert [run.iteration for run in append_run(runs, 1, 0.0, kept=kept)] == numbers
