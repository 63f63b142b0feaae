"""`swarmpy node ping`."""

from __future__ import annotations

import functools
from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.output.formats import format_option, is_default_table, show_list
from swarmpy.cli.output.table import natural_sort_key
from swarmpy.cli.session import Session

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.model.networking.ping import PingResult

MAX_ROWS: Final = 30
"""The default table has at most this many rows, which is enough for all pairs of six nodes."""
MAX_EXPLANATIONS: Final = 5
_COLUMNS: Final = {
    "FROM": "From",
    "TO": "To",
    "ADDRESS": "Address",
    "RTT": "RTT",
    "LOSS": "Loss",
    "MTU": "MTU",
    "STATUS": "Status",
}


@click.command()
@click.option("-a", "--all", "show_all", is_flag=True, help=f"Show every pair, not only the {MAX_ROWS} worst.")
@click.option("--mesh", is_flag=True, help="Test the mesh addresses, even while the nodes do not use them yet.")
@format_option
@click.argument("refs", metavar="[NODE...]", nargs=-1)
@click.pass_obj
def ping(session: Session, refs: Sequence[str], show_all: bool, mesh: bool, format_: str) -> None:
    """Test the round trip, loss and MTU between nodes.

    With one NODE, test its pairs with all others; with several, the pairs among them. Exit with status 1 if a pair is
    broken or a node could not be tested. An overlay network is tested only between nodes that run its tasks.
    """

    async def work(client: Client) -> list[PingResult]:
        named = [(await client.node.info()).node_id if ref == "self" else ref for ref in refs]
        return await client.ping.nodes(named, on_mesh=mesh)

    results = session.run(work)
    show_results(session, results, format_=format_, show_all=show_all)
    if any(result.is_failure for result in results):
        raise click.exceptions.Exit(1)


def show_results(session: Session, results: Sequence[PingResult], *, format_: str, show_all: bool) -> None:
    is_cut = is_default_table(format_) and not show_all and len(results) > MAX_ROWS
    by_name = functools.cache(natural_sort_key)
    ordered = sorted(results, key=lambda result: (by_name(result.source), by_name(result.target)))
    shown = sorted(ordered, key=_badness, reverse=True)[:MAX_ROWS] if is_cut else ordered
    show_list(session, _COLUMNS, [_row(result) for result in shown], format_=format_, quiet=False)
    if is_cut:
        session.warn(f"These are the worst {MAX_ROWS} of {len(results)} rows; --all shows every row.")
    if not results:
        session.warn("There is no other node to test.")
    explain_problems(session, ordered)


def _badness(result: PingResult) -> tuple[bool, bool, int, float]:
    return not result.target, result.is_failure, result.sent - result.received, result.round_trip_s or 0.0


def _row(result: PingResult) -> dict[str, Any]:
    return {
        "From": result.source,
        "FromID": result.source_id,
        "To": result.target or "*",
        "ToID": result.target_id,
        "Address": result.address or "-",
        "RTT": "-" if result.round_trip_s is None else f"{1000 * result.round_trip_s:.2f}ms",
        "Loss": f"{1 - result.received / result.sent:.0%}" if result.sent else "-",
        "MTU": str(result.mtu or "-"),
        "Status": result.status,
        "Cause": result.cause,
        "Fix": result.fix,
    }


def explain_problems(session: Session, results: Sequence[PingResult]) -> None:
    """Print the cause and the fix of the first few problems. A problem in both directions is printed only once."""
    problems: dict[tuple[frozenset[str], str], PingResult] = {}
    for result in sorted(results, key=lambda other: not other.is_failure):
        if result.cause:
            problems.setdefault((frozenset((result.source_id, result.target_id)), result.status), result)
    for result in list(problems.values())[:MAX_EXPLANATIONS]:
        session.warn(f"{result.cause}; {result.fix}")
    if len(problems) > MAX_EXPLANATIONS:
        session.warn(f"and {len(problems) - MAX_EXPLANATIONS} more; `--format json` has each cause and fix")
