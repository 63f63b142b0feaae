"""`swarmpy volume restore`: replaces a volume's data with a backup, or creates a new volume from one."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.flags.flag import Flag, add_flags
from swarmpy.cli.flags.times import parse_time_flag
from swarmpy.cli.flags.values import FlagValues
from swarmpy.cli.session import Session
from swarmpy.cli.volume.transfers import follow
from swarmpy.docker_json.timestamps import format_ago, format_timestamp
from swarmpy.model.volume_transfer import VolumeTransfer

if TYPE_CHECKING:
    from swarmpy.client import Client

FLAGS: Final = (
    Flag("at", "TIME", "Use the last backup before this time (RFC 3339), or this long ago, such as 2h"),
    Flag("backup", "ID", "Use this backup, from `backup ls VOLUME`"),
    Flag("node", "NODE", "Where to restore (default: the volume's node, or another if that is down)"),
    Flag("as", "NAME", "Create a new volume, and leave the original and its service alone"),
    Flag("target", "NAME", "The backup target to read from (default: the volume's)"),
    Flag("detach", "", "Exit immediately instead of following the progress", short="d"),
)


@click.command()
@add_flags(FLAGS)
@click.argument("volumes", metavar="VOLUME...", nargs=-1, required=True)
@click.pass_obj
def restore(session: Session, /, volumes: Sequence[str], **values: Any) -> None:
    """Restore a volume, or all volumes of a replica, from a backup (default: the latest).

    Replicas that use the volume are stopped once the backup is complete on the node, and start again on its data. The
    previous data is kept under another name. The managers run the restore, so it continues if this command is
    interrupted.
    """
    flags = FlagValues(values, FLAGS)
    at = parse_time_flag("at", text, session.now()) if (text := flags.text("at")) else 0.0

    async def work(client: Client) -> None:
        transfer = await client.backups.restore(
            volumes,
            at=at,
            backup=flags.text("backup") or "",
            node=flags.text("node") or "",
            new_name=flags.text("as") or "",
            target=flags.text("target") or "",
        )
        announce(session, transfer)
        if not flags.enabled("detach"):
            await follow(session, client, transfer)

    session.run(work)


def announce(session: Session, transfer: VolumeTransfer) -> None:
    """Print which backups a restore uses."""
    for volume, backup in zip(transfer.volumes, transfer.backups, strict=True):
        made_at = backup.point.created_at
        when = f"{format_timestamp(int(made_at))} ({format_ago(made_at, session.now()).lower()})"
        session.echo(
            f"Restoring volume {volume} on node {transfer.node_name} from backup {backup.point.short_id} of {when}."
        )
