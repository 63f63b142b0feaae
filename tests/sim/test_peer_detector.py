"""The failure detector on simulated links: it drops a lost peer in time, and does not flap."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from swarmpy.worker.network.peers.detector import IDLE_PER_ROUND, MAX_PROBES_PER_S, ROUND_S
from tests.support.peer_links import Links, simulate

HOUR_S = 3600.0


def busy_node(rng: random.Random) -> float:
    """Every step is late, and one in a hundred by up to five seconds."""
    return rng.uniform(0, 5) if rng.random() < 0.01 else rng.expovariate(1 / 0.02)


BAD_LINKS = {
    "2 % loss": Links(loss=0.02),
    "10 % loss": Links(loss=0.1),
    "300 ms round trips": Links(loss=0.1, round_trip_s=lambda _: 0.3, jitter_s=0.05),
    "700 ms round trips": Links(loss=0.02, round_trip_s=lambda _: 0.7, jitter_s=0.05),
    "a queue that fills": Links(loss=0.02, round_trip_s=lambda now_s: 0.25 if now_s % 60 > 30 else 0.001),
    "bursts of 200 ms": Links(loss=0.02, is_cut=lambda _, now_s: now_s % 7 > 6.8),
    "local stalls": Links(loss=0.1, stall_s=busy_node),
}


@pytest.mark.parametrize("name", BAD_LINKS)
def test_no_peer_is_dropped_in_an_hour(name: str) -> None:
    assert simulate(BAD_LINKS[name], HOUR_S).drops == []


@pytest.mark.parametrize("lost_at_s", [10 + 0.03 * step for step in range(11)])
def test_lost_peer_is_dropped_within_700_ms(lost_at_s: float) -> None:
    links = Links(is_cut=lambda peer, now_s: peer == "p1" and now_s > lost_at_s)
    [(at_s, peer)] = simulate(links, 20, peers=3).drops
    assert peer == "p1"
    assert 0.3 < at_s - lost_at_s < 0.7


def test_only_the_lost_one_of_300_peers_on_lossy_links_is_dropped() -> None:
    outcome = simulate(Links(loss=0.02, is_cut=lambda peer, now_s: peer == "p7" and now_s > 50), 60, peers=300)
    [(at_s, peer)] = outcome.drops
    assert peer == "p7"
    assert at_s < 51.05
    assert outcome.probes / 60 < 1.1 * MAX_PROBES_PER_S


def test_distant_peer_is_dropped_within_two_seconds() -> None:
    [(at_s, _)] = simulate(Links(round_trip_s=lambda _: 0.3, is_cut=lambda _, now_s: now_s > 10), 20).drops
    assert at_s < 12


def test_busy_node_still_drops_a_lost_peer() -> None:
    [(at_s, _)] = simulate(Links(stall_s=lambda _: 0.1, is_cut=lambda _, now_s: now_s > 10), 20).drops
    assert at_s < 13


@pytest.mark.parametrize(("outage_s", "hold_down_s"), [(4, 1), (10, 10)], ids=["short", "long enough for a reboot"])
def test_peer_returns_soon_after_an_outage_and_is_dropped_as_fast_the_next_time(outage_s, hold_down_s) -> None:
    outcome = simulate(Links(is_cut=lambda _, now_s: 20 - outage_s < now_s < 20 or now_s > 40), 50)
    [(returned_s, _)] = outcome.returns
    assert 20 < returned_s - hold_down_s < 21.6
    assert 40 < outcome.drops[1][0] < 40.7


def test_link_with_interruptions_of_a_second_is_dropped_only_the_first_time() -> None:
    outcome = simulate(Links(loss=0.02, is_cut=lambda _, now_s: now_s % 31 > 30), HOUR_S)
    assert (len(outcome.drops), len(outcome.returns)) == (1, 1)


def test_peer_that_keeps_failing_stays_dropped_until_it_is_stable() -> None:
    outcome = simulate(Links(is_cut=lambda _, now_s: now_s % 15 > 10 and now_s < 600), 700)
    assert len(outcome.drops) == len(outcome.returns) <= 5
    assert 600 < outcome.returns[-1][0] < 665


@pytest.mark.parametrize(("must_answer", "drops"), [(False, 0), (True, 1)])
def test_peer_that_never_answers_is_dropped_only_if_no_firewall_can_be_the_cause(must_answer: bool, drops: int) -> None:
    outcome = simulate(Links(is_cut=lambda *_: True), 60, must_answer=must_answer)
    assert len(outcome.drops) == drops
    assert outcome.probes < 90


def test_round_trip_is_learned_from_a_retry_if_the_first_probe_is_lost() -> None:
    assert simulate(Links(round_trip_s=lambda _: 0.7, is_cut=lambda _, now_s: now_s < 0.01), 10).drops == []


def test_first_contact_may_take_two_seconds() -> None:
    assert simulate(Links(is_cut=lambda _, now_s: now_s < 2), 10).drops == []


IDLE = Links(is_idle=lambda *_: True)


@pytest.mark.parametrize("peers", [4, 19, 299])
def test_idle_node_sends_as_many_probes_in_a_swarm_of_any_size(peers: int) -> None:
    after_first_round = simulate(IDLE, 60, peers=peers).probes - peers
    assert after_first_round / 60 == pytest.approx(IDLE_PER_ROUND / ROUND_S, rel=0.07)


@pytest.mark.parametrize("name", BAD_LINKS)
def test_no_idle_peer_is_dropped_on_a_bad_link(name: str) -> None:
    assert simulate(replace(BAD_LINKS[name], is_idle=IDLE.is_idle), 300, peers=19).drops == []


@pytest.mark.parametrize("used_from_s", [0, 5, 10, 10.1, 10.2, 11])
def test_peer_among_300_is_dropped_within_700_ms_of_its_loss_or_of_the_first_packet(used_from_s: float) -> None:
    links = Links(
        is_cut=lambda peer, now_s: peer == "p7" and now_s > 9,
        is_idle=lambda peer, now_s: peer != "p7" or now_s < used_from_s,
    )
    [(at_s, _)] = simulate(links, 15, peers=299).drops
    assert 0.3 < at_s - max(9, used_from_s) < 0.7


@pytest.mark.parametrize("lost_at_s", [1, 9, 20.5, 21])
def test_idle_peer_among_300_is_dropped_in_its_turn_and_returns_without_waiting_for_one(lost_at_s: float) -> None:
    links = replace(IDLE, is_cut=lambda peer, now_s: peer == "p7" and lost_at_s < now_s < 50)
    outcome = simulate(links, 65, peers=299)
    [(dropped_s, _)], [(returned_s, _)] = outcome.drops, outcome.returns
    assert dropped_s - lost_at_s < 23.5
    assert returned_s < 62, "the hold-down for a reboot takes 10 s"


def test_idle_peers_behind_a_partition_are_dropped_right_after_the_first() -> None:
    far = {f"p{number}" for number in range(100, 200)}
    drops = simulate(replace(IDLE, is_cut=lambda peer, now_s: peer in far and now_s > 5), 10, peers=299).drops
    assert {peer for _, peer in drops} == far
    assert drops[-1][0] < 6.5
