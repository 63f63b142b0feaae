"""Parsing of absolute and relative times, as in `--since`."""

from __future__ import annotations

import math
from contextlib import suppress
from datetime import datetime

from swarmpy.errors import SwarmError, invalid
from swarmpy.util.units import parse_lifetime_s


def parse_time(text: str, now: float) -> float:
    """Parse a Unix timestamp, a duration before `now` or an ISO 8601 time, and return Unix seconds.

    A time without a time zone is local time.

    Raises:
        SwarmError: INVALID_ARGUMENT if it is none of these, or is out of range.
    """
    with suppress(ValueError):
        if math.isfinite(seconds := float(text)):
            return seconds
    with suppress(SwarmError):
        return now - parse_lifetime_s(text)
    try:
        return datetime.fromisoformat(text).timestamp()
    except (ValueError, OverflowError, OSError):
        raise invalid(f"invalid time {text!r}: use seconds, a date, or a duration") from None
