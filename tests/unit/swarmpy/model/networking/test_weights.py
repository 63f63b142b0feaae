"""Weighted cycles of stable backends and canaries."""

import pytest

from swarmpy.model.networking.weights import MAX_EXTRA_TURNS, MAX_WEIGHT, task_weights, weighted_cycle


def cycle_of(stable, canaries, share):
    return weighted_cycle([*((n, 0.0) for n in range(stable)), *((-n - 1, share) for n in range(canaries))])


@pytest.mark.parametrize("share", [0.001, 0.01, 0.05, 0.33, 0.5, 0.9, 0.99])
@pytest.mark.parametrize(("stable", "canaries"), [(1, 1), (3, 1), (7, 3), (10, 10), (500, 500), (5000, 1)])
def test_canaries_get_their_share_of_a_bounded_cycle(stable, canaries, share):
    cycle = cycle_of(stable, canaries, share)
    assert sum(backend < 0 for backend in cycle) / len(cycle) == pytest.approx(share, rel=0.03, abs=0.0005)
    assert len(cycle) <= stable + canaries + MAX_EXTRA_TURNS
    assert all(1 <= weight <= MAX_WEIGHT for weight in task_weights(stable, canaries, share))


def test_a_canary_has_evenly_spaced_turns():
    assert [turn for turn, backend in enumerate(cycle_of(3, 1, 0.05)) if backend < 0] == [19, 39, 59]


def test_a_group_that_is_alone_gets_all_traffic():
    assert (cycle_of(2, 0, 0.05), cycle_of(0, 2, 0.05)) == ([0, 1], [-1, -2])
