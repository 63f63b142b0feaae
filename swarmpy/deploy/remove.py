"""The removal of stacks, as in `swarmpy stack rm`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from swarmpy.client.waiting import tasks_gone
from swarmpy.deploy.data import list_stack_data, remove_data
from swarmpy.deploy.networks import list_stack_networks, remove_networks
from swarmpy.deploy.state import list_stack_services

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.deploy.console import Console
    from swarmpy.deploy.listener import MessageListener
    from swarmpy.model.networking.network import Network
    from swarmpy.model.workload.service import Service


async def remove_stacks(
    listener: MessageListener,
    console: Console,
    client: Client,
    names: Sequence[str],
    *,
    detach: bool,
    gives_up_missing_data: bool = False,
) -> list[Service]:
    """Remove stacks and, unless detached, wait until their tasks are gone. Return the removed services."""
    removed: list[Service] = []
    stack_networks: list[Network] = []
    data: list[tuple[str, str]] = []
    for name in names:
        services, networks = await list_stack_services(client, name), await list_stack_networks(client, name)
        stack_data = await list_stack_data(client, name)
        if not services and not networks and not stack_data:
            listener.warn(f"Nothing found in stack: {name}")
        for service in sorted(services, key=lambda s: s.name):
            listener.echo(f"Removing service {service.name}")
            await client.services.remove(service.id, gives_up_missing_data=gives_up_missing_data)
        removed += services
        stack_networks += networks
        data += stack_data
    if not detach:
        with console.if_interrupted("The tasks continue to stop. Run this command again to remove the rest."):
            await tasks_gone(client, [service.id for service in removed])
    await remove_networks(listener, client, stack_networks)
    await remove_data(listener, client, data)
    return removed
