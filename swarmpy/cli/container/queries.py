"""`swarmpy container port`, `top` and `diff`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import click

from swarmpy.cli.output import table
from swarmpy.cli.output.formats import json_option, show_json
from swarmpy.cli.session import Session
from swarmpy.docker_json.process_table import TITLES, format_process_row
from swarmpy.docker_json.timestamps import format_timestamp
from swarmpy.errors import invalid, not_found
from swarmpy.model.reports.usage import ContainerProcess
from swarmpy.model.states import enum_name

_CPU_COLUMN: Final = TITLES.index("C")
"""Index of the CPU usage column, which is omitted because there is no data for it."""
_ANY_ADDRESS: Final = "0.0.0.0"


@click.command()
@json_option
@click.argument("ref", metavar="CONTAINER")
@click.argument("target", metavar="[TARGET[/PROTOCOL]]", default="")
@click.pass_obj
def port(session: Session, ref: str, target: str, as_json: bool) -> None:
    """List the port mappings of a container."""
    container = session.run(lambda client: client.containers.get(ref))
    wanted = target if "/" in target or not target else f"{target}/tcp"
    found = 0
    for binding in container.ports:
        protocol, address = enum_name(binding.transport), binding.address or _ANY_ADDRESS
        container_port, host_address = f"{binding.target}/{protocol}", f"{address}:{binding.port}"
        if wanted not in ("", container_port):
            continue
        found += 1
        if as_json:
            show_json(
                session, {"IP": address, "PublicPort": binding.port, "PrivatePort": binding.target, "Type": protocol}
            )
        else:
            session.echo(host_address if wanted else f"{container_port} -> {host_address}")
    if wanted and not found:
        raise not_found(f"no public port '{wanted}' published for {ref}")


@click.command(context_settings={"ignore_unknown_options": True})
@json_option
@click.argument("ref", metavar="CONTAINER")
@click.argument("options", metavar="[PS OPTION]...", nargs=-1, type=click.UNPROCESSED)
@click.pass_obj
def top(session: Session, ref: str, options: Sequence[str], as_json: bool) -> None:
    """Show the running processes of a container, like `ps -ef`."""
    if any(option not in ("-ef", "ef", "-e", "-f") for option in options):
        raise invalid(f"ps options are not supported ({' '.join(options)}): omit them")
    processes = session.run(lambda client: client.containers.top(ref))
    if as_json:
        show_json(session, *map(_process_document, processes))
        return
    rows = (TITLES, *map(format_process_row, processes))
    session.echo(table.render([[*row[:_CPU_COLUMN], *row[_CPU_COLUMN + 1 :]] for row in rows]))


def _process_document(process: ContainerProcess) -> dict[str, Any]:
    return {
        "User": process.user,
        "PID": process.pid,
        "ParentPID": process.parent_pid,
        "StartedAt": format_timestamp(process.started_at),
        "CPUSeconds": process.cpu_s,
        "Terminal": process.terminal,
        "Command": process.command,
    }


@click.command()
@json_option
@click.argument("ref", metavar="CONTAINER")
@click.pass_obj
def diff(session: Session, ref: str, as_json: bool) -> None:
    """Show changes to a container's filesystem: A added, C changed, D deleted."""
    for change in session.run(lambda client: client.containers.diff(ref)):
        if as_json:
            show_json(session, {"Kind": change.kind, "Path": change.path})
        else:
            session.echo(f"{change.kind} {change.path}")
