"""`swarmpy backup`: lists backups, and makes and verifies them by hand."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.backup.files import download, files
from swarmpy.cli.backup.target import target
from swarmpy.cli.batch import apply_to_each, collect_each_async
from swarmpy.cli.confirmation import confirm, yes_option
from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.lazy import CommandGroup
from swarmpy.cli.output.formats import list_options, show_list
from swarmpy.cli.polling import continuing_note, with_waits_printed
from swarmpy.cli.session import Session
from swarmpy.cli.volume.restore import restore
from swarmpy.cli.volume.transfers import format_age
from swarmpy.docker_json.timestamps import format_ago, format_timestamp
from swarmpy.errors import Code, SwarmError, not_found, precondition
from swarmpy.model.reports.operation import Operation
from swarmpy.model.storage.backup import BackupPoint, BackupState, BackupStatus, BackupWork
from swarmpy.model.storage.restore_test import RestoreTest
from swarmpy.util import units

if TYPE_CHECKING:
    from swarmpy.client import Client

STATUS_COLUMNS: Final = {
    "VOLUME": "Volume",
    "SERVICE": "Service",
    "NODE": "Node",
    "TARGET": "Target",
    "SCHEDULE": "Schedule",
    "LAST BACKUP": "LastBackup",
    "SIZE": "Size",
    "PAUSE": "Pause",
    "READ BACK": "Verified",
    "RESTORE TEST": "Tested",
    "STATUS": "Status",
}
POINT_COLUMNS: Final = {"ID": "ID", "TIME": "Time", "AGE": "Age", "SIZE": "Size", "TYPE": "Type", "NODE": "Node"}

_detach_option: Final = click.option("-d", "--detach", is_flag=True, help="Exit immediately instead of waiting.")
_all_option: Final = click.option(
    "-a", "--all", "everything", is_flag=True, help="All services, and the swarm's state; the default."
)


@click.group(cls=CommandGroup)
def backup() -> None:
    """Back up volumes and the swarm's state.

    A service's backups are set with its --backup-* flags. `backup restore` is the same as `volume restore`, and
    `swarm restore` rebuilds a lost swarm.
    """


backup.add_command(target)
backup.add_command(restore)
backup.add_command(files)
backup.add_command(download)


@backup.command()
@list_options
@click.option("--state", "--swarm", "of_swarm", is_flag=True, help="List the backups of the swarm's state.")
@click.option("--target", "target_name", default="", metavar="NAME", help="List the backups in this target.")
@click.argument("volume", metavar="[VOLUME|SERVICE]", default="")
@click.pass_obj
def ls(session: Session, format_: str, quiet: bool, of_swarm: bool, target_name: str, volume: str) -> None:
    """Show which volumes have backups and which have none, or list the backups of a volume or a service."""
    if (volume and of_swarm) or (target_name and not (volume or of_swarm)):
        raise usage_error("specify either a volume or --state, not both; --target requires one of the two")
    if volume or of_swarm:
        found = session.run(lambda client: _find_points(client, volume, target_name))
        points = [(name, point) for name, oldest_first in found.items() for point in reversed(oldest_first)]
        columns = POINT_COLUMNS if volume in found else POINT_COLUMNS | {"VOLUME": "Volume"}
        rows = [_point_row(point, name, session.now()) for name, point in points]
        show_list(session, columns, rows, format_=format_, quiet=quiet)
        if rejected := [point.short_id for _, point in points if point.is_rejected]:
            session.warn(f"Note: made by a clone, and restored only with --backup: {', '.join(rejected)}")
        if shrunk := [point.short_id for _, point in points if point.shrunk_from_bytes]:
            more = f" and {len(shrunk) - 1} more" if len(shrunk) > 1 else ""
            session.warn(f"Warning: shrunk, and restored only with --backup: {shrunk[0]}{more}")
        return
    statuses = session.run(lambda client: client.backups.list())
    rows = [_status_row(status, session.now()) for status in statuses]
    show_list(session, STATUS_COLUMNS, rows, format_=format_, quiet=quiet, key="Volume")
    for status in statuses:
        if status.error:
            session.warn(f"{status.label}: {status.error}")
        if status.test and status.test.obstacle:
            session.warn(f"Note: the restore test of {status.label} could not run: {status.test.obstacle}")


@backup.command()
@_all_option
@_detach_option
@click.argument("services", metavar="[SERVICE...]", nargs=-1)
@click.pass_obj
def run(session: Session, everything: bool, detach: bool, services: Sequence[str]) -> int:
    """Back up the volumes of services now. Without arguments, back up all of them, and then the swarm's state.

    The name of a volume stands for its service.
    """
    _check_selection(services, everything=everything)
    return session.run(lambda client: _run_all(session, client, services, BackupWork.BACKUP, detach=detach))


@backup.command()
@_all_option
@_detach_option
@click.argument("services", metavar="[SERVICE...]", nargs=-1)
@click.pass_obj
def verify(session: Session, everything: bool, detach: bool, services: Sequence[str]) -> int:
    """Read back all backups of services, and start each database on a copy of its latest backup.

    Without arguments, do that for everything. The name of a volume stands for its service.
    """
    _check_selection(services, everything=everything)
    return session.run(lambda client: _run_all(session, client, services, BackupWork.TRIAL, detach=detach))


@backup.command()
@click.option("--state", "of_swarm", is_flag=True, help="Choose this swarm's backups of its state over a clone's.")
@click.option("--target", "target_name", default="", metavar="NAME", help="With --state, the target of those backups.")
@click.argument("volumes", metavar="[VOLUME...]", nargs=-1)
@click.pass_obj
def accept(session: Session, of_swarm: bool, target_name: str, volumes: Sequence[str]) -> int:
    """Accept the present data of volumes that have shrunk, or whose backups another stack or a clone has made.

    Its backups are then restored by default, and the earlier ones expire as usual. This also accepts that a deployer
    has narrowed a volume's backups or turned them off.
    """
    if of_swarm == bool(volumes) or (target_name and not of_swarm):
        raise usage_error("specify either volumes or --state; --target requires --state")
    if of_swarm:
        session.run(lambda client: client.backups.accept("", target=target_name))
        return 0
    return apply_to_each(session, volumes, lambda client, volume: client.backups.accept(volume))


@backup.command()
@yes_option
@click.option("--target", "target_name", default="", metavar="NAME", help="Delete the backups in this target.")
@click.argument("volumes", metavar="VOLUME...", nargs=-1, required=True)
@click.pass_obj
def rm(session: Session, yes: bool, target_name: str, volumes: Sequence[str]) -> int:
    """Delete all backups of volumes that are no longer backed up, such as those of a removed stack."""

    async def describe(client: Client) -> list[str]:
        lines = []
        for volume in volumes:
            if not volume or not (points := await client.backups.points(volume, target=target_name)):
                raise not_found(f"there is no backup of volume {volume}: see `swarmpy backup ls`")
            newest = format_ago(points[-1].created_at, session.now()).lower()
            lines.append(f"  {volume}: {len(points)} in all, the newest from {newest}")
        return lines

    if not confirm(session, "\n".join(("This deletes all backups of:", *session.run(describe))), yes=yes):
        return 1
    return apply_to_each(session, volumes, lambda client, volume: client.backups.delete(volume, target=target_name))


async def _find_points(client: Client, name: str, target_name: str) -> dict[str, Sequence[BackupPoint]]:
    """Return the backups of `name`, keyed by volume name.

    `name` is tried as a volume first. If no such volume has backups, `name` is tried as a service.
    """
    statuses = await client.backups.list() if name else ()
    volumes = {
        status.name: status.volume for status in statuses if name in (status.service, status.source) and status.schedule
    }
    try:
        points = await client.backups.points(name, target=target_name)
    except SwarmError as error:
        # For a non-admin, NOT_FOUND only means that `name` is no known volume. It may still be a service.
        if error.code not in (Code.NOT_FOUND, Code.INVALID_ARGUMENT) or not volumes:
            raise
        points = ()
    if points or not volumes:
        return {name: points}
    return {shown: await client.backups.points(volume, target=target_name) for shown, volume in volumes.items()}


def _check_selection(services: Sequence[str], *, everything: bool) -> None:
    if everything and services:
        raise usage_error("specify either services or --all")


async def _run_all(session: Session, client: Client, services: Sequence[str], work: BackupWork, *, detach: bool) -> int:
    rounds = [services]
    if not services:
        scheduled = [status for status in await client.backups.list() if status.schedule]
        if not scheduled:
            raise precondition("no backups are set up: see `swarmpy backup target add --help`")
        names = {status.service for status in scheduled}
        # The backup of the swarm's state has an empty service name. It runs last, after all services.
        rounds = [sorted(names - {""}), [""] if "" in names else []]
    exit_status = 0
    for refs in rounds:
        started, failed = await collect_each_async(session, client, refs, partial(_start, work))
        exit_status |= failed
        for _, statuses in () if detach else started:
            with session.if_interrupted(continuing_note(f"The {work.label}")):
                is_own = partial(_is_run_of, {status.id for status in statuses}, work)
                ended = await with_waits_printed(session, client, client.backups.wait(statuses, work), is_own)
            for status in ended:
                exit_status |= _report(session, status, work)
    return exit_status


async def _start(work: BackupWork, client: Client, ref: str) -> Sequence[BackupStatus]:
    """Start backup work for the service `ref`. If `ref` names a volume, start it for that volume's service."""
    try:
        return await client.backups.start(ref, work)
    except SwarmError as error:
        if error.code is Code.NOT_FOUND:
            for status in await client.backups.list():
                if ref in (status.volume, status.name, status.source) and status.schedule:
                    return await client.backups.start(status.service, work)
        raise


