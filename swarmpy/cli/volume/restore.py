"""`swarmpy volume restore`: replaces a volume's data with a backup, or creates a new volume from one."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypedDict

import click

from swarmpy.cli.confirmation import confirm_replacement, format_effects, yes_option
from swarmpy.cli.flags.flag import Flag, add_flags
from swarmpy.cli.flags.times import parse_time_flag
from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.cli.session import Session
from swarmpy.cli.volume.effects import data_at_stake
from swarmpy.cli.volume.transfers import announce, describe_age, follow
from swarmpy.errors import precondition

if TYPE_CHECKING:
    from swarmpy.client import Client

SOURCE_FLAGS: Final = (
    Flag("at", "TIME", "Use the last backup before this time (RFC 3339), or this long ago, such as 2h"),
    Flag("backup", "ID", "Use this backup, from `backup ls VOLUME`"),
    Flag("target", "NAME", "The backup target to read from (default: the volume's)"),
)
FLAGS: Final = (
    *SOURCE_FLAGS,
    Flag("node", "NODE", "Where to restore (default: the volume's node, or another if that is down)", alias="to"),
    Flag("lost", "", "Recover the volumes of all nodes that are down, as after `swarm restore`"),
    Flag("as", "NAME", "Create a new volume, and leave the original and its service alone"),
    Flag("path", "PATH", "Restore only this file or directory, from `backup files VOLUME`, while the tasks run"),
    Flag("replace", "", "With --path, also replace files that exist; they are kept in a new volume"),
    Flag("detach", "", "Exit immediately instead of following the progress", short="d"),
)


class Source(TypedDict):
    """The arguments that choose a backup."""

    at: float
    backup: str
    target: str


class _Options(Source):
    """The arguments that choose a restore's backups and node."""

    node: str


def read_source(session: Session, flags: FlagValues) -> Source:
    at = parse_time_flag("at", text, session.now()) if (text := flags.text("at")) else 0.0
    return Source(at=at, backup=flags.text("backup") or "", target=flags.text("target") or "")


class _Preview(NamedTuple):
    """A description of a restore's effects, with options that select exactly the backups and node it describes."""

    text: str
    replaces_data: bool
    options: _Options


@click.command()
@add_flags(FLAGS)
@yes_option
@click.argument("volumes", metavar="[VOLUME...]", nargs=-1)
@click.pass_obj
def restore(session: Session, /, volumes: Sequence[str], yes: bool, **values: Any) -> int:
    """Restore a volume, or all volumes of a replica, from a backup (default: the latest).

    Lists the effects, and asks before it replaces existing data; without a terminal, that needs --yes. Replicas that
    use the volume are stopped once the backup is complete on the node, and start again on its data. The previous data
    is kept under another name. The managers run the restore, so it continues if this command is interrupted.
    """
    flags = FlagValues(values, FLAGS)
    options = _Options(**read_source(session, flags), node=flags.text("node") or "")
    if flags.enabled("lost") == bool(volumes):
        raise usage_error("specify either a volume or --lost")
    if not volumes:
        if flags.any_except(("lost", "at")):
            raise usage_error("--lost takes only --at and --yes")
        from swarmpy.cli.volume.lost import restore_lost

        return restore_lost(session, at=options["at"], yes=yes)
    if flags.any("path", "replace"):
        return _restore_path(session, volumes, flags, options, yes=yes)
    new_name = flags.text("as") or ""
    if not new_name:
        preview = session.run(lambda client: _preview(session, client, volumes, options))
        advice = ", or --as NAME to restore into a new volume"
        if not confirm_replacement(session, preview.text, advice, yes=yes or not preview.replaces_data):
            session.echo("Nothing was restored.")
            return 1
        options = preview.options

    async def work(client: Client) -> None:
        transfer = await client.backups.restore(volumes, new_name=new_name, **options)
        announce(session, transfer)
        if transfer.precedes_deploy:
            session.echo(
                "The dump is not loaded yet, because that needs its service. Deploy it within an hour: its tasks wait "
                "until the data is back. `swarmpy volume transfers` shows the outcome."
            )
        elif not flags.enabled("detach"):
            await follow(session, client, transfer)
        if new_name:
            session.echo(
                f"Note: the users and passwords in {new_name} are those of {volumes[0]}. A database ignores the "
                "password in its service's settings once it has data, so change the password in the copy."
            )

    session.run(work)
    return 0


def _restore_path(session: Session, volumes: Sequence[str], flags: FlagValues, options: _Options, *, yes: bool) -> int:
    path, replace = flags.text("path"), flags.enabled("replace")
    if path is None or len(volumes) > 1 or flags.any("as", "detach"):
        raise usage_error("--replace requires --path, which takes one volume, and neither --as nor --detach")
    warning = f"Files at {path} in {volumes[0]} that differ from the backup are replaced, and kept in a new volume."
    if replace and not confirm_replacement(session, warning, "", yes=yes):
        session.echo("Nothing was restored.")
        return 1
    transfer, files = session.run(
        lambda client: client.backups.restore_path(volumes[0], path, replace=replace, **options)
    )
    point = transfer.backups[0].point
    session.echo(
        f"{path} from backup {point.short_id} of {describe_age(session, point)}: {files.restored} restored, "
        f"{files.replaced} replaced, {files.unchanged} unchanged."
    )
    for name in transfer.kept:
        where = f"--node {transfer.node_name} {name}"
        session.echo(f"To get the replaced files back: swarmpy volume export -o replaced.tar {where}")
        session.echo(f"They are kept; to delete them: swarmpy volume rm {where}")
    if files.skipped:
        more = f", like {files.skipped - 1} more" if files.skipped > 1 else ""
        raise precondition(
            f"{files.first_skipped!r} exists and differs from the backup, so it was left alone{more}: pass --replace"
        )
    return 0


async def _preview(session: Session, client: Client, volumes: Sequence[str], options: _Options) -> _Preview:
    heading = f"Restoring {', '.join(volumes)} has these effects:"
    plan = await client.backups.plan_restore(volumes, **options)
    transfer, at_stake = plan.transfer, await data_at_stake(client, plan)
    effects = [
        f"{volume} returns to its state of {describe_age(session, backup.point)}, without the writes since then"
        for volume, backup in zip(transfer.volumes, transfer.backups, strict=True)
    ]
    if transfer.lead_id and len(plan.replicas) != 1:
        at_stake.append("any other members start empty and copy it; their present data is kept until you remove it")
    effects += [*at_stake, *(f"{replica} is stopped briefly" for replica in plan.replicas)]
    # Pin the previewed backups and node. A backup made while the user reads the preview may contain the very data that
    # the user wants to undo.
    points = [backup.point for backup in transfer.backups]
    pinned = options.copy()
    pinned["node"] = transfer.node_id
    if len(points) == 1:
        pinned["backup"] = points[0].id
    elif not options["backup"]:
        pinned["at"] = max(point.created_at for point in points)
    return _Preview(format_effects(heading, effects), bool(at_stake), pinned)
