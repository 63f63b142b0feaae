"""Formatting of times as Docker does it."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import Final

from swarmpy.util import units

ZERO_TIME: Final = "0001-01-01T00:00:00Z"
"""Go's zero time, which Docker's JSON uses for something that has not happened."""


def format_ago(at: float, now: float) -> str:
    """Return how long ago the wall time `at` was: "5 seconds ago"; empty where it is not known."""
    return f"{units.human_duration(max(0.0, now - at))} ago" if at > 0 else ""


def format_timestamp(at: float) -> str:
    """Return the wall time `at` in ISO 8601, UTC, as Docker's JSON has it; empty where it is not known."""
    return datetime.fromtimestamp(at, UTC).isoformat("T", "microseconds").replace("+00:00", "Z") if at > 0 else ""


def format_timestamp_or_zero(at: float) -> str:
    """Format a Unix time for a required JSON field, using `ZERO_TIME` if it is unknown."""
    return format_timestamp(at) or ZERO_TIME
