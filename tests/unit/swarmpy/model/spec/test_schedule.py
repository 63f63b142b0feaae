"""Tests of cron schedule evaluation and validation."""

from __future__ import annotations

from datetime import UTC, datetime

import pytest

from swarmpy.errors import SwarmError
from swarmpy.model.spec.schedule import MAX_COUNTED, DueTimes, find_due_runs, next_run_after
from swarmpy.model.spec.service_spec import Schedule

BERLIN = "Europe/Berlin"


def at(text: str) -> float:
    return datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp()


@pytest.mark.parametrize(
    ("cron", "zone", "now", "wanted"),
    [
        ("*/5 * * * *", "", "2026-01-31T13:02:10", "2026-01-31T13:05:00"),
        ("*/5 * * * *", "", "2026-01-31T13:05:00", "2026-01-31T13:10:00"),
        ("@daily", "", "2026-01-31T13:05:00", "2026-02-01T00:00:00"),
        ("0 2 * * MON", BERLIN, "2026-07-01T00:00:00", "2026-07-06T00:00:00"),
        ("0 0 29 2 *", "", "2026-01-01T00:00:00", "2028-02-29T00:00:00"),
        ("30 2 * * *", BERLIN, "2026-03-28T12:00:00", "2026-03-29T01:00:00"),  # the clocks skip 2:30 there
        ("30 2 * * *", BERLIN, "2026-10-25T01:10:00", "2026-10-26T01:30:00"),  # it is 2:10 for the second time
        ("*/5 * * * *", BERLIN, "2026-10-25T01:10:00", "2026-10-25T01:15:00"),
    ],
)
def test_next_run_follows_cron_in_the_time_zone(cron: str, zone: str, now: str, wanted: str) -> None:
    assert next_run_after(Schedule(cron=cron, timezone=zone), at(now)) == at(wanted)


def test_repeated_hour_at_end_of_dst_runs_once() -> None:
    schedule = Schedule(cron="30 2 * * *", timezone=BERLIN)
    first = next_run_after(schedule, at("2026-10-24T12:00:00"))
    assert next_run_after(schedule, first) == at("2026-10-26T01:30:00")


@pytest.mark.parametrize(
    ("cron", "words"),
    [
        ("0 0 30 2 *", "never runs"),
        ("0 0 31 4,6 *", "never runs"),
        ("* * * *", "is not a valid schedule: write minute, hour"),
        ("0 * * * * *", "is not a valid schedule"),
        ("0 25 * * *", "is not a valid schedule (bad hour)"),
        ("", "is not a valid schedule"),
    ],
)
def test_invalid_schedules_are_rejected(cron: str, words: str) -> None:
    with pytest.raises(SwarmError) as raised:
        next_run_after(Schedule(cron=cron), 0.0)
    assert words in raised.value.message


def test_elapsed_runs_are_counted_and_the_latest_is_returned() -> None:
    schedule, next_at = Schedule(cron="*/10 * * * *"), at("2026-01-01T10:10:00")
    assert find_due_runs(schedule, next_at, next_at - 1) is None
    assert find_due_runs(schedule, next_at, next_at) == DueTimes(next_at, 1, next_at + 600)
    assert find_due_runs(schedule, next_at, next_at + 1500) == DueTimes(next_at + 1200, 3, next_at + 1800)
    year = find_due_runs(schedule, next_at, next_at + 365 * 86400)
    assert year is not None
    assert year.passed == MAX_COUNTED
