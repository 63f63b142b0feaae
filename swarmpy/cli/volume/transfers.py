"""`swarmpy volume move`, `export`, `import`, `transfers` and `cancel`: the commands for a volume's data."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import AsyncIterator
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.confirmation import confirm, format_effects, ignored_yes_option, yes_option
from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.output.archive import STDIN_ARGUMENT, open_archive, write_archive
from swarmpy.cli.output.formats import list_options, show_list
from swarmpy.cli.polling import continuing_note
from swarmpy.cli.session import Session
from swarmpy.cli.volume.effects import data_at_stake
from swarmpy.docker_json.timestamps import format_ago, format_timestamp
from swarmpy.errors import precondition
from swarmpy.model.storage.backup import BackupPoint
from swarmpy.model.storage.removed_volume import original_name
from swarmpy.model.storage.volume_transfer import TransferKind, TransferPlan, VolumeTransfer
from swarmpy.util import units

if TYPE_CHECKING:
    from swarmpy.client import Client

COLUMNS: Final = {
    "VOLUME": "Name",
    "KIND": "Kind",
    "FROM": "From",
    "TO": "To",
    "STATUS": "Status",
    "STARTED": "Started",
    "MESSAGE": "Message",
}
_detach_option: Final = click.option(
    "-d", "--detach", is_flag=True, help="Exit immediately instead of following the progress."
)


@click.command()
@_detach_option
@click.option("--from", "from_node", default="", metavar="NODE", help="Source (default: where the newest data is).")
@click.option("--to", "--node", "to_node", required=True, metavar="NODE", help="Destination node.")
@ignored_yes_option
@click.argument("name", metavar="VOLUME")
@click.pass_obj
def move(session: Session, name: str, detach: bool, from_node: str, to_node: str) -> None:
    """Move a volume, and the replicas that use it, to another node.

    The data is copied and checked while they run. They are then stopped while the last changes are copied. Their
    other volumes move as well, and so do services that a `service==` constraint ties to them. The managers run the
    move, so it continues if this command is interrupted.
    """

    async def work(client: Client) -> None:
        session.echo(describe_plan(await client.transfers.plan_move(name, to_node=to_node, from_node=from_node)))
        transfer = await client.transfers.move(name, to_node=to_node, from_node=from_node)
        if not detach:
            await follow(session, client, transfer)

    session.run(work)


@click.command()
@click.option("--node", default="", metavar="NODE", help="The volume's node (default: the one with its newest data).")
@click.option("-o", "--output", default="", metavar="FILE", help="Write to a file instead of standard output.")
@click.argument("name", metavar="VOLUME")
@click.pass_obj
def export(session: Session, name: str, node: str, output: str) -> None:
    """Write a volume's files to a tar archive.

    Its tasks keep running. For a consistent archive of a database, stop the service first, or use a backup.
    """
    write_archive(session, output, lambda client: client.transfers.export(name, node=node))


@click.command("import")
@_detach_option
@click.option(
    "--node", "--to", "node", default="", metavar="NODE", help="Destination (default: where the newest data is)."
)
@yes_option
@click.argument("name", metavar="VOLUME")
@click.argument("file", metavar="[FILE|DIRECTORY|-]", default=STDIN_ARGUMENT)
@click.pass_obj
def import_(session: Session, name: str, file: str, detach: bool, node: str, yes: bool) -> int:
    """Create a volume from a directory or a tar archive, which may be compressed, or replace its files.

    Replicas that use the volume are stopped once the archive is unpacked, and start again on its files. The previous
    data is kept under another name.
    """
    is_directory = file != STDIN_ARGUMENT and os.path.isdir(file)  # noqa: PTH112  # Path.is_dir may raise
    with contextlib.nullcontext() if is_directory else open_archive(file) as archive:
        plan = session.run(lambda client: client.transfers.plan_import(name, node=node))
        if plan.replicas and file == STDIN_ARGUMENT and not yes:
            raise usage_error(f"the import would replace the data of {', '.join(plan.replicas)}: pass --yes to confirm")
        at_stake = session.run(lambda client: data_at_stake(client, plan))
        asks = bool(plan.replicas) or (bool(at_stake) and session.is_interactive)
        if not confirm(session, format_effects(describe_plan(plan), at_stake), yes=yes or not asks):
            session.echo("Nothing was imported.")
            return 1

        async def work(client: Client) -> None:
            from swarmpy.client.images import pieces_of

            source = "standard input" if file == STDIN_ARGUMENT else file
            chunks = _pack_directory(Path(file)) if archive is None else pieces_of(archive, source)
            transfer = await client.transfers.import_(name, chunks, node=plan.transfer.node_id)
            if not detach:
                await follow(session, client, transfer)

        session.run(work)
    return 0


def _pack_directory(directory: Path) -> AsyncIterator[bytes]:
    from swarmpy.cli.container.copy import pack_chunks

    return pack_chunks(directory.resolve(), ".")


@click.command()
@list_options
@click.pass_obj
def transfers(session: Session, format_: str, quiet: bool) -> None:
    """List recent moves, imports and restores of volumes."""
    rows = [_row(transfer, time.time()) for transfer in session.run(lambda client: client.transfers.list())]
    show_list(session, COLUMNS, rows, format_=format_, quiet=quiet, key="Name")


@click.command()
@click.argument("name", metavar="VOLUME")
@click.pass_obj
def cancel(session: Session, name: str) -> None:
    """Cancel a volume's move, import or restore.

    The replicas return to their previous data, unless they have been given the new data already.
    """

    async def work(client: Client) -> None:
        await follow_cancellation(session, client, (await client.transfers.cancel(name)).id)

    session.run(work)


async def follow_cancellation(session: Session, client: Client, transfer_id: str) -> None:
    """Wait until a canceled transfer has ended, and print which copy of the volume's data the replicas now use."""
    with session.if_interrupted("The managers continue to cancel it: see `swarmpy operation ls`."):
        ended = await client.transfers.wait(transfer_id)
    session.echo(f"The {ended.kind} of volume {ended.name} has ended. {_data_location(ended)}")
    print_leftovers(session, ended)


