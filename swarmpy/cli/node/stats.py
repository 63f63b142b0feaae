"""`swarmpy node stats`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from swarmpy.cli.output.formats import format_option, show_list
from swarmpy.cli.output.stats import NODE_COLUMNS, node_row, unknown_node_notes
from swarmpy.cli.output.table import natural_sort_key
from swarmpy.cli.session import Session

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.model.reports.stats import NodeStats


@click.command()
@format_option
@click.argument("refs", metavar="[NODE...]", nargs=-1)
@click.pass_obj
def stats(session: Session, refs: Sequence[str], format_: str) -> None:
    """Show the resource usage of nodes, and the traffic through their load balancers.

    100% CPU is the whole machine. `-` is unknown. For a live view, run `swarmpy top`.
    """

    async def work(client: Client) -> list[NodeStats]:
        return await client.stats.nodes([(await client.node.info()).node_id if ref == "self" else ref for ref in refs])

    nodes = sorted(session.run(work), key=lambda stats: natural_sort_key(stats.name))
    show_list(session, NODE_COLUMNS, [node_row(node) for node in nodes], format_=format_, quiet=False)
    for note in unknown_node_notes(nodes):
        session.warn(note)
