"""Tests of heartbeat deadlines and partition detection."""

from __future__ import annotations

import math
from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.manager.dispatcher.heartbeats import TIMEOUT_FACTOR_RESET_S, HeartbeatTracker
from swarmpy.model.cluster.node import AbsenceCause

SILENT, NETWORK = AbsenceCause.SILENT, AbsenceCause.NETWORK
MANAGERS = "MNO"


def test_node_expires_after_three_missed_heartbeats() -> None:
    beats = HeartbeatTracker()
    beats.record("a", 10.0, 2.0)
    assert beats.pop_expired(15.9) == {}
    assert beats.pop_expired(16.0) == {"a": SILENT}
    assert beats.pop_expired(99.0) == {}


def test_heartbeat_extends_the_deadline() -> None:
    beats = HeartbeatTracker()
    beats.record("a", 10.0, 2.0)
    beats.record("a", 14.0, 2.0)
    assert beats.pop_expired(19.9) == {}
    assert beats.pop_expired(20.0) == {"a": SILENT}


def wait_for_expiry(beats: HeartbeatTracker, now_s: float) -> float:
    """Return how long it takes from `now_s` until a node expires."""
    return next(step / 4 for step in range(1000) if beats.pop_expired(now_s + step / 4))


def test_timeout_grows_each_time_a_node_returns() -> None:
    beats, waits = HeartbeatTracker(), []
    for _ in range(5):
        beats.record("a", sum(waits), 2.0)
        waits.append(wait_for_expiry(beats, sum(waits)))
    assert waits == [6.0, 12.0, 24.0, 48.0, 48.0]
    now_s = sum(waits) + TIMEOUT_FACTOR_RESET_S + 1
    beats.record("a", now_s, 2.0)
    assert wait_for_expiry(beats, now_s) == 6.0


def test_forgotten_node_never_expires() -> None:
    beats = HeartbeatTracker()
    beats.record("a", 10.0, 2.0)
    beats.forget("a")
    assert beats.pop_expired(99.0) == {}


def simulate(nodes: str, **silences: float | tuple[float, float]) -> dict[str, tuple[float, AbsenceCause]]:
    """Return when and why nodes are marked down, given the time of their last heartbeat, and of their return if any."""
    beats, down = HeartbeatTracker(), {}
    spans = {node: span if isinstance(span, tuple) else (span, math.inf) for node, span in silences.items()}
    for now_s in (step / 4 for step in range(600)):
        for node in nodes:
            last_s, return_s = spans.get(node, (math.inf, math.inf))
            if not last_s < now_s < return_s:
                beats.record(node, now_s, 2.0)
        down |= {node: (now_s, cause) for node, cause in beats.pop_expired(now_s, MANAGERS).items()}
    return down


