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

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.model.storage.volume import LocalVolume


@click.command()
@click.option("-s", "--size", is_flag=True, help="Include the size of the writable layer.")
@click.option("-f", "--format", "format_", default="", metavar="FORMAT", help="Output format: `json` or a Go template.")
@click.argument("refs", metavar="CONTAINER...", nargs=-1, required=True)
@click.pass_obj
def inspect(session: Session, refs: Sequence[str], size: bool, format_: str) -> int:
    """Show containers in detail."""
    found, failed = collect_each(session, refs, ContainerInspector(size=size).inspect)
    show_objects(session, [document for _, document in found], format_=format_)
    return failed


class ContainerInspector:
    """Builds the `inspect` documents of one command. It reads the node's volumes and storage driver only once."""

    def __init__(self, *, size: bool = False) -> None:
        self._size = size
        self._volumes: Sequence[LocalVolume] = ()
        self._driver: str | None = None

    async def inspect(self, client: Client, ref: str) -> dict[str, Any]:
        container = await client.containers.get(ref, size=self._size)
        if not self._volumes and container.volume_mounts:
            self._volumes = await client.volumes.list()
        if self._driver is None:
            self._driver = (await client.node.info()).description.storage_driver
        mountpoints = {volume.name: volume.mountpoint for volume in self._volumes}
        return container_document(with_drivers(container, self._volumes), mountpoints, self._driver)
