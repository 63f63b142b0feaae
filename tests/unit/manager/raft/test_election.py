"""The timing of early elections after the leader is lost."""

from __future__ import annotations

from itertools import accumulate, pairwise

import pytest

from swarmpy.manager.raft.election import EARLY_ELECTION_JITTER_S, campaign_delays_s


def test_members_campaign_in_order_of_id() -> None:
    firsts = [next(campaign_delays_s(rank)) for rank in range(5)]
    assert firsts[0] == 0.0
    assert all(later - sooner > EARLY_ELECTION_JITTER_S for sooner, later in pairwise(firsts))


@pytest.mark.parametrize("rank", range(5))
def test_attempts_back_off_and_end(rank: int) -> None:
    again = list(campaign_delays_s(rank))[1:]
    assert again == sorted(again)
    assert again[-1] > 10 * again[0]


def test_simultaneous_candidates_drift_apart() -> None:
    """Whatever time the others take to answer, some attempt of the first has that long before the second's next."""
    first, second = ([*accumulate(campaign_delays_s(rank))] for rank in (0, 1))
    gaps = [min((b for b in second if b > a), default=a) - a for a in first]
    assert max(gaps) > 1.0
