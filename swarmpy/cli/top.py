"""`swarmpy top`: a live view of the cluster's usage or, given a container, Docker's `top`."""

from __future__ import annotations

import shutil
from collections.abc import Mapping, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final, TypeVar

import click

from swarmpy.cli.output import table
from swarmpy.cli.output.formats import Row, json_option, show_json
from swarmpy.cli.output.stats import NODE_COLUMNS, SERVICE_COLUMNS, node_row, service_row, unknown_node_notes
from swarmpy.cli.session import Session
from swarmpy.errors import Code, SwarmError

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.model.reports.stats import NodeStats, ServiceStats

Stats = TypeVar("Stats", "NodeStats", "ServiceStats")

REFRESH_INTERVAL_S: Final = 2.0
SORT_FIELDS: Final = {
    "cpu": "cpu_cores",
    "memory": "memory_bytes",
    "requests": "requests_per_s",
    "errors": "errors_per_s",
}
_OPTIONAL_COLUMNS: Final = ("DISK READ / WRITE", "NET IN / OUT", "CONNS")  # dropped in this order if too wide
_HOME, _ERASE_LINE, _ERASE_BELOW = "\x1b[H", "\x1b[K", "\x1b[J"
_ENTER_SCREEN, _LEAVE_SCREEN = "\x1b[?1049h", "\x1b[?1049l"


@click.command(context_settings={"ignore_unknown_options": True})
@click.option("--sort", type=click.Choice(tuple(SORT_FIELDS)), default="cpu", help="Order of the rows (default: cpu).")
@click.option("--no-stream", is_flag=True, help="Print all rows once; the default for JSON, and without a terminal.")
@json_option
@click.argument("ref", metavar="[CONTAINER", default="")
@click.argument("options", metavar="[PS OPTION]...]", nargs=-1, type=click.UNPROCESSED)
@click.pass_context
def top(ctx: click.Context, sort: str, no_stream: bool, as_json: bool, ref: str, options: Sequence[str]) -> None:
    """Show the usage of the swarm's nodes and services, busiest first, until interrupted.

    With CONTAINER, show that container's processes instead, like `swarmpy container top`.
    """
    session: Session = ctx.obj
    if ref.startswith("-"):
        raise click.NoSuchOption(ref, ctx=ctx)
    if ref:
        from swarmpy.cli.container.queries import top as container_top

        ctx.invoke(container_top, ref=ref, options=options, as_json=as_json)
    elif as_json:
        nodes, services = session.run(partial(_fetch, sort=sort))
        show_json(session, {"Nodes": [*map(node_row, nodes)], "Services": [*map(service_row, services)]})
    elif no_stream or not session.terminal:
        session.echo("\n".join(render(*session.run(partial(_fetch, sort=sort)))))
    else:
        session.run(partial(_follow, session, sort=sort))


async def _fetch(client: Client, sort: str) -> tuple[list[NodeStats], list[ServiceStats]]:
    return _busiest_first(await client.stats.nodes(), sort), _busiest_first(await client.stats.services(), sort)


def _busiest_first(rows: Sequence[Stats], sort: str) -> list[Stats]:
    return sorted(rows, key=lambda stats: -(getattr(stats.usage, SORT_FIELDS[sort]) or 0))


async def _follow(session: Session, client: Client, sort: str) -> None:
    """Redraw until cancelled. While there is no leader, keep the last view and say that it is outdated."""
    from swarmpy.util.clock import SystemClock

    clock = session.clock or SystemClock()
    nodes, services = await _fetch(client, sort)
    warnings: list[str] = []
    session.out.write(_ENTER_SCREEN)
    try:
        while True:
            width, height = shutil.get_terminal_size()
            lines = [*warnings, *render(nodes, services, width=width - 1, height=height - len(warnings))][:height]
            text = "\n".join(table.shorten(line, width - 1) + _ERASE_LINE for line in lines)
            session.out.write(_HOME + text + _ERASE_BELOW)
            session.out.flush()
            await clock.sleep(REFRESH_INTERVAL_S)
            try:
                (nodes, services), warnings = await _fetch(client, sort), []
            except SwarmError as error:
                if not error.retryable and error.code is not Code.DEADLINE_EXCEEDED:
                    raise
                warnings = [f"OUTDATED: {error.message}"]
    finally:
        session.out.write(_LEAVE_SCREEN)
        session.out.flush()


def render(
    nodes: Sequence[NodeStats], services: Sequence[ServiceStats], *, width: int | None = None, height: int | None = None
) -> list[str]:
    """Return the lines of the view. Rows and columns that do not fit in `height` and `width` are left out."""
    notes = unknown_node_notes(nodes)
    shown_nodes, shown_services = len(nodes), len(services)
    if height is not None:
        rows = max(2, height - len(notes) - 5)  # the summary, two blank lines and two headers
        shown_nodes = min(len(nodes), max(1, rows // 3, rows - len(services)))
        shown_services = min(len(services), rows - shown_nodes)
    tasks = sum(node.running_tasks for node in nodes)
    return [
        f"Nodes: {_count(shown_nodes, nodes)}   Services: {_count(shown_services, services)}   Running tasks: {tasks}",
        *notes,
        "",
        *_table(NODE_COLUMNS, [node_row(node) for node in nodes[:shown_nodes]], width),
        "",
        *_table(SERVICE_COLUMNS, [service_row(service) for service in services[:shown_services]], width),
    ]


def _count(shown: int, rows: Sequence[object]) -> str:
    return str(shown) if shown == len(rows) else f"{len(rows)} ({shown} shown)"


def _table(columns: Mapping[str, str], rows: Sequence[Row], width: int | None) -> list[str]:
    cells = {header: [header, *(row[field] for row in rows)] for header, field in columns.items()}
    lines = table.render_columns(cells.values()).splitlines()
    for header in _OPTIONAL_COLUMNS:
        if width is not None and max(map(len, lines)) > width:
            del cells[header]
            lines = table.render_columns(cells.values()).splitlines()
    return lines
