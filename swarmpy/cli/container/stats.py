"""`swarmpy container stats`."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import aclosing
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.output.formats import is_default_table, show_list
from swarmpy.cli.session import Session
from swarmpy.util import units
from swarmpy.util.ids import short_id

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.model.reports.usage import ContainerFigures

COLUMNS: Final = {
    "CONTAINER ID": "ID",
    "NAME": "Name",
    "CPU %": "CPUPerc",
    "MEM USAGE / LIMIT": "MemUsage",
    "MEM %": "MemPerc",
    "NET I/O": "NetIO",
    "BLOCK I/O": "BlockIO",
    "PIDS": "PIDs",
}
REFRESH_INTERVAL_S: Final = 1.0
_CLEAR_SCREEN: Final = "\x1b[2J\x1b[H"


@click.command()
@click.option("-a", "--all", "every", is_flag=True, help="Include stopped containers.")
@click.option("--no-stream", is_flag=True, help="Print the stats once instead of streaming.")
@click.option("--no-trunc", is_flag=True, help="Do not truncate IDs.")
@click.option(
    "--format", "format_", default="table", metavar="FORMAT", help="Output format: `table`, `json` or a Go template."
)
@click.argument("refs", metavar="[CONTAINER...]", nargs=-1)
@click.pass_obj
def stats(session: Session, refs: Sequence[str], every: bool, no_stream: bool, no_trunc: bool, format_: str) -> None:
    """Show the resource usage of containers, updated every second until interrupted."""

    async def work(client: Client) -> None:
        chosen = refs or ([container.id for container in await client.containers.list(every=True)] if every else ())
        stream = client.containers.stats(chosen, interval_s=0.0 if no_stream else REFRESH_INTERVAL_S)
        async with aclosing(stream) as batches:
            async for batch in batches:
                if session.terminal and not no_stream and is_default_table(format_):
                    session.out.write(_CLEAR_SCREEN)
                rows = [_row(stats, no_trunc=no_trunc) for stats in batch]
                show_list(session, COLUMNS, rows, format_=format_, quiet=False)
                session.out.flush()

    session.run(work)


def _row(stats: ContainerFigures, *, no_trunc: bool) -> dict[str, Any]:
    memory_percent = 100 * stats.memory_bytes / stats.memory_limit_bytes if stats.memory_limit_bytes else 0.0
    human = units.human_bytes
    cells = {
        "CPUPerc": f"{100 * stats.cpu_ratio:.2f}%",
        "MemUsage": f"{human(stats.memory_bytes)} / {human(stats.memory_limit_bytes)}",
        "MemPerc": f"{memory_percent:.2f}%",
        "NetIO": f"{human(stats.received_bytes)} / {human(stats.sent_bytes)}",
        "BlockIO": f"{human(stats.read_bytes)} / {human(stats.written_bytes)}",
        "PIDs": str(stats.pids),
    }
    shown = cells if stats.running else dict.fromkeys(cells, "--")
    return {"ID": short_id(stats.id, no_trunc=no_trunc), "Container": stats.id, "Name": stats.name, **shown}
