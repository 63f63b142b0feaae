"""`swarmpy inspect`: show any type of object by name or ID."""

from __future__ import annotations

import contextlib
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, TypeAlias

import click

from swarmpy.cli.batch import collect_each
from swarmpy.cli.container.inspect import ContainerInspector
from swarmpy.cli.data_commands import config_inspect_document
from swarmpy.cli.output.formats import show_objects
from swarmpy.cli.session import Session
from swarmpy.docker_json.configs_secrets import secret_document
from swarmpy.docker_json.fragments import Document
from swarmpy.docker_json.image import image_document
from swarmpy.docker_json.network import network_document
from swarmpy.docker_json.node import node_document
from swarmpy.docker_json.service import service_document
from swarmpy.docker_json.task import task_with_template
from swarmpy.docker_json.volume import volume_with_users
from swarmpy.errors import Code, SwarmError, not_found

if TYPE_CHECKING:
    from swarmpy.client import Client

Inspector: TypeAlias = "Callable[[Client, str], Awaitable[dict[str, Any]]]"

_TRY_NEXT_TYPE_CODES: Final = frozenset({Code.NOT_FOUND, Code.FAILED_PRECONDITION, Code.NOT_SUPPORTED})
"""Error codes that mean "try the next object type": not found, not in a swarm, or no container support."""


async def _inspect_network(client: Client, ref: str) -> Document:
    from swarmpy.client.known_networks import containers_on, find_network, known_networks, with_addresses

    view = await with_addresses(client, find_network(await known_networks(client), ref))
    return network_document(view, await containers_on(client, view))


async def _inspect_image(client: Client, ref: str) -> Document:
    return image_document(await client.images.get(ref))


async def _inspect_volume(client: Client, ref: str) -> Document:
    return volume_with_users(await client.volumes.get(ref))


async def _inspect_node(client: Client, ref: str) -> Document:
    return node_document(await client.nodes.get(ref))


async def _inspect_service(client: Client, ref: str) -> Document:
    service = (await client.services.get(ref)).service
    networks = await client.networks.list() if service.endpoint.vips else []
    return service_document(service, {network.id: network.subnet for network in networks})


async def _inspect_task(client: Client, ref: str) -> Document:
    task, version = await client.tasks.get(ref)
    networks = await client.networks.list() if task.networks else []
    return task_with_template(task, version, {network.id: network for network in networks})


async def _with_task(client: Client, container: Document) -> Document:
    """If a container belongs to a service, add its task's fields to the container's `inspect` document.

    A task and its container have the same ID, and their fields do not overlap.
    """
    if container.get("Service"):
        with contextlib.suppress(SwarmError):  # only managers can look up tasks
            container.update(await _inspect_task(client, container["Id"]))
    return container


async def _inspect_config(client: Client, ref: str) -> Document:
    return config_inspect_document(await client.configs.get(ref))


async def _inspect_secret(client: Client, ref: str) -> Document:
    return secret_document(await client.secrets.get(ref))


INSPECTORS: Final[Mapping[str, Inspector]] = {
    "image": _inspect_image,
    "network": _inspect_network,
    "volume": _inspect_volume,
    "node": _inspect_node,
    "service": _inspect_service,
    "task": _inspect_task,
    "secret": _inspect_secret,
    "config": _inspect_config,
}
"""Lookup functions for the types after `container`, in Docker's order. The first match is shown."""


@click.command()
@click.option("-f", "--format", "format_", default="", metavar="FORMAT", help="Output format: `json` or a Go template.")
@click.option("-s", "--size", is_flag=True, help="Include the size of a container's writable layer.")
@click.option(
    "--type", "kind", type=click.Choice(("container", *INSPECTORS)), help="Only inspect objects of this type."
)
@click.argument("refs", metavar="NAME|ID...", nargs=-1, required=True)
@click.pass_obj
def inspect(session: Session, refs: Sequence[str], format_: str, size: bool, kind: str | None) -> int:
    """Show containers, images, networks, volumes, nodes, services, tasks, secrets and configs in detail."""

    inspectors: dict[str, Inspector] = {"container": ContainerInspector(size=size).inspect, **INSPECTORS}

    async def inspect_one(client: Client, ref: str) -> Document:
        if kind is not None:
            return await inspectors[kind](client, ref)
        problem = not_found(f"No such object: {ref}")
        for name, get in inspectors.items():
            try:
                document = await get(client, ref)
            except SwarmError as error:
                if error.code not in _TRY_NEXT_TYPE_CODES:
                    problem = error  # such as an ambiguous ID prefix; another type may still match
            else:
                return await _with_task(client, document) if name == "container" else document
        raise problem

    found, failed = collect_each(session, refs, inspect_one)
    show_objects(session, [document for _, document in found], format_=format_)
    return failed
