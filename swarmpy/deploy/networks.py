"""A stack's networks, which are created before its services and removed after them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import replace
from itertools import count
from typing import TYPE_CHECKING

import msgspec

from swarmpy.compose.convert import ConvertedStack
from swarmpy.compose.order import StackService
from swarmpy.compose.refusals import locate
from swarmpy.errors import Problem
from swarmpy.model import features
from swarmpy.model.networking.mesh import MeshPhase
from swarmpy.model.networking.network import ENCRYPTED, Network, NetworkSpec
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.states import NetworkDriver

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.compose.diagnostics import StackDiagnostic
    from swarmpy.deploy.listener import MessageListener
    from swarmpy.model.cluster.cluster import Cluster


async def create_networks(listener: MessageListener, client: Client, desired: ConvertedStack) -> list[StackService]:
    """Create missing networks and apply IPv6 settings. Return the services with network names replaced by IDs."""
    if not desired.networks:
        return desired.services
    networks = await client.networks.list()
    existing = {network.name: network for network in networks}
    ids: dict[str, str] = {}
    for network in desired.networks:
        found = existing.get(network.name)
        if found is None and network.spec is not None:
            listener.echo(f"Creating network {network.name}")
            found = await client.networks.create(network.spec)
        elif found is not None and network.spec is not None:
            await _update_network(listener, client, network.spec, found)
        if found is not None:
            ids[network.name] = found.id
    return [with_network_ids(service, ids) for service in desired.services]


async def _update_network(listener: MessageListener, client: Client, spec: NetworkSpec, existing: Network) -> None:
    """Apply the IPv6 setting, which is the only one that can change."""
    name = existing.name
    if changes_ipv6(spec, existing):
        listener.echo(f"Updating network {name}")
        await client.networks.set_ipv6(existing.id, spec.ipv6)
    elif spec.ipv6 is None and existing.spec.ipv6:
        listener.echo(f"Network {name} keeps IPv6, which a rollback may need; `enable_ipv6: false` turns it off")
    warn_about_difference(listener, spec, existing)


def warn_about_difference(listener: MessageListener, spec: NetworkSpec, existing: Network) -> None:
    """Warn if the files give an existing network settings that a deploy cannot apply."""
    # The checks have refused a network that becomes encrypted, unless the mesh encrypts it already.
    options = {key: value for key, value in spec.options.items() if key != ENCRYPTED or existing.spec.is_encrypted}
    if msgspec.structs.replace(spec, ipv6=existing.spec.ipv6, options=options) != existing.spec:
        is_local = existing.spec.driver is NetworkDriver.BRIDGE
        problem = "only connects the tasks of one node," if is_local else "differs from the Compose file"
        listener.warn(
            f"Warning: network {existing.name} {problem} and is left unchanged: to recreate it, remove the stack first"
        )


async def refuse_new_protections(client: Client, cluster: Cluster, desired: ConvertedStack) -> list[StackDiagnostic]:
    """Return an error for each existing network that the files make internal or encrypted, which cannot be changed."""
    declared = [
        network for network in desired.networks if (spec := network.spec) and (spec.internal or spec.is_encrypted)
    ]
    existing = {network.name: network.spec for network in await client.networks.list()} if declared else {}
    has_mesh = cluster.spec.mesh is not None and cluster.mesh_status.phase is MeshPhase.ACTIVE
    errors: list[StackDiagnostic] = []
    for network in declared:
        if (spec := network.spec) is None or (present := existing.get(network.name)) is None:
            continue
        if spec.internal and not present.internal:
            key, word = "internal", "internal"
        elif spec.is_encrypted and not (present.is_encrypted or has_mesh):
            key, word = "options", "encrypted"
        else:
            continue
        names = (f"{network.name}_{word}{number if number > 1 else ''}" for number in count(1))
        edit = (
            f"`name: {next(name for name in names if name not in existing)}`{' and another subnet' * bool(spec.subnet)}"
        )
        message = (
            f"network {network.name} exists, and cannot become {word}: give it {edit}, and its services move there"
        )
        errors += locate(network, [Problem(key, message)])
    return errors


async def networks_with_fixed_vips(client: Client, cluster: Cluster, desired: ConvertedStack) -> list[NetworkSpec]:
    """Return the networks on which the stack's services may have fixed addresses, as they will be after the deploy."""
    declared = [network.spec for network in desired.networks if network.spec and network.spec.aux_addresses]
    if not declared or cluster.feature_level < features.FIXED_VIPS:
        return []
    existing = {network.name: network.spec for network in await client.networks.list()}
    return [existing.get(spec.name, spec) for spec in declared]


def changes_ipv6(spec: NetworkSpec, existing: Network) -> bool:
    """Return whether a deploy changes the IPv6 setting of an existing network. Only the stack's own networks change.

    If IPv6 is on and the file omits the setting, IPv6 stays on. The old tasks may need it until the deploy succeeds,
    and so may the version that a rollback restores.
    """
    is_own = existing.spec.labels.get(STACK_LABEL) == spec.labels.get(STACK_LABEL)
    return is_own and spec.ipv6 != existing.spec.ipv6 and not (spec.ipv6 is None and existing.spec.ipv6)


async def list_stack_networks(client: Client, stack: str) -> list[Network]:
    """Return the networks that belong to a stack, sorted by name."""
    from swarmpy.client import NetworkFilter

    found = await client.networks.list(NetworkFilter(labels={STACK_LABEL: stack}))
    return sorted(found, key=lambda network: network.name)


def unused_networks(networks: Iterable[Network], desired: ConvertedStack) -> list[Network]:
    """Return the stack's networks that its Compose files no longer use."""
    kept = {network.name for network in desired.networks}
    return [network for network in networks if network.name not in kept]


def with_network_ids(service: StackService, ids: Mapping[str, str]) -> StackService:
    """Return a service with its network names replaced by IDs, where known."""
    task = service.spec.task
    attachments = tuple(
        msgspec.structs.replace(network, target=ids.get(network.target, network.target)) for network in task.networks
    )
    spec = msgspec.structs.replace(service.spec, task=msgspec.structs.replace(task, networks=attachments))
    return replace(service, spec=spec)
