"""`swarmpy container ls`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final

import click

from swarmpy.cli.flags.node import node_option, on_node
from swarmpy.cli.output.filters import filter_option, parse_filters
from swarmpy.cli.output.formats import is_default_table, list_options, show_list
from swarmpy.cli.output.table import shorten
from swarmpy.cli.session import Session
from swarmpy.docker_json.container_network import format_ports, network_names
from swarmpy.docker_json.container_summary import container_summary
from swarmpy.docker_json.filters import CONTAINER_FILTERS, check_container_filters, matches_container, selects_stopped
from swarmpy.docker_json.timestamps import format_ago, format_timestamp
from swarmpy.model.spec.container import Container
from swarmpy.registry.names import without_digest
from swarmpy.util import units
from swarmpy.util.ids import short_id

if TYPE_CHECKING:
    from swarmpy.client import Client

COLUMNS: Final = {
    "CONTAINER ID": "ID",
    "IMAGE": "Image",
    "COMMAND": "Command",
    "CREATED": "RunningFor",
    "STATUS": "Status",
    "PORTS": "Ports",
    "NAMES": "Names",
}
_COMMAND_WIDTH: Final = 20


@click.command()
@click.option("-a", "--all", "every", is_flag=True, help="Include stopped containers.")
@click.option(
    "-n",
    "--last",
    default=-1,
    metavar="NUMBER",
    help="Show the last NUMBER containers created, including stopped ones.",
)
@click.option("-l", "--latest", is_flag=True, help="Show the latest container created, even if it is stopped.")
@click.option("--no-trunc", is_flag=True, help="Do not truncate IDs and commands.")
@click.option("-s", "--size", "sizes", is_flag=True, help="Show the size of each writable layer.")
@filter_option
@list_options
@node_option
@click.pass_obj
def ls(
    session: Session,
    every: bool,
    last: int,
    latest: bool,
    no_trunc: bool,
    sizes: bool,
    filters: Sequence[str],
    format_: str,
    quiet: bool,
    node: str | None,
) -> None:
    """List containers on this node, including those of services."""
    wanted = parse_filters(filters, CONTAINER_FILTERS)
    check_container_filters(wanted)
    newest = 1 if latest else last
    include_stopped = every or newest > 0 or selects_stopped(wanted)

    async def work(client: Client) -> tuple[list[Container], dict[str, float]]:
        found = await on_node(client, node).containers.list(every=include_stopped, sizes=sizes or ".Size" in format_)
        refs = (*wanted["before"], *wanted["since"])
        is_for_a_person = is_default_table(format_) and not quiet and node is None
        if is_for_a_person and (waiting := (await client.node.info()).waiting_tasks):
            session.warn(waiting)
        return found, {ref: (await on_node(client, node).containers.get(ref)).created_at for ref in refs}

    found, times = session.run(work)
    selected = [container for container in found if matches_container(container, wanted, times)]
    if newest > 0:
        selected = selected[:newest]
    columns = COLUMNS | ({"SIZE": "Size"} if sizes else {})
    rows = [container_row(container, session.now(), no_trunc=no_trunc) for container in selected]
    show_list(session, columns, rows, format_=format_, quiet=quiet)


def container_row(container: Container, now: float, *, no_trunc: bool = False) -> dict[str, Any]:
    """Return a container's fields for the `ls` table and for `--format` templates."""
    listed = container_summary(container, now)
    return {
        "ID": short_id(container.id, no_trunc=no_trunc),
        "Names": container.name,
        "Image": listed["Image"] if no_trunc else without_digest(listed["Image"]),
        "Command": f'"{listed["Command"] if no_trunc else shorten(listed["Command"], _COMMAND_WIDTH)}"',
        "CreatedAt": format_timestamp(container.created_at),
        "RunningFor": format_ago(container.created_at, now),
        "State": listed["State"],
        "Status": listed["Status"],
        "Ports": format_ports(listed["Ports"]),
        "Labels": ",".join(f"{key}={value}" for key, value in listed["Labels"].items()),
        "Mounts": ",".join(mount.source or mount.target for mount in container.mounts),
        "LocalVolumes": str(len(container.volume_mounts)),
        "Networks": ",".join(network_names(container)),
        "Size": "" if container.written_bytes is None else units.human_bytes(container.written_bytes),
        "Service": container.service,
    }
