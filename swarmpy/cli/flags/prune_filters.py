"""The `--filter` flag of prune commands."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, TypeVar

import click

from swarmpy.cli.flags.times import parse_time_flag
from swarmpy.cli.output.filters import parse_filters
from swarmpy.model.spec.labels import PRUNE_FILTERS, PruneFilter, parse_prune_filter

Command = TypeVar("Command", bound=Callable[..., Any])


def prune_filter_option(command: Command) -> Command:
    """Add `--filter` to a prune command; see `parse_prune_filters`."""
    return click.option(
        "--filter",
        "filters",
        multiple=True,
        metavar="KEY=VALUE",
        help=f"Only remove objects that match a filter: {', '.join(PRUNE_FILTERS)}.",
    )(command)


def parse_prune_filters(filters: Iterable[str], now: float) -> PruneFilter:
    """Parse the `--filter` values of a prune command."""
    return parse_prune_filter(parse_filters(filters, PRUNE_FILTERS), lambda text: parse_time_flag("filter", text, now))
