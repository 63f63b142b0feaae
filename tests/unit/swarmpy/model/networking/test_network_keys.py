"""Tests of overlay key rotation: nodes that are one rotation apart can still communicate."""

from __future__ import annotations

import random
from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from swarmpy.model.networking.network_keys import (
    ROTATION_INTERVAL_S,
    SECRET_BYTES,
    KeyRing,
    NetworkKey,
    active_key,
    rotate_if_due,
)


def rings(pauses: list[float]) -> list[KeyRing]:
    """Return the rings that come one after the other when the clock is looked at after these pauses."""
    rng, now_s = random.Random(1), 1e9
    found: list[KeyRing] = []
    for pause_s in [0.0, *pauses]:
        now_s += pause_s
        ring = rotate_if_due(found[-1] if found else (), now_s, rng.randbytes)
        found += [ring] if ring is not None else []
    return found


@given(st.lists(st.floats(-2 * ROTATION_INTERVAL_S, 3 * ROTATION_INTERVAL_S), max_size=12))
def test_consecutive_rings_are_compatible(pauses: list[float]) -> None:
    for before, after in pairwise(rings(pauses)):
        assert active_key(before) in after
        assert active_key(after) in before
        assert [key.number for key in after] == [key.number + 1 for key in before]
        assert abs(after[-1].made_at - before[-1].made_at) >= ROTATION_INTERVAL_S


def test_ring_rotates_only_after_the_interval() -> None:
    first, second = rings([ROTATION_INTERVAL_S - 1, 1.0])
    assert [key.number for key in first] == [1, 2, 3]
    assert len({key.secret for key in (*first, *second)}) == 4
    assert all(len(key.secret) == SECRET_BYTES for key in second)


def test_repr_omits_the_secret() -> None:
    assert repr((NetworkKey(7, b"secret"),)) == "(NetworkKey(number=7),)"
