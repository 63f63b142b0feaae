"""`swarmpy stack outdated`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import click

from swarmpy.cli.output.formats import is_default_table, list_options, show_list
from swarmpy.cli.session import Session
from swarmpy.errors import not_found

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.deploy.outdated import OutdatedService

_COLUMNS: Final = {"SERVICE": "Name", "IMAGE": "Image", "STATUS": "Status", "DETAILS": "Details"}


@click.command("outdated")
@list_options
@click.argument("names", metavar="[STACK...]", nargs=-1)
@click.pass_obj
def stack_outdated(session: Session, format_: str, quiet: bool, names: Sequence[str]) -> None:
    """List the services whose image tag has moved in its registry (default: of all stacks).

    Nothing is pulled or changed. The status is `vanished` where the registry has deleted the deployed digest, and
    `unknown` where it could not be asked.
    """

    async def work(client: Client) -> list[OutdatedService]:
        from swarmpy.client import ServiceFilter
        from swarmpy.deploy.outdated import find_outdated
        from swarmpy.model.spec.service_spec import STACK_LABEL

        entries = await client.services.list(ServiceFilter(labels={STACK_LABEL: ""}))
        listed = [entry.service for entry in entries]
        if missing := [name for name in names if all(service.stack != name for service in listed)]:
            raise not_found(f"nothing found in stack: {missing[0]}")
        chosen = [service for service in listed if not names or service.stack in names]
        return await find_outdated(session, session.environ, client, chosen)

    findings = session.run(work)
    rows = [finding.row for finding in findings]
    show_list(session, _COLUMNS, rows, format_=format_, quiet=quiet, key="Name")
    if quiet or not is_default_table(format_):
        return
    for warning in filter(None, (finding.warning for finding in findings)):
        session.warn(warning)
    if any(row["Status"] == "outdated" for row in rows):
        session.warn(
            "To update one, run `swarmpy stack deploy --resolve-image always STACK SERVICE`. If its file names a "
            "digest, change that first."
        )
