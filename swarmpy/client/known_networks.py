"""A combined view of node-local, cluster and predefined networks."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from swarmpy.client.client import Client
from swarmpy.docker_json.network import (
    NetworkView,
    cluster_network_view,
    local_network_view,
    network_view_from_row,
    predefined_networks,
)
from swarmpy.errors import Code, invalid, not_found
from swarmpy.model.networking.network import BRIDGE, Network, NetworkAddress, NetworkSpec, apply_config_network
from swarmpy.model.spec.container import Container
from swarmpy.model.workload.attachment import ContainerAttachment
from swarmpy.util.suppress import suppress_code

_UNAVAILABLE_FEATURE_CODES = (Code.FAILED_PRECONDITION, Code.NOT_SUPPORTED)


async def known_networks(client: Client) -> list[NetworkView]:
    """Return all networks. A worker node lists only the cluster networks that its containers are attached to."""
    local: list[NetworkView] = []
    joined: list[NetworkView] = []
    with suppress_code(*_UNAVAILABLE_FEATURE_CODES):  # the node may have no container runtime
        found = await client.local_networks.known()
        local, joined = list(map(local_network_view, found.networks)), list(map(network_view_from_row, found.joined))
    with suppress_code(*_UNAVAILABLE_FEATURE_CODES):  # the node may not be a manager
        joined = [cluster_network_view(network) for network in await client.networks.list()]
    return [*local, *joined, *predefined_networks()]


def find_network(known: list[NetworkView], ref: str) -> NetworkView:
    """Find a network by id, name or unique id prefix.

    If two share a name, the node-local one wins, as it does when a container joins by that name.

    Raises:
        SwarmError: NOT_FOUND; INVALID_ARGUMENT if the prefix is ambiguous.
    """
    named = [view for view in known if ref == view.id] or [view for view in known if ref == view.name]
    by_prefix = [view for view in known if ref and view.id.startswith(ref)]
    if not named and len(by_prefix) > 1:
        raise invalid(f"network {ref} is ambiguous ({len(by_prefix)} matches found on name or id)")
    if not named and not by_prefix:
        raise not_found(f"network {ref} not found")
    return (named or by_prefix)[0]


async def with_addresses(client: Client, one: NetworkView) -> NetworkView:
    """Return the network for inspection, with the subnet and gateway filled in if it is the default bridge.

    They are allocated on first request. A node without a container runtime has none.
    """
    if one.id == BRIDGE:
        with suppress_code(*_UNAVAILABLE_FEATURE_CODES):
            one = replace(one, network=await client.local_networks.get(BRIDGE))
    return one


async def containers_here(client: Client) -> list[Container]:
    """Return this node's running containers; none if it cannot run any, such as a manager-only node."""
    with suppress_code(*_UNAVAILABLE_FEATURE_CODES):
        return await client.containers.list()
    return []


async def containers_on(client: Client, one: NetworkView) -> list[ContainerAttachment]:
    """Return the containers on a network: those running on this node, and standalone ones anywhere in the cluster."""
    found: dict[str, ContainerAttachment] = {}
    for container in await containers_here(client):
        addresses = tuple(NetworkAddress(on.id, on.address) for on in container.networks if on.id == one.id)
        if addresses:
            found[container.id] = ContainerAttachment(id=container.id, name=container.name, addresses=addresses)
    if not one.is_own and not one.is_predefined:
        with suppress_code(*_UNAVAILABLE_FEATURE_CODES):
            found.update({row.id: row for row in await client.networks.containers(one.id)})
    return sorted(found.values(), key=lambda row: row.name)


async def dangling_networks(client: Client, known: Iterable[NetworkView]) -> set[str]:
    """Return the ids of the networks that no container on this node and no service uses.

    Predefined networks are never dangling.
    """
    joined = {network.id for container in await containers_here(client) for network in container.networks}
    with suppress_code(*_UNAVAILABLE_FEATURE_CODES):
        services = await client.services.list()
        joined |= {network.target for listed in services for network in listed.service.spec.task.networks}
    return {view.id for view in known if not view.is_predefined and view.id not in joined}


async def create_network(client: Client, spec: NetworkSpec, *, is_own: bool) -> Network:
    """Create a node-local (`is_own`) or cluster network, applying this node's `config_from` network if one is named.

    Raises:
        SwarmError: NOT_FOUND if this node has no such config-only network, or any error from the creation.
    """
    if spec.config_from:
        local = (await client.local_networks.known()).networks
        named = (
            network.spec
            for network in local
            if spec.config_from in (network.name, network.id) and network.spec.config_only
        )
        configuration = next(named, None)
        if configuration is None:
            raise not_found(
                f"configuration {spec.config_from} not found on this node: create it here with --config-only, or set "
                "--subnet, --gateway, --ip-range and --opt parent=INTERFACE on the network itself, for all nodes"
            )
        spec = apply_config_network(spec, configuration)
    return await (client.local_networks if is_own else client.networks).create(spec)


async def remove_network(client: Client, one: NetworkView) -> None:
    """Remove a node-local or cluster network.

    Raises:
        SwarmError: INVALID_ARGUMENT if it is predefined; FAILED_PRECONDITION if it is in use.
    """
    if one.is_predefined:
        raise invalid(f"{one.name} is a pre-defined network and cannot be removed")
    if one.is_own:
        await client.local_networks.remove(one.id)
    else:
        await client.networks.remove(one.id)
