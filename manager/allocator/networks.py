"""Address allocation across all networks: the addresses in use, and the containers waiting for a specific one. Pure."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network
from types import MappingProxyType
from typing import Final

from swarmpy.manager.allocator.addresses import COOLDOWN_S, AddressPool
from swarmpy.manager.allocator.shares import AddressUser, NetworkShares
from swarmpy.manager.allocator.subnets import ReservedRanges
from swarmpy.model.cluster.node import Node
from swarmpy.model.networking.mesh import MeshSpec
from swarmpy.model.networking.network import Network, NetworkAddress, NetworkSpec
from swarmpy.model.networking.subnets import enclosing_range, parse_ranges
from swarmpy.model.spec.service_spec import STACK_LABEL, cluster_network_ids
from swarmpy.model.states import EndpointMode
from swarmpy.model.workload.service import Service

Addresses = tuple[NetworkAddress, ...]

RequestedAddresses = Mapping[str, str]
"""Explicitly requested addresses, by network id."""

SINCE_CREATION: Final = -math.inf
NO_REQUESTED_ADDRESSES: Final[RequestedAddresses] = MappingProxyType({})


@dataclass(frozen=True)
class AddressShortage:
    """A failed address allocation: the network, an error message, and the requested address, if any."""

    network_id: str
    reason: str
    chosen: str = ""


class NetworkPools:
    """The IP address pools of all networks that have a subnet. Each new leader rebuilds them from the store."""

    def __init__(self) -> None:
        self._pools: dict[str, AddressPool] = {}
        self._shares: dict[str, NetworkShares] = {}
        self._specs: dict[str, NetworkSpec] = {}
        self._lans: set[str] = set()
        # Addresses of tasks whose network was removed, and the subnets of recently removed networks.
        self._orphaned_addresses: dict[NetworkAddress, None] = {}
        self._subnet_cooldowns: deque[tuple[float, IPv4Network]] = deque()
        # Containers waiting for a specific address, and those whose address has been freed.
        self._waiters: dict[NetworkAddress, str] = {}
        self._ready_waiters: list[str] = []

    def __contains__(self, network_id: str) -> bool:
        return network_id in self._pools

    def vip_network_ids(self, service: Service) -> list[str]:
        """Return the ids of the networks on which the service's current spec needs a VIP.

        LAN networks get none, because the other hosts on the LAN could not reach a VIP.
        """
        if service.spec.endpoint.mode is EndpointMode.DNSRR:
            return []
        return [item for item in cluster_network_ids(service.spec.task.networks) if item not in self._lans]

    def fixed_vips(self, service: Service) -> RequestedAddresses:
        """Return the VIPs that the service's networks reserve for it."""
        known = (item for item in self.vip_network_ids(service) if item in self._specs)
        return {item: address for item in known if (address := self._specs[item].fixed_vip(service.name))}

    def is_allocated(self, service: Service) -> bool:
        """Return whether the service's allocation matches its current spec."""
        current_ids = [vip.network_id for vip in service.endpoint.vips]
        is_current = service.allocated_for == service.spec.effective_endpoint
        has_fixed = self.fixed_vips(service).items() <= {(vip.network_id, vip.address) for vip in service.endpoint.vips}
        return is_current and has_fixed and current_ids == self.vip_network_ids(service)

    def add(self, network: Network, known_since_s: float) -> None:
        """Create the pool of an allocated network unless it exists; see `AddressPool`."""
        self._specs[network.id] = network.spec
        if network.spec.is_lan:
            self._lans.add(network.id)
        if network.id not in self._pools:
            pool = self._pools[network.id] = AddressPool(network, known_since_s)
            self._shares[network.id] = NetworkShares(pool.size, network.spec.labels.get(STACK_LABEL, ""))

    def remove(self, network_id: str, now_s: float) -> None:
        """Drop a network's pool.

        Its subnet enters a cooldown, and new subnets avoid the addresses of its remaining tasks.
        """
        pool = self._pools.pop(network_id, None)
        self._shares.pop(network_id, None)
        self._specs.pop(network_id, None)
        self._lans.discard(network_id)
        if pool is not None:
            self._subnet_cooldowns.append((now_s + COOLDOWN_S, pool.subnet))
            self._orphaned_addresses.update(
                (NetworkAddress(network_id=network_id, address=a), None) for a in pool.allocated
            )

    def reserve(self, addresses: Addresses, user: AddressUser) -> None:
        """Mark previously allocated addresses as in use."""
        for item in addresses:
            if item.network_id in self._pools:
                self._pools[item.network_id].reserve(item.address)
                self._shares[item.network_id].add(item.address, user)
            else:
                self._orphaned_addresses[item] = None

    def release(self, addresses: Addresses, now_s: float) -> None:
        """Release addresses, and queue any container that is waiting for one of them."""
        for item in addresses:
            self._orphaned_addresses.pop(item, None)
            if item.network_id in self._pools:
                self._pools[item.network_id].release(item.address, now_s)
                self._shares[item.network_id].release(item.address, now_s)
            if item in self._waiters:
                self._ready_waiters.append(self._waiters.pop(item))

    def release_unused(self, addresses: Addresses) -> None:
        """Release addresses that no node has learned of, without a cooldown."""
        for item in addresses:
            self._orphaned_addresses.pop(item, None)
            if item.network_id in self._pools:
                self._pools[item.network_id].release_unused(item.address)
                self._shares[item.network_id].release_unused(item.address)
            if item in self._waiters:
                self._ready_waiters.append(self._waiters.pop(item))

    def permits(
        self, network_id: str, user: AddressUser, now_s: float, *, is_replacement: bool, reclaimed: int = 0
    ) -> bool:
        """Return whether `user` may have an address now, under the rules for fair sharing between stacks.

        `reclaimed` is a number of additional addresses to count as free.
        """
        pool = self._pools.get(network_id)
        if pool is None or pool.is_in_initial_cooldown(now_s):
            return False
        free = pool.free_count(now_s) + reclaimed
        return self._shares[network_id].permits(user, free, now_s, is_replacement=is_replacement)

    def is_only_cooling(self, network_id: str, user: AddressUser, now_s: float, *, is_replacement: bool) -> bool:
        """Return whether only a new leader's cooldown keeps `user` from getting an address."""
        pool, shares = self._pools[network_id], self._shares[network_id]
        is_permitted = shares.permits(user, pool.unallocated_count, now_s, is_replacement=is_replacement)
        return is_permitted and pool.is_in_initial_cooldown(now_s)

    def add_waiter(self, address: NetworkAddress, container_id: str) -> None:
        """Have `pop_ready_waiters` return the container once the address is released.

        Only the latest waiter per address is kept.
        """
        self._waiters[address] = container_id

    def pop_ready_waiters(self) -> list[str]:
        """Return and clear the containers whose requested address has been released."""
        served, self._ready_waiters = self._ready_waiters, []
        return served

    def allocate(
        self,
        network_ids: Sequence[str],
        user: AddressUser,
        now_s: float,
        chosen: RequestedAddresses = NO_REQUESTED_ADDRESSES,
        *,
        is_replacement: bool = False,
    ) -> Addresses | AddressShortage:
        """Allocate an address on each network. On failure, allocate nothing and return an `AddressShortage`."""
        taken: list[NetworkAddress] = []
        for network_id in network_ids:
            pool = self._pools.get(network_id)
            requested_address = chosen.get(network_id, "") if pool is not None else ""
            address = None
            if pool is not None and requested_address:
                address = requested_address if pool.reserve(requested_address) else None
            elif pool is not None and self.permits(network_id, user, now_s, is_replacement=is_replacement):
                address = pool.allocate(now_s)
            if address is None:
                for item in taken:
                    self._pools[item.network_id].release_unused(item.address)
                return self.shortage(network_id, now_s, requested_address)
            taken.append(NetworkAddress(network_id=network_id, address=address))
        for item in taken:
            self._shares[item.network_id].add(item.address, user)
        return tuple(taken)

    def reallocate(
        self,
        current: Addresses,
        network_ids: Sequence[str],
        user: AddressUser,
        now_s: float,
        chosen: RequestedAddresses = NO_REQUESTED_ADDRESSES,
    ) -> Addresses | AddressShortage:
        """Replace the `current` addresses with one address on each of the given networks.

        A current address is kept if its network is still listed and `chosen` requests no other address there. On
        failure, change nothing and return an `AddressShortage`.
        """
        fits = (item for item in current if chosen.get(item.network_id, item.address) == item.address)
        kept = {item.network_id: item for item in fits if item.network_id in network_ids}
        new = self.allocate([n for n in network_ids if n not in kept], user, now_s, chosen)
        if isinstance(new, AddressShortage):
            return new
        self.release(tuple(item for item in current if item.network_id not in kept), now_s)
        kept.update((item.network_id, item) for item in new)
        return tuple(kept[network_id] for network_id in network_ids)

    def shortage(self, network_id: str, now_s: float, requested: str = "") -> AddressShortage:
        return AddressShortage(network_id, self._shortage_message(network_id, requested, now_s), requested)

    def cursor(self, network_id: str) -> int:
        return self._pools[network_id].cursor

    def free_count(self, network_id: str, now_s: float) -> int:
        """Return an upper bound on a network's free addresses; 0 if it has no pool."""
        pool = self._pools.get(network_id)
        return 0 if pool is None else pool.free_count(now_s)

    def next_free_s(self, network_id: str, now_s: float) -> float | None:
        """Return when the next address cooldown on a network ends; None if there is none."""
        pool = self._pools.get(network_id)
        return None if pool is None else pool.next_free_s(now_s)

    def next_subnet_s(self) -> float | None:
        """Return when the next subnet cooldown ends; None if there is none."""
        return self._subnet_cooldowns[0][0] if self._subnet_cooldowns else None

    def expire_subnet_cooldowns(self, now_s: float) -> bool:
        """Free the subnets whose cooldown has ended; return whether there were any."""
        any_expired = False
        while self._subnet_cooldowns and self._subnet_cooldowns[0][0] <= now_s:
            self._subnet_cooldowns.popleft()
            any_expired = True
        return any_expired

    def reserved_ranges(
        self, networks: Sequence[Network], nodes: Iterable[Node], bits: int, mesh: MeshSpec | None
    ) -> ReservedRanges:
        """Return the address ranges that a new subnet must avoid.

        Args:
            bits: the prefix length of the range to avoid around each node's address.
        """
        addresses: set[str] = set()
        routed: set[str] = set()
        for node in nodes:
            addresses |= {node.addr} if node.is_on_mesh else {node.addr, node.data_addr}
            addresses.update(node.description.addresses)
            routed.update(node.description.subnets)
        near = {found for address in addresses if (found := enclosing_range(address, bits)) is not None}
        released = (
            *(item.address for item in self._orphaned_addresses),
            *(str(subnet) for _, subnet in self._subnet_cooldowns),
        )
        mesh_ranges = parse_ranges([mesh.address_range] if mesh else [])
        return ReservedRanges(networks, (*near, *mesh_ranges, *parse_ranges(released)), parse_ranges(routed))

    def _shortage_message(self, network_id: str, requested: str, now_s: float) -> str:
        pool = self._pools.get(network_id)
        if pool is None:
            return f"network {network_id} has no subnet yet: see `swarmpy network inspect {network_id}`"
        name = self._specs[network_id].name
        if requested:
            return f"Address already in use: {requested} on network {name} is already allocated: choose another one"
        largest = self._shares[network_id].largest_service
        details = [f"{pool.subnet}, {pool.size} addresses for tasks and services"]
        details += [f"service {largest} holds the most"] if largest else []
        details += ["the rest is kept for replacement tasks and other stacks"] if pool.free_count(now_s) else []
        return (
            f"no address is free on network {name} ({'; '.join(details)}): "
            "run fewer tasks on it, or use a network with a larger subnet"
        )
