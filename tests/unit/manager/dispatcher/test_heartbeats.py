"""Tests of heartbeat deadlines and partition detection."""

from __future__ import annotations

from collections import Counter

from hypothesis import given
from hypothesis import strategies as st

from swarmpy.manager.dispatcher.heartbeats import MAX_MISSED_IN_PARTITION, TIMEOUT_FACTOR_RESET_S, HeartbeatTracker


def test_node_expires_after_three_missed_heartbeats() -> None:
    beats = HeartbeatTracker()
    beats.record("a", 10.0, 2.0)
    assert beats.pop_expired(15.9) == []
    assert beats.pop_expired(16.0) == ["a"]
    assert beats.pop_expired(99.0) == []


def test_node_is_overdue_from_its_first_missed_heartbeat_and_while_it_restarts() -> None:
    beats = HeartbeatTracker()
    beats.record("a", 10.0, 2.0)
    assert [beats.is_overdue("a", now_s) for now_s in (12.2, 13.0)] == [False, True]
    beats.expect_restart("a", 10.5, 2.0)
    assert beats.is_overdue("a", 11.0)


def test_heartbeat_extends_the_deadline() -> None:
    beats = HeartbeatTracker()
    beats.record("a", 10.0, 2.0)
    beats.record("a", 14.0, 2.0)
    assert beats.pop_expired(16.0) == []
    assert beats.next_deadline_s() == 20.0
    assert beats.pop_expired(20.0) == ["a"]


def test_timeout_grows_each_time_a_node_returns() -> None:
    beats, now_s, waits = HeartbeatTracker(), 0.0, []
    for _ in range(5):
        beats.record("a", now_s, 2.0)
        deadline_s = beats.next_deadline_s()
        assert deadline_s is not None
        waits.append(deadline_s - now_s)
        now_s = deadline_s
        assert beats.pop_expired(now_s) == ["a"]
    assert waits == [6.0, 12.0, 24.0, 48.0, 48.0]
    now_s += TIMEOUT_FACTOR_RESET_S + 1
    beats.record("a", now_s, 2.0)
    assert beats.next_deadline_s() == now_s + 6.0


def test_forgotten_node_never_expires() -> None:
    beats = HeartbeatTracker()
    beats.record("a", 10.0, 2.0)
    beats.forget("a")
    assert beats.pop_expired(99.0) == []


def silent_from(beats: HeartbeatTracker, nodes: str, now_s: float, until_s: float) -> dict[str, float]:
    """Return when each of the nodes that say nothing any more is given up, looked at every half second."""
    found: dict[str, float] = {}
    while now_s < until_s:
        now_s += 0.5
        for node in "abcde":
            if node not in nodes:
                beats.record(node, now_s, 2.0)
        found |= dict.fromkeys(beats.pop_expired(now_s), now_s)
    return found


def test_silent_majority_is_presumed_partitioned() -> None:
    beats = HeartbeatTracker()
    for node in "abcde":
        beats.record(node, 0.0, 2.0)
    assert silent_from(beats, "abc", 0.0, 20.0) == {}
    assert beats.partitioned == 3
    assert silent_from(beats, "", 20.0, 40.0) == {}, "they are back, and none of their tasks was replaced"
    assert beats.partitioned == 0


def test_partitioned_nodes_expire_eventually() -> None:
    beats = HeartbeatTracker()
    for node in "abcde":
        beats.record(node, 0.0, 2.0)
    lost_s = 2.0 * MAX_MISSED_IN_PARTITION
    assert silent_from(beats, "abc", 0.0, 60.0) == dict.fromkeys("abc", lost_s)


def test_node_expires_soon_after_the_partition_heals() -> None:
    beats = HeartbeatTracker()
    for node in "abcde":
        beats.record(node, 0.0, 2.0)
    assert silent_from(beats, "abc", 0.0, 10.0) == {}
    assert silent_from(beats, "a", 10.0, 20.0) == {"a": 12.0}


def test_minority_or_two_nodes_are_not_presumed_partitioned() -> None:
    for nodes, silent in (("abcde", "ab"), ("ab", "ab")):
        beats = HeartbeatTracker()
        for node in nodes:
            beats.record(node, 0.0, 2.0)
        for node in set(nodes) - set(silent):
            beats.record(node, 5.0, 2.0)
        assert sorted(beats.pop_expired(6.0)) == list(silent)
        assert beats.partitioned == 0


@given(st.lists(st.tuples(st.sampled_from("ab"), st.floats(0, 3)), max_size=40))
def test_node_expires_exactly_at_its_last_deadline(steps: list[tuple[str, float]]) -> None:
    beats, deadlines, now_s = HeartbeatTracker(), dict[str, float](), 0.0
    silences = Counter[str]()
    for node, pause_s in steps:
        now_s += pause_s
        silent = set(beats.pop_expired(now_s))
        assert silent == {n for n, at in deadlines.items() if at <= now_s}
        silences.update(silent)
        deadlines = {n: at for n, at in deadlines.items() if at > now_s}
        beats.record(node, now_s, 1.0)
        deadlines[node] = now_s + 3.0 * min(8, 1 << silences[node])
