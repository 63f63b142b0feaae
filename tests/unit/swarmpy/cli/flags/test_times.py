"""Times on the command line."""

from __future__ import annotations

import time

import click
import pytest

from swarmpy.cli.flags.times import parse_time_flag


@pytest.mark.parametrize(
    ("text", "at"),
    [
        ("90", 90.0),
        ("90.5", 90.5),
        ("10m", 400.0),
        ("1970-01-01T00:10:00Z", 600.0),
        ("1970-01-01T00:10:00+01:00", -3000.0),
        ("1970-01-01T00:10:00", 600.0 + 5 * 3600),  # the caller's zone
    ],
)
def test_parse_absolute_and_relative_times(text: str, at: float, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TZ", "EST5")
    time.tzset()
    try:
        assert parse_time_flag("since", text, 1000.0) == at
    finally:
        monkeypatch.undo()
        time.tzset()


def test_a_relative_time_may_be_in_days() -> None:
    assert parse_time_flag("at", "2d", 200_000.0) == 200_000.0 - 2 * 86400


def test_a_time_out_of_range_is_a_usage_error() -> None:
    with pytest.raises(click.UsageError, match='invalid argument "0001-01-01" for "--since"'):
        parse_time_flag("since", "0001-01-01", 0.0)
