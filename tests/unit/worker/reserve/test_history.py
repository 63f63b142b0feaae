"""Which growth a task's history reports, and which task is evicted for it over hours of simulated time."""

import math
import pickle
import random
from itertools import combinations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.worker.reserve.history import SAMPLE_INTERVAL_S, Growth, UsageHistory
from swarmpy.worker.reserve.policy import Candidate, Reserve, ResourceReading

MIB = 1 << 20
TOTAL_MIB, RESERVE_MIB = 1000, 138
HOUR = 60
"""Times are in minutes. At 0, the node has 145 MiB available: the reserve is about to be reached."""


def ramp(start, end, low, high):
    return lambda minute: low + (high - low) * min(max((minute - start) / (end - start), 0), 1)


def leak(mib_per_hour, since, *, step_mib=1e-6):
    return lambda minute: 30 + max(minute - since, 0) * mib_per_hour / HOUR // step_mib * step_mib


def job(mib, start=0, minutes=5):
    return lambda minute: mib if start < minute <= start + minutes else 0


def plus(*curves):
    return lambda minute: sum(curve(minute) for curve in curves)


def wave(mib, period):
    return lambda minute: mib * (math.cos(2 * math.pi * minute / period) - 1) / 2


def noise(mib):
    return lambda minute: random.Random(minute).uniform(0, mib)


def first_victim(tasks, *, since=-3 * HOUR, until=6 * HOUR, with_data=("db",), restart_at=None):
    """Return the first task that is evicted, or None. `tasks` has each task's use in MiB as a function of the time."""
    others_mib = TOTAL_MIB - 145 - sum(curve(0) for curve in tasks.values())
    reserve, histories = Reserve(RESERVE_MIB * MIB, 16 * MIB), {name: UsageHistory(is_new=True) for name in tasks}
    for sample in range(int(since * 60 / SAMPLE_INTERVAL_S), int(until * 60 / SAMPLE_INTERVAL_S)):
        minute = sample * SAMPLE_INTERVAL_S / 60
        uses = {name: int(curve(minute) * MIB) for name, curve in tasks.items()}
        if minute == restart_at:
            reserve = Reserve(RESERVE_MIB * MIB, 16 * MIB)
            histories |= {name: UsageHistory(is_new=False) for name in tasks if uses[name]}
        total_use = sum(uses.values())
        reading = ResourceReading(TOTAL_MIB * MIB, int((TOTAL_MIB - others_mib) * MIB) - total_use, total_use)
        if reserve.observe(reading, SAMPLE_INTERVAL_S):
            candidates = (
                Candidate(name, used, tuple(histories[name].growth(used)), has_data=name in with_data)
                for name, used in uses.items()
            )
            if victim := reserve.choose_victim(candidates, reading):
                return victim.task_id
            reserve.accept(reading)
        for name in filter(uses.get, uses):
            histories[name].record(uses[name])
    return None


WARMED_UP = ramp(-70, -60, 40, 400)
DATABASES = {
    "warmed up": WARMED_UP,
    "warmed up at once": ramp(-60.1, -60, 40, 400),
    "warmed up for two hours": ramp(-180, -60, 40, 400),
    "levels off": lambda minute: 400 - 360 * math.exp(-max(minute + 90, 0) / 10),
    "creeps": plus(WARMED_UP, ramp(-180, 600, 0, 13), noise(3)),
    "runs a query": plus(WARMED_UP, job(25, start=1)),
    "oscillates": plus(ramp(-70, -60, 140, 400), wave(100, period=10)),
    "has bursts": plus(WARMED_UP, lambda minute: 0 if minute % 20 < 2 else -30 if minute < -60 else -120),
}
NEIGHBORS = {
    "fast leak": leak(6000, since=0),
    "slow leak": leak(20, since=-3 * HOUR),  # in the hour since the warm-up, it grows by an eighteenth of that
    "job": job(30),
}
GROUPS = [group for size in (1, 2, 3) for group in combinations(NEIGHBORS, size)]


@pytest.mark.parametrize("group", GROUPS, ids=", ".join)
@pytest.mark.parametrize("database", DATABASES)
def test_a_leak_is_evicted_and_the_database_never(database, group):
    tasks = {"db": DATABASES[database]} | {name: NEIGHBORS[name] for name in group}
    leaks = [name for name in group if name != "job"]
    assert first_victim(tasks) in (leaks or [None])


@pytest.mark.parametrize("with_data", [(), ("db", "leak"), ("leak",)])
@pytest.mark.parametrize("mib_per_hour", [20, 6000])
def test_growth_decides_whichever_task_has_data(with_data, mib_per_hour):
    assert first_victim({"db": WARMED_UP, "leak": leak(mib_per_hour, since=0)}, with_data=with_data) == "leak"


@pytest.mark.parametrize("restart_at", [-65, -1, 0, 2])
@pytest.mark.parametrize("name", NEIGHBORS)
def test_a_restart_of_the_worker_does_not_make_the_database_look_like_a_leak(name, restart_at):
    victim = first_victim({"db": WARMED_UP, name: NEIGHBORS[name]}, restart_at=restart_at)
    assert victim == (None if name == "job" else name)


