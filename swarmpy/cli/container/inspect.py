"""`swarmpy container inspect`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

import click

from swarmpy.cli.batch import collect_each
from swarmpy.cli.output.formats import show_objects
from swarmpy.cli.session import Session
from swarmpy.docker_json.container import container_document
from swarmpy.docker_json.container_summary import with_drivers
from swarmpy.model.states import MountType

if TYPE_CHECKING:
    from swarmpy.client import Client


@click.command()
@click.option("-s", "--size", is_flag=True, help="Include the size of the writable layer.")
@click.option("-f", "--format", "format_", default="", metavar="FORMAT", help="Output format: `json` or a Go template.")
@click.argument("refs", metavar="CONTAINER...", nargs=-1, required=True)
@click.pass_obj
def inspect(session: Session, refs: Sequence[str], size: bool, format_: str) -> int:
    """Show containers in detail."""
    found, failed = collect_each(session, refs, lambda client, ref: inspect_container(client, ref, size=size))
    show_objects(session, [document for _, document in found], format_=format_)
    return failed


async def inspect_container(client: Client, ref: str, *, size: bool = False) -> dict[str, Any]:
    """Return the `inspect` JSON document for a container."""
    container = await client.containers.get(ref, size=size)
    has_volumes = any(mount.type is MountType.VOLUME for mount in container.mounts)
    volumes = await client.volumes.list() if has_volumes else ()
    driver = (await client.node.info()).description.storage_driver
    return container_document(
        with_drivers(container, volumes), {volume.name: volume.mountpoint for volume in volumes}, driver
    )
