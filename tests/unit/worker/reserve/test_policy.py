"""When the reserve calls for an eviction, and which task is evicted."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.worker.reserve.policy import MAX_INTERVAL_S, Candidate, Reading, Reserve


def observe(reserve, *readings):
    return [reserve.observe(Reading(1000, available, used), MAX_INTERVAL_S) for used, available in readings]


def test_only_the_growth_of_tasks_into_the_reserve_causes_an_eviction():
    readings = (300, 260), (300, 70), (450, 110), (462, 98), (470, 90), (100, 460)
    assert observe(Reserve(100, 16), *readings) == [False, False, False, False, True, False]


def test_tasks_that_are_in_the_reserve_at_an_upgrade_keep_running():
    assert observe(Reserve(100, 16), (700, 60), (700, 20), (710, 10), (720, 0)) == [False, False, False, True]


@given(st.integers(1, 500), st.lists(st.tuples(st.integers(0, 1000), st.integers(0, 1000))))
def test_tasks_never_stall_at_the_limit_without_an_eviction(amount, readings):
    reserve = Reserve(amount, 16)
    for used, available in readings:
        assert observe(reserve, (used, available)) == [True] or reserve.limit >= used + 16


def test_fast_growth_is_measured_again_before_it_reaches_the_reserve():
    reserve = Reserve(100, 16)
    observe(reserve, (0, 900), (500, 400))
    assert reserve.interval_s == pytest.approx(0.15)
    observe(reserve, (500, 400))
    assert reserve.interval_s == MAX_INTERVAL_S


@pytest.mark.parametrize(
    ("victim", "other"),
    [
        ({"used": 400}, {"used": 100}),
        ({"used": 200, "baseline": 50}, {"used": 400, "baseline": 390}),
        ({"used": 500, "baseline": 500}, {"used": 80, "baseline": 40}),
        ({"used": 200}, {"used": 300, "has_data": True}),
        ({"used": 400, "has_data": True}, {"used": 100}),
        ({"used": 50}, {"used": 500, "reserved": 500}),
        ({"used": 50, "oom_score_adj": 500}, {"used": 400}),
    ],
    ids=["larger", "leak", "much larger", "stateless", "much larger with data", "unreserved", "adjusted"],
)
def test_the_victim(victim, other):
    candidates = [Candidate("other", **other), Candidate("victim", **victim)]
    assert Reserve(100, 16).choose_victim(candidates, Reading(1000, 0, 1000)).task_id == "victim"


def test_a_steady_server_is_evicted_for_a_small_job_only_when_half_of_the_reserve_is_gone():
    server, job = Candidate("server", 500, baseline=495), Candidate("job", 20)
    assert Reserve(100, 16).choose_victim([server, job], Reading(1000, 60, 520)) is None
    assert Reserve(100, 16).choose_victim([server, job], Reading(1000, 40, 520)) == server


def test_exempt_and_tiny_tasks_are_not_evicted():
    candidates = [Candidate("exempt", 900, oom_score_adj=-1000), Candidate("tiny", 15)]
    assert Reserve(100, 16).choose_victim(candidates, Reading(1000, 0, 1000)) is None
