from __future__ import annotations

import random

from swarmpy.errors import Code, NotLeaderError, SwarmError
from swarmpy.worker.session.session import ManagerSelector, ManagerUnreachableError, retry_delay_s

GONE = SwarmError(Code.UNAVAILABLE, "gone")
MANAGERS = ("m1", "m2", "m3")


def test_managers_are_tried_round_robin_with_backoff_per_round() -> None:
    choice = ManagerSelector()
    tried, breaths = [], []
    for _ in range(7):
        tried.append(choice.next(MANAGERS))
        breaths.append(choice.record_end(GONE, MANAGERS, settled=False))
    assert tried == ["m1", "m2", "m3", "m1", "m2", "m3", "m1"]
    assert breaths == [0, 0, 1, 0, 0, 2, 0]


def test_stable_session_resets_the_failure_count() -> None:
    choice = ManagerSelector()
    assert [
        choice.record_end(GONE, MANAGERS, settled=settled) for settled in (False, False, True, False, False, False)
    ] == [
        *(0, 0, 0),
        *(0, 0, 1),
    ]


def test_leader_redirect_is_followed_once() -> None:
    choice = ManagerSelector()
    assert choice.next(MANAGERS) == "m1"
    choice.record_end(NotLeaderError("m9 leads", "m9"), MANAGERS, settled=False)
    assert choice.next(MANAGERS) == "m9"
    choice.record_end(GONE, MANAGERS, settled=False)
    assert choice.next(MANAGERS) == "m2"


def test_lost_leader_is_tried_last() -> None:
    choice = ManagerSelector()
    choice.next(MANAGERS)
    choice.record_end(NotLeaderError("m2 leads", "m2"), MANAGERS, settled=False)
    assert choice.next(MANAGERS) == "m2"
    choice.record_end(GONE, MANAGERS, settled=True)
    assert [choice.next(MANAGERS) for _ in MANAGERS] == ["m3", "m1", "m2"]


def test_redirect_loop_backs_off() -> None:
    choice = ManagerSelector()
    breaths = [choice.record_end(NotLeaderError("not me", "m1"), ("m1", "m2"), settled=False) for _ in range(4)]
    assert breaths == [0, 1, 0, 2]


def test_managers_from_a_redirect_are_tried_until_a_session_is_stable() -> None:
    choice = ManagerSelector()
    choice.next(MANAGERS)
    choice.record_end(NotLeaderError("nobody leads", "", ("m1", "n2", "n3")), MANAGERS, settled=False)
    tried = []
    for _ in range(5):
        tried.append(choice.next(MANAGERS))
        choice.record_end(GONE, MANAGERS, settled=False)
    assert tried == ["m2", "m3", "n2", "n3", "m1"]
    choice.record_end(GONE, MANAGERS, settled=True)
    assert "n2" not in {choice.next(MANAGERS) for _ in range(6)}


def lose_leader(choice: ManagerSelector) -> None:
    """Have m1 name m3 as the leader, which cannot be reached."""
    choice.next(MANAGERS)
    choice.record_end(NotLeaderError("m3 leads", "m3"), MANAGERS, settled=False)
    assert (choice.next(MANAGERS), choice.unreachable_leader) == ("m3", "")
    choice.record_end(ManagerUnreachableError("m3", "connection timed out"), MANAGERS, settled=False)


def test_relay_is_requested_only_after_a_connection_to_the_leader_has_failed() -> None:
    choice = ManagerSelector()
    lose_leader(choice)
    assert (choice.next(MANAGERS), choice.unreachable_leader) == ("m2", "m3")


def test_leader_that_refuses_a_session_is_not_unreachable() -> None:
    choice = ManagerSelector()
    lose_leader(choice)
    choice.next(MANAGERS)
    choice.record_end(GONE, MANAGERS, settled=False)
    assert choice.next(MANAGERS) == "m3"
    choice.record_end(GONE, MANAGERS, settled=False)
    assert choice.unreachable_leader == ""


def test_new_leader_is_tried_directly() -> None:
    choice = ManagerSelector()
    lose_leader(choice)
    choice.next(MANAGERS)
    choice.record_end(NotLeaderError("m1 leads", "m1"), MANAGERS, settled=False)
    assert (choice.next(MANAGERS), choice.unreachable_leader) == ("m1", "")


def test_leader_is_still_tried_if_no_follower_can_relay() -> None:
    choice, tried = ManagerSelector(), []
    lose_leader(choice)
    for _ in range(4):
        tried.append(choice.next(MANAGERS))
        error = ManagerUnreachableError("m3", "") if tried[-1] == "m3" else NotLeaderError("m3 leads", "m3")
        choice.record_end(error, MANAGERS, settled=False)
    assert tried == ["m2", "m3", "m1", "m2"]


def test_nodes_of_a_large_swarm_spread_their_return_after_a_long_outage() -> None:
    rng = random.Random(0)
    for failed_rounds, was_open in ((0, True), (1, False)):
        delays = [retry_delay_s(failed_rounds, 4.0, rng, was_open=was_open) for _ in range(1000)]
        assert max(delays) < 6 * 4.0, "a new leader waits for six periods"
        assert sum(delay_s < 1.0 for delay_s in delays) < 80
    assert retry_delay_s(0, 4.0, rng, was_open=False) == 0.0, "a redirect to the leader is followed at once"


def test_other_nodes_retry_at_once_until_a_round_has_failed() -> None:
    rng = random.Random(0)
    assert retry_delay_s(0, 0.0, rng, was_open=True) == 0.0
    assert 0.0 < retry_delay_s(20, 0.0, rng, was_open=False) <= 4.0