def _is_run_of(status_ids: Collection[str], work: BackupWork, operation: Operation) -> bool:
    return operation.kind == work and operation.object_id in status_ids


def _report(session: Session, status: BackupStatus, work: BackupWork) -> int:
    if status.left_out and not status.work(work).error and work is BackupWork.BACKUP:
        kind, cause = "Error" if status.omission_error else "Note", status.omission_error or status.left_out
        session.warn(f"{kind}: {status.label} is left out: {cause}")
        return int(bool(status.omission_error))
    if (error := status.work(work).error) or status.latest is None:
        session.warn(f"Error: the {work.label} of {status.label} failed: {error}")
        return 1
    verb, size = "Backed up" if work is BackupWork.BACKUP else "Verified", units.human_bytes(status.latest.size_bytes)
    checked = "" if work is BackupWork.BACKUP else " is readable"
    session.echo(f"{verb} {status.label}: backup {status.latest.short_id} in {status.target} ({size}){checked}")
    if checked and status.test is None and status.volume and status.latest.is_stream:
        session.warn(f"The dump was not loaded. To test that: swarmpy volume restore --as NEW_NAME {status.volume}")
    if checked and status.test is not None and not _report_test(session, status, status.test):
        return 1
    if doubt := status.divergence or status.shrinkage:
        session.warn(f"Error: {status.label}: {doubt}: see `swarmpy alert issues`")
        return 1
    if not status.latest.size_bytes:
        session.warn(
            f"Warning: {status.label} is empty: check that {status.service} writes its data there, and not to an "
            "anonymous volume from its image"
        )
    if status.retention_error and work is BackupWork.BACKUP:
        session.warn(f"Warning: expired backups were not deleted: {status.retention_error}")
    if status.image_error and work is BackupWork.BACKUP:
        session.warn(f"Error: the backup lacks swarm images that are in use: {status.image_error}")
        return 1
    return 0


