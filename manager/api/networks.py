"""API operations on networks: create, get, list, set IPv6 and remove. The allocator assigns their addresses."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.errors import Code, InvalidSpecError, SwarmError, invalid, precondition
from swarmpy.manager.access.admission import check_creation
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.access.visibility import visible
from swarmpy.manager.api.containers import containers_on_network
from swarmpy.manager.api.dependents import dependent_services, format_names
from swarmpy.manager.api.paging import ResultPage, name_filter, read_page
from swarmpy.manager.api.resolve import find_network
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import NETWORKS, NODES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, cluster_spec
from swarmpy.model.networking.network import Network, NetworkSpec
from swarmpy.model.networking.subnets import parse_range, range_contains, ranges_overlap
from swarmpy.model.validate import validate_network_spec
from swarmpy.model.workload.attachment import ContainerAttachment
from swarmpy.reasons import Reason
from swarmpy.util.clock import Clock
from swarmpy.util.ids import RandomBytes, new_id


class NetworksApi:
    """Creates, reads, changes and removes networks."""

    def __init__(self, store: ApiStore, clock: Clock, random_bytes: RandomBytes) -> None:
        self._store = store
        self._clock = clock
        self._random_bytes = random_bytes

    async def create(self, spec: NetworkSpec, request_id: str) -> Network:
        """Store a new network.

        Raises:
            SwarmError: INVALID_ARGUMENT, also for a subnet that is used already; ALREADY_EXISTS for its name.
        """
        problems = validate_network_spec(spec)
        if problems:
            raise InvalidSpecError(problems)
        now_s = self._clock.now()
        network = Network(id=new_id(self._random_bytes), spec=spec, created_at=now_s, updated_at=now_s)

        def change(tx: Transaction) -> Network:
            check_creation(tx, NETWORKS, spec)
            if tx.find(NETWORKS, "name", spec.name):
                raise SwarmError(
                    Code.ALREADY_EXISTS, f"network with name {spec.name} already exists: choose another name"
                )
            if spec.subnet:
                check_overlap(tx, spec)
            return tx.create(NETWORKS, _reserve_node_addresses(tx, network) if spec.is_lan else network)

        return await self._store.update(change, request_id=request_id)

    def get(self, ref: str) -> tuple[Network, list[ContainerAttachment]]:
        """Return a network and the standalone containers attached to it."""
        view = self._store.view()
        network = find_network(view, ref)
        return network, containers_on_network(view, network.id)

    def list(self, wanted: pb.NetworkFilter, page: pb.Page) -> ResultPage[Network]:
        """Return one page of the networks that pass the filter."""
        matches_names, drivers = name_filter(wanted), set(wanted.drivers)

        def matches(network: Network) -> bool:
            return matches_names(network) and (not drivers or int(network.spec.driver) in drivers)

        return read_page(self._store.view(), NETWORKS, page, matches)

    async def set_ipv6(self, ref: str, ipv6: bool | None, request_id: str) -> Network:
        """Change a network's `ipv6`."""
        now_s = self._clock.now()

        def change(tx: Transaction) -> Network:
            network = find_network(tx, ref)
            spec = msgspec.structs.replace(network.spec, ipv6=ipv6)
            return tx.update(NETWORKS, msgspec.structs.replace(network, spec=spec, updated_at=now_s))

        return await self._store.update(change, request_id=request_id)

    async def remove(self, ref: str, request_id: str) -> str:
        """Remove a network and return its id. Raises FAILED_PRECONDITION if services or containers use it."""
        return await self._store.update(lambda tx: remove_network(tx, ref), request_id=request_id)


def remove_network(tx: Transaction, ref: str) -> str:
    network = find_network(tx, ref)
    users = dependent_services(tx, lambda task: any(attachment.target == network.id for attachment in task.networks))
    if users:
        raise precondition(
            f"network {network.name} is in use by {format_names('service', users)}: remove each such service, or "
            f"detach the network with `swarmpy service update --network-rm {network.name}`"
        )
    containers = containers_on_network(tx, network.id)
    if containers:
        raise SwarmError(
            Code.FAILED_PRECONDITION,
            f"network {network.name} is in use by {_format_containers(tx, containers)}: an admin can remove "
            f"them, or run `swarmpy network disconnect {network.name} CONTAINER` on their nodes",
            about="container",
        )
    tx.delete(NETWORKS, network.id)
    return network.id


def _format_containers(view: StoreView, containers: Sequence[ContainerAttachment]) -> str:
    """Format containers and their nodes for an error message."""
    if not current_caller().is_admin:
        return "standalone containers"
    nodes = ((container.name, view.get(NODES, container.node_id)) for container in containers)
    return format_names("container", [f"{name} on {node.name}" if node is not None else name for name, node in nodes])


def _reserve_node_addresses(view: StoreView, network: Network) -> Network:
    """Return a LAN network with the nodes' own addresses reserved, so that tasks are not given them."""
    spec, subnet = network.spec, parse_range(network.spec.subnet)
    named = ((node.name, address) for node in view.all(NODES) for address in node.own_addresses)
    node_addresses = {
        f"{name} {address}": address
        for name, address in named
        if subnet and range_contains(subnet, parse_range(address))
    }
    aux_addresses = {**node_addresses, **spec.aux_addresses}
    return msgspec.structs.replace(network, spec=msgspec.structs.replace(spec, aux_addresses=aux_addresses))


def check_overlap(view: StoreView, spec: NetworkSpec) -> None:
    """Reject a subnet that overlaps another network's, or that would hide a node's address or route from tasks.

    A subnet that is only part of a node's route is allowed: only the user knows whether those addresses are in use.
    """
    subnet, wanted = spec.subnet, parse_range(spec.subnet)
    assert wanted is not None, "it has been validated"
    for other in view.all(NETWORKS):
        taken = other.subnet or other.spec.subnet
        if taken and ranges_overlap(wanted, parse_range(taken)):
            owner = f"network {other.name}" if visible(view).get(NETWORKS, other.id) else "another stack's network"
            message = f"subnet {subnet} overlaps {taken} of {owner}: choose another one"
            raise invalid(message, Reason.SUBNET_OVERLAP)
    if (mesh := cluster_spec(view).mesh) is not None and ranges_overlap(wanted, parse_range(mesh.address_range)):
        message = f"subnet {subnet} overlaps {mesh.address_range} of the mesh: choose another one"
        raise invalid(message, Reason.SUBNET_OVERLAP)
    if spec.is_lan:
        return  # a LAN network is meant to share the nodes' subnet
    for node in view.all(NODES):
        for address in node.own_addresses:
            if range_contains(wanted, parse_range(address)):
                raise invalid(
                    f"subnet {subnet} contains {address}, an address of node {node.name}, which tasks could not "
                    "reach: choose another one"
                )
        for route in node.description.subnets:
            if range_contains(wanted, parse_range(route)):
                raise invalid(
                    f"subnet {subnet} contains {route}, to which node {node.name} has a route. Tasks on that node "
                    "would be unable to reach those addresses: choose another subnet"
                )
