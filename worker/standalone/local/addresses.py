"""Subnet validation and IP address allocation for local networks. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from ipaddress import IPv4Address, IPv4Network

import msgspec

from swarmpy.errors import Code, SwarmError, invalid, not_found, precondition
from swarmpy.model.networking.network import Network, NetworkSpec, is_network_mode
from swarmpy.model.networking.subnets import check_address
from swarmpy.model.spec.service_spec import NetworkAttachment
from swarmpy.model.workload.network_rows import to_network_row
from swarmpy.reasons import Reason
from swarmpy.worker.assignments import TaskNetworkAttachment
from swarmpy.worker.standalone.record import ContainerRecord


def with_subnet(network: Network, subnet: IPv4Network) -> Network:
    """Return the network with its subnet set. The gateway defaults to the subnet's first address."""
    return msgspec.structs.replace(network, subnet=str(subnet), gateway=network.spec.gateway or str(subnet[1]))


def check_no_overlap(spec: NetworkSpec, networks: Iterable[Network], occupied: Iterable[IPv4Network]) -> None:
    """Check that a user-specified subnet overlaps no other.

    Args:
        occupied: subnets that the host or its containers already reach through other interfaces.

    Raises:
        SwarmError: INVALID_ARGUMENT if it overlaps.
    """
    subnet = IPv4Network(spec.subnet)
    for other in networks:
        if other.subnet and subnet.overlaps(IPv4Network(other.subnet)):
            raise invalid(
                f"subnet {subnet} overlaps with {other.subnet} of network {other.name}; choose another subnet",
                Reason.SUBNET_OVERLAP,
            )
    for taken in occupied:
        if subnet.overlaps(taken):
            raise invalid(
                f"subnet {subnet} overlaps with {taken}, which this node reaches through another interface; choose "
                "another subnet",
                Reason.SUBNET_OVERLAP,
            )


def allocate_addresses(
    record: ContainerRecord,
    find: Callable[[str], Network | None],
    others: Iterable[ContainerRecord],
    last: Mapping[str, str],
    *,
    starts: bool,
) -> dict[str, TaskNetworkAttachment]:
    """Allocate a container's addresses on local networks, keyed by the network reference in its config.

    Existing addresses are kept. Several containers may have the same static address as long as only one runs, so that a
    container can be replaced by another with the same address.

    Args:
        find: looks up a local network by id or name; returns None if there is none.
        others: all other containers.
        last: the most recently allocated address of each network.
        starts: whether the container is running or about to start.

    Raises:
        SwarmError: NOT_FOUND if a network was removed; INVALID_ARGUMENT if an address is invalid for its network;
            FAILED_PRECONDITION if the address is in use; RESOURCE_EXHAUSTED if no address is free.
    """
    others = tuple(others)
    before = {network.row.id: network for network in record.networks if network.own}
    found = {}
    for attachment in record.config.task.networks:
        previous = before.get(attachment.target)
        network = None if is_network_mode(attachment.target) else find(attachment.target)
        if network is None and previous is not None:
            network = find(previous.row.name)  # it may have been recreated
            if network is None:
                raise not_found(
                    f"network {previous.row.name} not found: it was removed; disconnect the container from it"
                )
        if network is not None and network.spec.config_only:
            raise precondition(
                f"{network.name} is a config-only network; connect to a network that was created from it"
            )
        if network is not None:
            previous_address = previous.address if previous is not None and previous.row.id == network.id else ""
            address = _allocate_address(
                attachment, network, previous_address, others, last.get(network.id, ""), starts=starts
            )
            found[attachment.target] = TaskNetworkAttachment(row=to_network_row(network), address=address, own=True)
    return found


def _allocate_address(
    attachment: NetworkAttachment,
    network: Network,
    previous_address: str,
    others: tuple[ContainerRecord, ...],
    last: str,
    *,
    starts: bool,
) -> str:
    assigned = [
        (attachment.address, other)
        for other in others
        for attachment in other.networks
        if attachment.own and attachment.row.id == network.id
    ]
    in_use = {address: other for address, other in assigned if other.is_live or other.next_run_at}
    if attachment.address:
        check_address(attachment.address, network)
        if starts and attachment.address in in_use:
            holder = in_use[attachment.address].name
            raise precondition(
                f"Address already in use: {attachment.address} on {network.name} is used by container {holder}"
            )
        return attachment.address
    if previous_address and not (starts and previous_address in in_use):
        return previous_address
    return next_address(network, (address for address, _ in assigned), last)


def next_address(network: Network, used: Iterable[str], last: str) -> str:
    """Return the first free address after `last`, wrapping around, so that addresses are reused as late as possible.

    Raises:
        SwarmError: RESOURCE_EXHAUSTED.
    """
    subnet = IPv4Network(network.subnet)
    pool = IPv4Network(network.spec.ip_range or subnet)
    others = (*used, network.gateway, *network.spec.aux_addresses.values())
    taken = {*map(IPv4Address, others), subnet.network_address, subnet.broadcast_address}
    first, size = int(pool.network_address), pool.num_addresses
    start = int(IPv4Address(last)) + 1 - first if last else 0
    for offset in range(min(size, len(taken) + 1)):
        address = IPv4Address(first + (start + offset) % size)
        if address not in taken:
            return str(address)
    raise SwarmError(
        Code.RESOURCE_EXHAUSTED,
        f"network {network.name} ({pool}) has no free addresses; remove containers, or create a larger network",
    )
