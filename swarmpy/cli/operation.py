"""`swarmpy operation`: lists and cancels the operations that the managers run."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.batch import collect_each
from swarmpy.cli.lazy import CommandGroup
from swarmpy.cli.output.formats import list_options, show_list
from swarmpy.cli.session import Session
from swarmpy.cli.volume.transfers import follow_cancellation
from swarmpy.docker_json.timestamps import format_ago
from swarmpy.model.reports.operation import PREPARING, Operation, OperationKind
from swarmpy.model.storage.volume_transfer import TransferKind

if TYPE_CHECKING:
    from swarmpy.client import Client

COLUMNS: Final = {"ID": "ID", "SERVICE": "Service", "STEP": "Step", "SINCE": "Since", "STATUS": "Status"}


@click.group(cls=CommandGroup)
def operation() -> None:
    """List and cancel deploys, upgrades, reboots, drains, the mesh conversion, transfers of volumes and backups."""


@operation.command()
@list_options
@click.pass_obj
def ls(session: Session, format_: str, quiet: bool) -> None:
    """List the operations that are running, and those that are waiting, each with what it waits for."""
    rows = [_row(operation, session.now()) for operation in session.run(lambda client: client.operations.list())]
    show_list(session, COLUMNS, rows, format_=format_, quiet=quiet)


@operation.command()
@click.argument("refs", metavar="ID...", nargs=-1, required=True)
@click.pass_obj
def cancel(session: Session, refs: Sequence[str]) -> int:
    """Cancel operations.

    A deploy or an upgrade is rolled back, a drained node becomes active again, and the replicas of a transfer return
    to their previous data, unless they have been given the new data already.
    """

    async def cancel_one(client: Client, ref: str) -> None:
        canceled = await client.operations.cancel(ref)
        if canceled.kind in tuple(TransferKind) and canceled.kind != TransferKind.TEST:
            await follow_cancellation(session, client, canceled.object_id)
        elif canceled.kind == OperationKind.UPGRADE:
            session.echo(f"Rolling back {canceled.label}: see `swarmpy swarm upgrade`.")
        elif canceled.kind == OperationKind.DEPLOY and canceled.step == PREPARING:
            session.echo(f"Canceled {canceled.label}: `swarmpy stack history {canceled.stack}` says what it changed.")
        elif canceled.kind == OperationKind.DEPLOY:
            session.echo(f"Rolling back {canceled.label}: see `swarmpy stack wait {canceled.stack}`.")
        elif canceled.kind == OperationKind.CONVERSION:
            session.echo(f"Canceled {canceled.label}. Any node that has switched stays on it: see `swarmpy node ls`.")
        else:
            session.echo(f"Canceled {canceled.label}.")

    return collect_each(session, refs, cancel_one)[1]


def _row(operation: Operation, now: float) -> dict[str, Any]:
    return {
        "ID": operation.id,
        "Kind": operation.kind,
        "Subject": operation.subject,
        "Service": operation.service,
        "Stack": operation.stack,
        "Step": operation.step,
        "Since": format_ago(operation.since, now),
        "Status": operation.waits_for or "in progress",
        "WaitsFor": operation.waits_for,
        "BlockedBy": operation.blocked_by,
        "CancelProblem": operation.cancel_problem,
    }
