"""The rounds that a seed gives."""

from __future__ import annotations

import itertools

import pytest

from scripts.qualify.soak import plan
from scripts.qualify.soak.actions import ACTIONS

SEEDS = range(20)


def rounds(seed, count=100, actions=ACTIONS):
    return list(itertools.islice(plan.draw_rounds(seed, actions), count))


def test_seed_decides_the_rounds():
    assert rounds(1) == rounds(1) != rounds(2)


@pytest.mark.parametrize("seed", SEEDS)
def test_a_third_of_the_steps_start_during_another(seed):
    pairs = [steps for steps in rounds(seed) if len(steps) == 2]
    assert 3 * len(pairs) == sum(map(len, rounds(seed)))
    for first, second in pairs:
        lasts_s = first.duration_s if first.action.is_fault else first.action.min_duration_s
        assert first.delay_s == 0 <= second.delay_s < lasts_s


@pytest.mark.parametrize("seed", SEEDS)
def test_short_soak_has_every_action(seed):
    assert {step.action for steps in rounds(seed, 25) for step in steps} == set(ACTIONS)


@pytest.mark.parametrize("seed", SEEDS)
def test_steps_of_a_round_do_not_undo_each_other(seed):
    for steps in rounds(seed):
        changed = [thing for step in steps for thing in step.action.changes]
        hit = [step.host for step in steps if step.action.is_fault]
        assert len(set(changed)) == len(changed)
        assert len({*hit, plan.command_host(steps)}) == len(hit) + 1


def test_one_host_has_every_fault_but_a_restart():
    steps = [step for steps in rounds(0, 500) for step in steps if step.action.is_fault]
    assert {step.action for step in steps if step.host == plan.LASTING_HOST} == {
        action for action in ACTIONS if action.is_fault and not action.restarts_host
    }


def test_action_that_cannot_overlap_with_itself_runs_alone():
    moves = [action for action in ACTIONS if action.name == "move"]
    assert set(map(len, rounds(0, actions=moves))) == {1}


@pytest.mark.parametrize("seed", SEEDS)
def test_clones_and_restores_run_alone(seed):
    assert {len(steps) for steps in rounds(seed) if any(step.action.runs_alone for step in steps)} == {1}
