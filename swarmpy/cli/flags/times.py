"""Parsing of absolute and relative times in flags such as `--since`."""

from __future__ import annotations

import re
from datetime import datetime
from typing import Final

import click

from swarmpy import units
from swarmpy.cli.flags.values import usage_error
from swarmpy.errors import SwarmError

_NUMBER: Final = re.compile(r"\d+(\.\d+)?")

log_since_option: Final = click.option(
    "--since",
    default="",
    metavar="TIME",
    help="Show logs since a timestamp (RFC 3339) or a relative time, such as 10m.",
)
log_until_option: Final = click.option(
    "--until",
    default="",
    metavar="TIME",
    help="Show logs before a timestamp (RFC 3339) or a relative time, such as 10m.",
)


def parse_time_flag(flag: str, text: str, now: float) -> float:
    """Parse an ISO 8601 time, a Unix timestamp or a duration before `now`, and return Unix seconds.

    A time without a time zone is local time.
    """
    if _NUMBER.fullmatch(text):
        return float(text)
    try:
        return now - units.parse_lifetime_s(text)
    except (SwarmError, ValueError):
        pass
    try:
        at = datetime.fromisoformat(text)
    except ValueError:
        raise usage_error(
            f'invalid argument "{text}" for "--{flag}": use a duration (10m) or a time (2026-01-31T13:00:00Z)'
        ) from None
    return at.timestamp()
