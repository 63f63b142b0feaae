"""`swarmpy service inspect`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import click

from swarmpy.cli.batch import collect_each_async
from swarmpy.cli.output.formats import show_objects, show_pretty
from swarmpy.cli.service.pretty import format_service
from swarmpy.cli.session import Session
from swarmpy.docker_json.service import service_document

if TYPE_CHECKING:
    from swarmpy.client import Client, ListedService
    from swarmpy.model.networking.network import Network


@click.command()
@click.option("--pretty", is_flag=True, help="Print human-readable text instead of JSON.")
@click.option("-f", "--format", "format_", default="", metavar="FORMAT", help="Output format: `json` or a Go template.")
@click.argument("refs", metavar="SERVICE...", nargs=-1, required=True)
@click.pass_obj
def inspect(session: Session, refs: Sequence[str], pretty: bool, format_: str) -> int:
    """Show services in detail."""

    async def work(client: Client) -> tuple[list[ListedService], list[Network], int]:
        named, failed = await collect_each_async(session, client, refs, lambda client, ref: client.services.get(ref))
        found = [listed for _, listed in named]
        has_networks = any(listed.service.spec.task.networks or listed.service.endpoint.vips for listed in found)
        return found, await client.networks.list() if has_networks else [], failed

    found, networks, failed = session.run(work)
    if pretty:
        names = {network.id: network.name for network in networks}
        show_pretty(session, (format_service(listed, session.now(), names) for listed in found))
    else:
        subnets = {network.id: network.subnet for network in networks}
        show_objects(session, [service_document(listed.service, subnets) for listed in found], format_=format_)
    return failed
