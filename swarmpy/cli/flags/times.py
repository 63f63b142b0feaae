"""Parsing of absolute and relative times in flags such as `--since`."""

from __future__ import annotations

from typing import Final

import click

from swarmpy.cli.flags.values import usage_error
from swarmpy.errors import SwarmError
from swarmpy.parsing.times import parse_time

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
    """Parse a flag's value with `parse_time`, and return Unix seconds."""
    try:
        return parse_time(text, now)
    except SwarmError:
        raise usage_error(
            f'invalid argument "{text}" for "--{flag}": use a duration (10m) or a time (2026-01-31T13:00:00Z)'
        ) from None
