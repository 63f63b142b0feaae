"""The removal of stacks, as in `swarmpy stack rm`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from swarmpy.client import SecretFilter
from swarmpy.client.waiting import tasks_gone
from swarmpy.compose.configs_secrets import SECRET
from swarmpy.deploy.data import list_stack_data
from swarmpy.deploy.networks import list_stack_networks
from swarmpy.deploy.state import list_stack_services
from swarmpy.errors import Code, SwarmError
from swarmpy.model.access.users import Role, is_granted
from swarmpy.model.spec.payloads import ARCHIVE_LABEL
from swarmpy.model.spec.service_spec import STACK_LABEL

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
    """Remove stacks and, unless detached, wait until their tasks are gone. Return the removed services.

    Raises:
        SwarmError: OUT_OF_SEQUENCE if a stack is deployed meanwhile. Its networks, secrets and configs then stay.
    """
    removed: list[Service] = []
    networks: dict[str, Sequence[Network]] = {}
    data: dict[str, Sequence[tuple[str, str]]] = {}
    for name in names:
        services, networks[name] = await list_stack_services(client, name), await list_stack_networks(client, name)
        data[name] = await list_stack_data(client, name)
        if not services and not networks[name] and not data[name]:
            listener.warn(f"Nothing found in stack: {name}")
        for service in sorted(services, key=lambda s: s.name):
            listener.echo(f"Removing service {service.name}")
            await client.services.remove(service.id, gives_up_missing_data=gives_up_missing_data)
        removed += services
        if kept := await _secrets_to_keep(client, name, services):
            data[name] = [(noun, item) for noun, item in data[name] if noun != SECRET.noun or item not in kept]
            listener.warn(
                f"Keeping the secrets of stack {name}, which its data may need: {', '.join(kept)}. An admin's "
                f"`swarmpy stack rm {name}` deletes them."
            )
    if not detach:
        with console.if_interrupted("The tasks continue to stop. Run this command again to remove the rest."):
            await tasks_gone(client, [service.id for service in removed])
    gone = [name for name in data if not await _is_deployed(client, name)]
    unused = [network for name in gone for network in networks[name]]
    await remove_objects(listener, client, unused, [item for name in gone for item in data[name]])
    for name in data:
        if name not in gone or await _is_deployed(client, name):
            raise SwarmError(
                Code.OUT_OF_SEQUENCE,
                f"stack {name} was deployed while it was being removed: see `swarmpy stack history {name}`, and run "
                "this command again to remove it",
            )
    return removed


async def remove_objects(
    listener: MessageListener, client: Client, networks: Sequence[Network], data: Sequence[tuple[str, str]]
) -> None:
    """Remove networks, and secrets and configs by (kind, name). Any that a service still uses stays, with a warning."""
    objects = [("network", network.name, network.id) for network in networks]
    objects += ((noun, name, name) for noun, name in sorted(data))
    for noun, name, ref in objects:
        listener.echo(f"Removing {noun} {name}")
        try:
            await getattr(client, f"{noun}s").remove(ref)
        except SwarmError as error:
            if error.code is Code.FAILED_PRECONDITION:
                listener.warn(f"Warning: {error.message}")
            elif error.code is not Code.NOT_FOUND:
                raise


async def _is_deployed(client: Client, name: str) -> bool:
    """Return whether a stack has a service, or a running deploy that may create one."""
    is_running = any(deploy.is_active for deploy in await client.deploys.list(name))
    return is_running or bool(await list_stack_services(client, name))


async def _secrets_to_keep(client: Client, name: str, services: Sequence[Service]) -> list[str]:
    """Return the secrets that a user who is not an admin leaves behind, unless the stack is known to have no data.

    Such a user cannot destroy a volume. That would not help if the only copy of its password or key were deleted.
    """
    if client.has_node or (services and not any(service.mounts.written for service in services)):
        return []
    secrets = await client.secrets.list(SecretFilter(labels={STACK_LABEL: name}))
    kept = sorted(secret.name for secret in secrets if ARCHIVE_LABEL not in secret.spec.labels)
    return [] if not kept or is_granted((await client.users.whoami()).grants, Role.ADMIN, name) else kept