def describe_plan(plan: TransferPlan) -> str:
    """Return one line about what a transfer does, and which replicas it stops."""
    transfer = plan.transfer
    origin = "" if transfer.is_in_place else f" from node {transfer.old_node_name}"
    stops = f"stops {', '.join(plan.replicas)} briefly" if plan.replicas else "stops no task"
    if transfer.kind is TransferKind.MOVE:
        return f"Moving volume {transfer.name}{origin} to node {transfer.node_name}, which {stops}."
    return f"The {transfer.kind} replaces the data of volume {transfer.name} on node {transfer.node_name}, and {stops}."


def announce(session: Session, transfer: VolumeTransfer) -> None:
    """Print which backups a restore uses."""
    for volume, backup in zip(transfer.volumes, transfer.backups, strict=True):
        source = f"backup {backup.point.short_id} of {describe_age(session, backup.point)}"
        session.echo(f"Restoring volume {volume} on node {transfer.node_name} from {source}.")


def describe_age(session: Session, point: BackupPoint) -> str:
    return f"{format_timestamp(int(point.created_at))} ({format_age(point, session.now()).lower()})"


def format_age(point: BackupPoint, now: float) -> str:
    return "Dated in the future" if point.is_dated_after(now) else format_ago(point.created_at, now)


async def follow(session: Session, client: Client, transfer: VolumeTransfer) -> None:
    """Print a transfer's steps until it has ended. Raises FAILED_PRECONDITION if it has failed."""
    shown = ""

    def show(latest: VolumeTransfer) -> None:
        nonlocal shown
        text = ": ".join(filter(None, (latest.name, latest.step, latest.message)))
        if text != shown and not latest.has_ended:
            session.echo(text)
        shown = text

    note = continuing_note(f"The {transfer.kind} of volume {transfer.name}", f"volume cancel {transfer.volumes[0]}")
    with session.if_interrupted(note):
        ended = await client.transfers.wait(transfer.id, show)
    print_leftovers(session, ended)
    if ended.error:
        raise precondition(f"the {ended.kind} of volume {ended.name} failed: {ended.error}. {_data_location(ended)}")
    session.echo(f"{ended.name}: completed on node {ended.node_name}")


def _data_location(transfer: VolumeTransfer) -> str:
    if transfer.is_committed:
        return f"Its replicas use the new data on node {transfer.node_name}."
    return "Its replicas keep their previous data."


def print_leftovers(session: Session, transfer: VolumeTransfer) -> None:
    for name in transfer.kept:
        if name.startswith("/"):
            session.echo(f"The previous files are kept in {name} on node {transfer.node_name}, until you delete it.")
            continue
        where = f"--node {transfer.node_name} {name}"
        if original_name(name):
            session.echo(f"To get the previous data back: swarmpy volume recover {where}")
        session.echo(f"The previous data is kept; to delete it: swarmpy volume rm {where}")
    if transfer.message:
        session.warn(f"Warning: {transfer.message}")


def _row(transfer: VolumeTransfer, now_s: float) -> dict[str, Any]:
    return {
        "ID": transfer.id,
        "Name": transfer.name,
        "Kind": transfer.kind.value,
        "From": transfer.old_node_name,
        "To": transfer.node_name,
        "Status": transfer.status_text,
        "Started": f"{units.human_duration(now_s - transfer.created_at)} ago",
        "Message": transfer.details,
    }
