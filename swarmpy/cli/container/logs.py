"""`swarmpy container logs`."""

from __future__ import annotations

from typing import TYPE_CHECKING

import click

from swarmpy.cli.flags.times import log_since_option, log_until_option, parse_time_flag
from swarmpy.cli.flags.values import usage_error
from swarmpy.cli.output.formats import json_option, show_json
from swarmpy.cli.output.log_lines import LogOutput, log_document
from swarmpy.cli.session import Session
from swarmpy.docker_json.timestamps import format_timestamp
from swarmpy.errors import Code, SwarmError
from swarmpy.model.logs.log_attributes import SELECTOR_OPTIONS, select_attributes
from swarmpy.util.units import is_whole_number

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.model.spec.container import ContainerConfig


@click.command()
@click.option("-f", "--follow", is_flag=True, help="Follow the log output.")
@click.option(
    "-n",
    "--tail",
    default="all",
    metavar="NUMBER",
    help="Number of lines to show from the end of the logs (default: all).",
)
@json_option
@log_since_option
@log_until_option
@click.option("-t", "--timestamps", is_flag=True, help="Show timestamps.")
@click.option(
    "--details", is_flag=True, help="Show the attributes selected by the log options, or the container's labels."
)
@click.argument("ref", metavar="CONTAINER")
@click.pass_obj
def logs(
    session: Session,
    ref: str,
    follow: bool,
    tail: str,
    since: str,
    until: str,
    timestamps: bool,
    details: bool,
    as_json: bool,
) -> None:
    """Fetch the logs of a container."""
    tail = "all" if tail.startswith("-") and tail[1:].isdecimal() else tail  # scripts pass -1 for all lines
    if tail != "all" and not is_whole_number(tail):
        raise usage_error(f'invalid argument "{tail}" for "--tail": use a number or "all"')
    last = None if tail == "all" else int(tail)
    since_at = parse_time_flag("since", since, session.now()) if since else 0.0
    until_at = parse_time_flag("until", until, session.now()) if until else 0.0

    async def work(client: Client) -> None:
        attributes = _log_attributes((await client.containers.get(ref)).config) if details else {}
        details_prefix = ",".join(f"{key}={value}" for key, value in attributes.items()) + " " if details else ""
        extra = {"Details": attributes} if details else {}
        output = LogOutput(session.out, session.err)
        async for lines in client.containers.logs(ref, follow=follow, tail=last, since=since_at, until=until_at):
            if as_json:
                show_json(
                    session, *(log_document(line, is_partial=not line.data.endswith(b"\n")) | extra for line in lines)
                )
                session.out.flush()
                continue
            for line in lines:
                stamp = f"{format_timestamp(line.at)} " if timestamps else ""
                output.put(ref, f"{stamp}{details_prefix}", line.data, stderr=line.stderr)
            output.flush()

    try:
        session.run(work)
    except SwarmError as error:
        if error.code not in (Code.NOT_FOUND, Code.FAILED_PRECONDITION):  # the latter if the node has no containers
            raise
        raise SwarmError(error.code, f"{error.message}; for a service, use `swarmpy service logs {ref}`") from error


def _log_attributes(config: ContainerConfig) -> dict[str, str]:
    """Return the labels and environment variables that the log options select, or all labels without such options."""
    container, options = config.task.container, config.task.log_driver.options
    if not SELECTOR_OPTIONS & options.keys():
        return dict(container.labels)
    env = dict(pair.split("=", 1) for pair in container.env if "=" in pair)
    return select_attributes(options, container.labels, env)
