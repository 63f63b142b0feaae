"""Absolute and relative times."""

from __future__ import annotations

import pytest

from swarmpy.errors import SwarmError
from swarmpy.parsing.times import parse_time


@pytest.mark.parametrize(
    ("text", "at"),
    [("90.5", 90.5), ("10m", 99_400.0), ("1d", 13_600.0), ("0001-01-01T00:00:00Z", -62_135_596_800.0)],
)
def test_a_time_is_seconds_a_duration_or_a_date(text: str, at: float) -> None:
    assert parse_time(text, 100_000.0) == at


@pytest.mark.parametrize("text", ["", "yesterday", "nan", "inf", "9" * 400, "0001-01-01", "10000-01-01", "9999999h"])
def test_invalid_and_out_of_range_times_are_rejected(text: str) -> None:
    with pytest.raises(SwarmError, match="invalid time"):
        parse_time(text, 0.0)
