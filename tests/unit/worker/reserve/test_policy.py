"""When the reserve calls for an eviction, and which task is evicted."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.worker.reserve.history import Growth
from swarmpy.worker.reserve.policy import MAX_INTERVAL_S, Candidate, Reserve, ResourceReading


def observe(reserve, *readings):
    return [reserve.observe(ResourceReading(1000, available, used), MAX_INTERVAL_S) for used, available in readings]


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


def grown(amount, *, minutes=1, regained=0, **fields):
    return {"used": amount, "growth": (Growth(60 * minutes, amount, regained),)} | fields


VICTIMS = {
    "a restore test": ({"used": 20, "has_data": True, "is_expendable": True}, grown(500)),
    "more growth": (grown(400), grown(100)),
    "growth, not size": (grown(20), grown(10, used=800)),
    "faster": (grown(60), grown(400, minutes=600)),
    "significant, though slower": (grown(60, minutes=600), grown(40)),
    "a new peak": (grown(60, minutes=600), grown(160, regained=160)),
    "a return to a peak": (grown(160, regained=160), grown(20, used=500)),
    "stateless": (grown(200), grown(300, has_data=True)),
    "stateless, though slower": (grown(200, minutes=600), grown(300, has_data=True)),
    "stateless, beside large swings": (grown(60, minutes=600), grown(800, regained=800, has_data=True)),
    "much more growth with data": (grown(400, has_data=True), grown(100)),
    "steady and stateless": ({"used": 100}, grown(6, used=500, has_data=True)),
    "steady and larger": ({"used": 400}, {"used": 100}),
    "unreserved": ({"used": 50}, grown(500, reserved=500)),
    "further beyond its reservation": (grown(100), grown(500, reserved=450)),
    "adjusted up": ({"used": 50, "oom_score_adj": 500}, grown(400)),
    "not adjusted down": (grown(50), grown(400, oom_score_adj=-500)),
}


@pytest.mark.parametrize(("victim", "other"), VICTIMS.values(), ids=VICTIMS)
def test_the_victim(victim, other):
    candidates = [Candidate("other", **other), Candidate("victim", **victim)]
    for ordered in (candidates, candidates[::-1]):
        assert Reserve(100, 16).choose_victim(ordered, ResourceReading(1000, 0, 1000)).task_id == "victim"


@pytest.mark.parametrize(
    "fields",
    [grown(30), grown(300, has_data=True), grown(300, reserved=300), {"used": 50, "oom_score_adj": 500}],
    ids=["small job", "data", "reserved", "adjusted up"],
)
def test_a_task_that_may_not_be_a_leak_is_evicted_only_when_half_of_the_reserve_is_gone(fields):
    candidates = [Candidate("server", 200, reserved=fields.get("reserved", 0)), Candidate("victim", **fields)]
    assert Reserve(100, 16).choose_victim(candidates, ResourceReading(1000, 60, 520)) is None
    assert Reserve(100, 16).choose_victim(candidates, ResourceReading(1000, 40, 520)).task_id == "victim"


def test_exempt_and_tiny_tasks_are_not_evicted():
    candidates = [Candidate("exempt", 900, oom_score_adj=-1000), Candidate("tiny", 3)]
    assert Reserve(100, 16).choose_victim(candidates, ResourceReading(1000, 0, 1000)) is None