@pytest.mark.parametrize(
    ("nodes", "silences", "down"),
    [
        pytest.param("Ma", {"a": 0}, {"a": (6, SILENT)}, id="the only worker"),
        pytest.param("Mab", {"a": 0}, {"a": (6, SILENT)}, id="one of two"),
        pytest.param("Mabcd", {"a": 0, "b": 0}, {"a": (6, SILENT), "b": (6, SILENT)}, id="half"),
        pytest.param("MNOa", {"a": 0, "N": 0}, {"a": (6, SILENT), "N": (6, SILENT)}, id="managers are not counted"),
        pytest.param("MNOab", {"a": 0, "b": 0}, {"a": (30, NETWORK), "b": (30, NETWORK)}, id="all workers"),
        pytest.param(
            "MNOabc",
            {"a": 0, "b": 2, "N": 2},
            {"a": (30, NETWORK), "b": (32, NETWORK), "N": (32, NETWORK)},
            id="a manager waits with the workers",
        ),
        pytest.param(
            "Mabcde",
            {"a": 0, "b": 1, "c": 3.5},
            {"a": (30, NETWORK), "b": (31, NETWORK), "c": (33.5, NETWORK)},
            id="seconds apart",
        ),
        pytest.param("Mabc", {"a": 0, "b": 4}, {"a": (6, SILENT), "b": (34, NETWORK)}, id="before the first is down"),
        pytest.param("Mab", {"a": 0, "b": 4.25}, {"a": (6, SILENT), "b": (10.25, SILENT)}, id="one after the other"),
        pytest.param("Mab", {"a": 0, "b": (3, 6.5)}, {"a": (6.5, SILENT)}, id="the other one is only late"),
        pytest.param("Mabc", {"a": (0, 21), "b": (1, 25), "c": (2, 29)}, {}, id="they return seconds apart"),
        pytest.param("Mabc", {"a": 0, "b": (0, 20), "c": (0, 20)}, {"a": (30, SILENT)}, id="one does not return"),
        pytest.param(
            "Mabcde",
            {"a": 0, "b": 20, "c": 40, "d": 60, "e": 60},
            {"a": (6, SILENT), "b": (26, SILENT), "c": (46, SILENT), "d": (90, NETWORK), "e": (90, NETWORK)},
            id="nodes that are down are not counted",
        ),
        pytest.param(
            "Mabc",
            {"a": 0, "b": 0, "c": 60},
            {"a": (30, NETWORK), "b": (30, NETWORK), "c": (66, SILENT)},
            id="a failure after a partition",
        ),
    ],
)
def test_time_and_cause_of_marking_nodes_down(nodes, silences, down) -> None:
    assert simulate(nodes, **silences) == down


def test_partition_does_not_lengthen_later_timeouts() -> None:
    beats = HeartbeatTracker()
    for node in "ab":
        beats.record(node, 0.0, 2.0)
    assert wait_for_expiry(beats, 0.0) == 30.0
    beats.record("a", 60.0, 2.0)
    assert wait_for_expiry(beats, 60.0) == 6.0


@pytest.mark.parametrize(("silent_s", "wait_s"), [(0, 12), (5, 7), (8, 4), (3600, 4)])
def test_new_leader_subtracts_the_earlier_silence_but_always_waits(silent_s: float, wait_s: float) -> None:
    beats = HeartbeatTracker()
    beats.expect_reconnect("a", 100.0, 2.0, silent_s)
    assert wait_for_expiry(beats, 100.0) == wait_s


def test_workers_that_are_looking_for_a_new_leader_are_no_partition() -> None:
    beats = HeartbeatTracker()
    for node, silent_s in (("a", 8.0), ("b", 0.0), ("c", 0.0)):
        beats.expect_reconnect(node, 0.0, 2.0, silent_s)
    assert beats.pop_expired(4.0) == {"a": SILENT}


def test_stall_of_the_leader_is_not_counted() -> None:
    beats = HeartbeatTracker()
    beats.record("a", 0.0, 2.0)
    beats.postpone(1.0, 61.0)
    assert wait_for_expiry(beats, 61.0) == 5.0


def test_node_that_was_heard_during_a_stall_gets_its_whole_timeout_afterwards() -> None:
    beats = HeartbeatTracker()
    beats.record("a", 30.0, 2.0)
    beats.postpone(1.0, 61.0)
    assert wait_for_expiry(beats, 61.0) == 6.0


@given(st.lists(st.tuples(st.sampled_from("aM"), st.floats(0, 3)), max_size=40))
def test_node_expires_exactly_at_its_last_deadline(steps: list[tuple[str, float]]) -> None:
    beats, deadlines, now_s = HeartbeatTracker(), dict[str, float](), 0.0
    silences = Counter[str]()
    for node, pause_s in steps:
        now_s += pause_s
        silent = set(beats.pop_expired(now_s, MANAGERS))
        assert silent == {n for n, at in deadlines.items() if at <= now_s}
        silences.update(silent)
        deadlines = {n: at for n, at in deadlines.items() if at > now_s}
        beats.record(node, now_s, 1.0)
        deadlines[node] = now_s + 3.0 * min(8, 1 << silences[node])
