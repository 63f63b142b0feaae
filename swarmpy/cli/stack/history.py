"""`swarmpy stack history`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.output.formats import list_options, show_list
from swarmpy.cli.session import Session
from swarmpy.docker_json.timestamps import format_ago, format_timestamp
from swarmpy.errors import not_found

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.model.deploys.stack_deploy import StackDeploy

_COLUMNS: Final = {
    "DEPLOY": "Number",
    "CREATED": "CreatedSince",
    "USER": "User",
    "COMMIT": "Commit",
    "SUBJECT": "Subject",
    "RESULT": "Result",
    "URL": "URL",
    "DETAILS": "Details",
}


@click.command("history")
@list_options
@click.argument("name", metavar="STACK")
@click.pass_obj
def stack_history(session: Session, format_: str, quiet: bool, name: str) -> None:
    """List the latest deploys of a stack, with their commits and results."""

    async def work(client: Client) -> Sequence[StackDeploy]:
        from swarmpy.deploy.state import list_stack_services

        deploys = await client.deploys.list(name)
        if not deploys and not await list_stack_services(client, name):
            raise not_found(f"nothing found in stack: {name}")
        return deploys

    rows = [_row(deploy, session.now()) for deploy in session.run(work)]
    show_list(session, _COLUMNS, rows, format_=format_, quiet=quiet, key="Number")


def _row(deploy: StackDeploy, now_s: float) -> dict[str, Any]:
    return {
        "Number": deploy.number,
        "CreatedAt": format_timestamp(deploy.created_at),
        "CreatedSince": format_ago(deploy.created_at, now_s),
        "User": deploy.user,
        "Commit": "" if deploy.source is None else deploy.source.short,
        "Subject": deploy.subject,
        "Author": deploy.author,
        "Services": ",".join(service.name for service in deploy.services if service.is_changed),
        "Result": deploy.result.label,
        "URL": next(iter(deploy.urls), ""),
        "Details": deploy.message,
    }
