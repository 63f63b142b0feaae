"""`-f key=value`: what a list is narrowed to."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import Any, TypeVar

import click

from swarmpy.errors import invalid
from swarmpy.model.pattern import parse_pattern

Command = TypeVar("Command", bound=Callable[..., Any])


def filter_option(command: Command) -> Command:
    """Add `-f/--filter` to a command."""
    return click.option(
        "-f",
        "--filter",
        "filters",
        multiple=True,
        metavar="KEY=VALUE",
        help="Show only what matches; the same key again is an alternative.",
    )(command)


def parse_filters(filters: Iterable[str], known: Iterable[str]) -> dict[str, tuple[str, ...]]:
    """Return the values of each known key, empty where it was not given.

    As with Docker an empty filter is none, and neither spaces around key and value count, nor capital letters in keys.

    Raises:
        SwarmError: INVALID_ARGUMENT, an unknown key or a filter without a value.
    """
    values: dict[str, tuple[str, ...]] = dict.fromkeys(known, ())
    for text in filter(None, filters):
        key, equals, value = text.partition("=")
        key, value = key.strip().lower(), value.strip()
        if not equals:
            raise invalid(f'invalid filter "{text}": use KEY=VALUE')
        if key not in values:
            raise invalid(f'invalid filter "{key}": use one of {", ".join(values)}')
        values[key] = (*values[key], value)
    return values


def matches_name(name: str, wanted: Sequence[str]) -> bool:
    """Tell whether a regular expression finds something in a name, as Docker reads `-f name=`; none is no condition.

    Raises:
        SwarmError: INVALID_ARGUMENT, one of them is none.
    """
    for pattern in wanted:
        try:
            if parse_pattern(pattern).is_in(name):
                return True
        except ValueError as error:
            raise invalid(f'invalid filter "name={pattern}": {error}') from error
    return not wanted
