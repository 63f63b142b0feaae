"""Tests of the desired IPsec state, and that no transition loses a packet or sends cleartext."""

from __future__ import annotations

import random
from dataclasses import replace
from ipaddress import IPv4Address

from hypothesis import given
from hypothesis import strategies as st

from swarmpy.model.networking.network_keys import ROTATION_INTERVAL_S, KeyRing, active_key, rotate_if_due
from swarmpy.worker.network.esp.state import (
    BLOCK_OUTBOUND,
    CATCH_ALL_POLICIES,
    REQUIRE_INBOUND_ESP,
    IpsecChange,
    IpsecPolicy,
    IpsecSecurityAssociation,
    IpsecState,
    derive_association,
    desired_state,
    plan_changes,
)

OWN = IPv4Address("10.0.0.1")
NODES = [IPv4Address(f"10.0.0.{n}") for n in range(2, 6)]


def ring_of(step: int, seed: int = 1) -> KeyRing:
    """Return the ring after so many steps; another seed is another history."""
    rng = random.Random(seed)
    ring: KeyRing = ()
    for number in range(step + 1):
        following = rotate_if_due(ring, 1e9 + number * ROTATION_INTERVAL_S, rng.randbytes)
        assert following is not None
        ring = following
    return ring


def done(standing: IpsecState, change: IpsecChange) -> IpsecState:
    """Return what stands after one step, as the kernel has it: one of each name."""
    if isinstance(change.what, IpsecSecurityAssociation):
        rest = frozenset(one for one in standing.associations if one.name != change.what.name)
        assert change.drop or rest == standing.associations, "the kernel keeps the one that is there"
        return replace(standing, associations=rest if change.drop else rest | {change.what})
    policies = frozenset(one for one in standing.policies if one.name != change.what.name)
    return replace(standing, policies=policies if change.drop else policies | {change.what})


def reaches(sender: IpsecState, receiver: IpsecState, at: IPv4Address) -> bool:
    """Tell whether what `OWN` sends to a node is understood there."""
    by = next((one.spi for one in sender.policies if one.outbound and one.peer == at), 0)
    sent = {one for one in sender.associations if one.sender == OWN and one.name == (at, by)}
    return bool(sent & receiver.associations)


STANDINGS = st.builds(
    lambda peers, step, seed: (frozenset(peers), step, seed),
    st.sets(st.sampled_from(NODES)),
    st.integers(0, 6),
    st.sampled_from((1, 1, 1, 2)),
)


@given(STANDINGS, STANDINGS)
def test_every_transition_converges_without_cleartext(
    before: tuple[frozenset[IPv4Address], int, int], after: tuple[frozenset[IPv4Address], int, int]
) -> None:
    present, wanted = (desired_state(OWN, peers, ring_of(step, seed)) for peers, step, seed in (before, after))
    for change in plan_changes(present, wanted):
        present = done(present, change)
        assert present.policies >= CATCH_ALL_POLICIES
    assert present == wanted
    assert list(plan_changes(present, wanted)) == []


@given(st.integers(0, 6), st.sets(st.sampled_from(NODES), min_size=1), st.sets(st.sampled_from(NODES)))
def test_key_rotation_loses_no_packets(step: int, peers: set[IPv4Address], others: set[IPv4Address]) -> None:
    """Whether the receiver has made the step before, or makes it later."""
    present = desired_state(OWN, peers, ring_of(step))
    wanted = desired_state(OWN, others, ring_of(step + 1))
    receivers = {peer: [desired_state(peer, [OWN], ring_of(n)) for n in (step, step + 1)] for peer in peers & others}
    for change in plan_changes(present, wanted):
        present = done(present, change)
        assert all(reaches(present, one, peer) for peer, some in receivers.items() for one in some)


def test_catch_all_policies_are_added_first_and_removed_last() -> None:
    wanted = desired_state(OWN, NODES, ring_of(0))
    assert [change.what for change in plan_changes(IpsecState(), wanted)][:2] == [BLOCK_OUTBOUND, REQUIRE_INBOUND_ESP]
    assert [change.what for change in plan_changes(wanted, IpsecState())][-2:] == [REQUIRE_INBOUND_ESP, BLOCK_OUTBOUND]
    assert all(change.drop for change in plan_changes(wanted, IpsecState()))


def test_outbound_traffic_is_blocked_without_keys() -> None:
    assert desired_state(OWN, NODES, ()) == IpsecState(policies=CATCH_ALL_POLICIES)


def test_each_direction_of_each_pair_has_keys_of_its_own() -> None:
    key = active_key(ring_of(0))
    pairs = [(OWN, NODES[0]), (NODES[0], OWN), (OWN, NODES[1])]
    made = [derive_association(key, *pair) for pair in pairs]
    assert len({one.cipher_key for one in made} | {one.hash_key for one in made}) == 6
    assert made[0] == derive_association(key, *pairs[0]), "both ends work out the same"
    assert "key" not in repr(made[0])


def test_hidden_keys_are_assumed_to_match() -> None:
    wanted = desired_state(OWN, NODES[:1], ring_of(0))
    hidden = frozenset(replace(one, cipher_key=bytes(16), hash_key=bytes(32)) for one in wanted.associations)
    assert list(plan_changes(replace(wanted, associations=hidden), wanted)) == []


def test_outbound_policy_is_identified_by_its_peer() -> None:
    assert IpsecPolicy(outbound=True, peer=OWN, spi=1).name == IpsecPolicy(outbound=True, peer=OWN, spi=2).name
