"""`swarmpy search`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.output.filters import filter_option, parse_filters
from swarmpy.cli.output.formats import is_default_table, show_list
from swarmpy.cli.session import Session
from swarmpy.errors import invalid
from swarmpy.parsing.choices import parse_bool
from swarmpy.util.units import is_whole_number

if TYPE_CHECKING:
    from swarmpy.client.images import FoundImage

COLUMNS: Final = {"NAME": "Name", "DESCRIPTION": "Description", "STARS": "StarCount", "OFFICIAL": "IsOfficial"}
_DESCRIPTION_WIDTH: Final = 45
_MAX_RESULTS: Final = 100


@click.command()
@filter_option
@click.option(
    "--format", "format_", default="table", metavar="FORMAT", help="Output format: `table`, `json` or a Go template."
)
@click.option(
    "--limit",
    type=click.IntRange(1, _MAX_RESULTS),
    default=25,
    metavar="NUMBER",
    help="Maximum number of results (default: 25).",
)
@click.option("--no-trunc", is_flag=True, help="Do not truncate descriptions.")
@click.argument("term")
@click.pass_obj
def search(session: Session, term: str, filters: Sequence[str], format_: str, limit: int, no_trunc: bool) -> None:
    """Search Docker Hub for images, or another registry with HOST/TERM."""
    wanted = parse_filters(filters, ("is-official", "stars"))
    if invalid_stars := [text for text in wanted["stars"] if not is_whole_number(text)]:
        raise invalid(f'invalid filter "stars={invalid_stars[0]}": use a number')
    stars = max(map(int, wanted["stars"]), default=0)
    official = {parse_bool(text) for text in wanted["is-official"]} or {True, False}
    rows = [
        _row(result, no_truncate=no_trunc or not is_default_table(format_))
        for result in session.run(lambda client: client.images.search(term, limit))
        if result.stars >= stars and result.official in official
    ]
    show_list(session, COLUMNS, rows, format_=format_, quiet=False)


def _row(result: FoundImage, *, no_truncate: bool) -> Mapping[str, Any]:
    text = " ".join(result.description.split())
    return {
        "Name": result.name,
        "Description": text if no_truncate or len(text) <= _DESCRIPTION_WIDTH else f"{text[: _DESCRIPTION_WIDTH - 1]}…",
        "StarCount": result.stars,
        "IsOfficial": "[OK]" if result.official else "",
        "IsAutomated": "[OK]" if result.automated else "",
    }