def _report_test(session: Session, status: BackupStatus, test: RestoreTest) -> bool:
    """Print the outcome of a restore test, and return whether it has proven the backup."""
    if test.obstacle or test.error:
        outcome = f"could not run: {test.obstacle}" if test.obstacle else f"failed: {test.error}"
        session.warn(f"Error: the restore test of {status.label} {outcome}")
        return False
    session.echo(f"Tested {status.label}: a copy of {status.service} has started from the backup")
    return True


def _status_row(status: BackupStatus, now: float) -> dict[str, Any]:
    latest, trial, extent = status.latest, status.trial, " (in part)" if status.trial_part else ""
    return {
        "Volume": status.name,
        "Service": status.service,
        "Node": status.node,
        "Target": status.target,
        "Schedule": status.schedule,
        "LastBackup": format_age(latest, now) if latest else "",
        "Size": units.human_bytes(latest.size_bytes) if latest else "",
        "Verified": format_ago(trial.ended_at, now) + extent if trial.ended_at and not trial.error else "",
        "Tested": format_ago(status.test.passed_at, now) if status.test and status.test.passed_at else "",
        "Pause": f"{max(status.pause_s, 0.01):.2f}s" if status.pause_s else "",
        "Status": f"{state}: {status.left_out}"
        if (state := status.state(now)) is BackupState.LEFT_OUT
        else state.value,
        "Error": status.error,
    }


def _point_row(point: BackupPoint, volume: str, now: float) -> dict[str, Any]:
    return {
        "ID": point.short_id,
        "Time": format_timestamp(int(point.created_at)),
        "Age": format_age(point, now),
        "Size": units.human_bytes(point.size_bytes),
        "Type": "state" if not volume else "dump" if point.is_stream else "files",
        "Node": point.node,
        "Volume": volume,
    }
