"""`swarmpy service stats`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from swarmpy.cli.output.formats import Row, format_option, show_list
from swarmpy.cli.output.stats import SERVICE_COLUMNS, TASK_COLUMNS, service_row, task_row
from swarmpy.cli.session import Session

if TYPE_CHECKING:
    from swarmpy.client import Client


@click.command()
@format_option
@click.argument("refs", metavar="[SERVICE...]", nargs=-1)
@click.pass_obj
def stats(session: Session, refs: Sequence[str], format_: str) -> None:
    """Show the resource usage and traffic of all services, or of each task of the named services.

    100% CPU is one core. `-` is unknown or not counted. For a live view, run `swarmpy top`.
    """

    async def work(client: Client) -> list[Row]:
        if not refs:
            return [service_row(stats) for stats in await client.stats.services()]
        return [task_row(stats) for ref in refs for stats in await client.stats.tasks(ref) if stats.running]

    show_list(session, TASK_COLUMNS if refs else SERVICE_COLUMNS, session.run(work), format_=format_, quiet=False)
