"""`swarmpy service history` and `diff`."""

from __future__ import annotations

from typing import Any, Final

import click

from swarmpy.cli.output.formats import json_option, list_options, show_json, show_list
from swarmpy.cli.output.summaries import image_or_command, image_or_command_header
from swarmpy.cli.session import Session
from swarmpy.docker_json.timestamps import format_timestamp
from swarmpy.model.deploys.history import HistoryEntry, VersionOutcome
from swarmpy.model.states import enum_name
from swarmpy.model.workload.service import SourceRevision
from swarmpy.util.units import human_duration

_VERSION: Final = click.IntRange(min=1)


@click.command()
@list_options
@click.option("--no-trunc", is_flag=True, help="Do not truncate images, commands and commits.")
@click.argument("ref", metavar="SERVICE")
@click.pass_obj
def history(session: Session, ref: str, format_: str, quiet: bool, no_trunc: bool) -> None:
    """List the last ten versions of a service."""
    entries = session.run(lambda client: client.services.history(ref))
    columns = {
        "VERSION": "Version",
        "CREATED": "CreatedSince",
        "USER": "User",
        image_or_command_header(entry.spec.task for entry in entries): "Image",
        **({"COMMIT": "Commit"} if any(entry.source for entry in entries) else {}),
        "OUTCOME": "Outcome",
        "DETAILS": "Details",
    }
    now_s = session.now()
    rows = [_row(entry, now_s, no_trunc=no_trunc) for entry in entries]
    show_list(session, columns, rows, format_=format_, quiet=quiet, key="Version")


def _row(entry: HistoryEntry, now_s: float, *, no_trunc: bool) -> dict[str, Any]:
    is_creation = entry.number == 1 and entry.outcome is VersionOutcome.COMPLETED and not entry.spec.mode.kind.is_job
    restored = f"rollback to version {entry.restored_from}" if entry.restored_from else ""
    return {
        "Version": entry.number,
        "CreatedAt": format_timestamp(entry.created_at),
        "CreatedSince": f"{human_duration(now_s - entry.created_at)} ago",
        "User": entry.user,
        "Image": image_or_command(entry.spec.task, no_trunc=no_trunc),
        "Commit": _commit(entry.source, no_trunc=no_trunc),
        # The first version has no rollout that could complete, so it is shown as "created" unless it has failed.
        "Outcome": "created" if is_creation else enum_name(entry.outcome).replace("-", " "),
        "Details": "; ".join(filter(None, (restored, entry.message))),
    }


def _commit(source: SourceRevision | None, *, no_trunc: bool) -> str:
    if source is None:
        return ""
    return source.full if no_trunc else source.short


@click.command()
@json_option
@click.argument("ref", metavar="SERVICE")
@click.argument("old", metavar="[OLD]", type=_VERSION, required=False)
@click.argument("new", metavar="[NEW]", type=_VERSION, required=False)
@click.pass_obj
def diff(session: Session, ref: str, old: int | None, new: int | None, as_json: bool) -> None:
    """Show what changed between two versions of a service.

    NEW defaults to the current version, and OLD to the one before it.
    """
    found = session.run(lambda client: client.services.diff(ref, old, new))
    before, after, changes = found.old, found.new, found.changes
    is_restart = not changes and before.spec.task.force_update != after.spec.task.force_update
    if as_json:
        versions = {"Service": after.spec.name, "Old": before.number, "New": after.number}
        show_json(
            session, {**versions, "OnlyRestart": is_restart, "Keys": [change.as_document() for change in changes]}
        )
        return
    # Users with the viewer role get masked values, so the versions may differ in ways that they cannot see.
    summary = ":" if changes else ": only a restart" if is_restart else ": no visible differences"
    session.echo(f"{after.spec.name}, version {before.number} -> {after.number}{summary}")
    for change in changes:
        session.echo(f"  {change}")