@pytest.mark.parametrize(
    ("database", "neighbor", "victim"),
    [
        (ramp(-170, 60, 40, 400), leak(6000, since=0), "neighbor"),
        (ramp(-5, 5, 40, 400), leak(60, since=-3 * HOUR), "neighbor"),
        (ramp(-10, 1, 40, 400), job(30), None),
        (ramp(-5, 5, 40, 400), job(30), "db"),
    ],
    ids=["fast leak", "slow leak", "it fits into half of the reserve", "it does not fit"],
)
def test_a_database_that_is_still_warming_up(database, neighbor, victim):
    assert first_victim({"db": database, "neighbor": neighbor}) == victim


@pytest.mark.parametrize(
    "curve",
    [
        leak(120, since=-3 * HOUR, step_mib=20),
        plus(leak(60, since=-3 * HOUR), lambda minute: minute % 5 * 10),
        plus(leak(60, since=-3 * HOUR), noise(20)),
        plus(leak(240, since=-HOUR), job(400, start=-170)),
    ],
    ids=["in steps", "between garbage collections", "noisy", "below an earlier peak"],
)
def test_an_uneven_leak_is_evicted_although_the_database_grew_last(curve):
    assert first_victim({"db": plus(WARMED_UP, job(60)), "leak": curve, "job": job(20)}) == "leak"


@pytest.mark.slow
def test_a_leak_of_a_week_is_evicted_for_a_query():
    tasks = {"db": plus(WARMED_UP, job(100)), "leak": leak(1, since=-168 * HOUR)}
    assert first_victim(tasks, since=-168 * HOUR, until=1) == "leak"


def test_a_job_that_started_minutes_ago_is_evicted_for_a_query():
    assert first_victim({"db": plus(WARMED_UP, job(50, start=3)), "job": job(50)}) == "job"


@pytest.mark.parametrize("with_data", [("db",), ("db", "leak")])
@pytest.mark.parametrize("swing_mib", [50, 300])
def test_the_first_steps_of_a_leak_count_more_than_the_swings_of_a_database(swing_mib, with_data):
    tasks = {"db": plus(ramp(-70, -60, 340, 700), wave(swing_mib, period=3)), "leak": leak(180, since=0, step_mib=10)}
    assert first_victim(tasks, with_data=with_data) == "leak"


@pytest.mark.parametrize("with_data", [(), ("db",), ("db", "leak")])
@pytest.mark.parametrize("mib_per_hour", [200, 1000, 6000])
def test_a_warm_up_that_ended_minutes_ago_counts_less_than_a_leak(mib_per_hour, with_data):
    tasks = {"db": ramp(-4, -2, 40, 400), "leak": leak(mib_per_hour, since=0)}
    assert first_victim(tasks, with_data=with_data) == "leak"


def test_many_small_jobs_are_evicted_before_the_database():
    assert first_victim({"db": WARMED_UP} | {f"job{number}": job(10) for number in range(10)}).startswith("job")


@pytest.mark.slow
@given(
    warm_up=st.floats(0.1, 3 * HOUR),
    steady=st.floats(HOUR, 2 * HOUR),
    size_mib=st.integers(100, 600),
    mib_per_hour=st.floats(1.3, 4).map(lambda exponent: 10**exponent),
    leak_since=st.floats(-5 * HOUR, 0),
    job_mib=st.integers(0, 30),
    with_data=st.sets(st.sampled_from(["db", "leak"])),
)
def test_a_task_that_has_been_steady_for_an_hour_is_never_evicted(
    warm_up, steady, size_mib, mib_per_hour, leak_since, job_mib, with_data
):
    database = ramp(-steady - warm_up, -steady, 40, size_mib)
    tasks = {"db": database, "leak": leak(mib_per_hour, leak_since), "job": job(job_mib)}
    assert first_victim(tasks, since=-5 * HOUR, with_data=with_data) == "leak"


def history_of(uses, *, is_new=False):
    history = UsageHistory(is_new=is_new)
    for used in uses:
        history.record(used)
    return history


def test_only_a_new_task_has_grown_by_its_first_sample():
    assert list(history_of([], is_new=True).growth(50)) == [Growth(1920, 50, is_ongoing=False), Growth(60, 50)]
    assert list(history_of([]).growth(50)) == list(history_of([50]).growth(50)) == []


@given(st.lists(st.integers(1, 1000), min_size=1), st.integers(0, 1000))
def test_growth_never_exceeds_the_rise_from_the_lowest_sample(uses, used):
    for growth in history_of(uses).growth(used):
        assert 0 <= growth.regained <= growth.amount <= used - min(uses)


@pytest.mark.slow
def test_the_history_of_a_month_is_small():
    samples = int(30 * 86400 / SAMPLE_INTERVAL_S)
    assert len(pickle.dumps(history_of(range(samples)))) < 2000
