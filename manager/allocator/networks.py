"""The addresses of all networks: what services and tasks hold, and who waits for one. Pure."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Network
from types import MappingProxyType
from typing import Final

from swarmpy.manager import pending_reasons
from swarmpy.manager.allocator.addresses import REUSE_AFTER_S, AddressPool
from swarmpy.manager.allocator.subnets import Taken
from swarmpy.model.network import Network, NetworkAddress
from swarmpy.model.node import Node
from swarmpy.model.service import Service
from swarmpy.model.spec import targets
from swarmpy.model.states import EndpointMode
from swarmpy.model.subnets import around, spans

Addresses = tuple[NetworkAddress, ...]

Chosen = Mapping[str, str]
"""Addresses that somebody asks for, by the ids of their networks."""

SINCE_EVER: Final = -math.inf
ANY: Final[Chosen] = MappingProxyType({})


@dataclass(frozen=True)
class Lack:
    """An address that could not be had: where, and the sentence for a person; `chosen`, if no other one will do."""

    network_id: str
    reason: str
    chosen: str = ""


class NetworkPools:
    """A pool for each allocated network, rebuilt from rows whenever a leader starts."""

    def __init__(self) -> None:
        self._pools: dict[str, AddressPool] = {}
        self._names: dict[str, str] = {}
        self._lans: set[str] = set()
        # Addresses of tasks whose network is gone, and what removed networks had until a moment ago.
        self._strays: dict[NetworkAddress, None] = {}
        self._left: deque[tuple[float, IPv4Network]] = deque()
        # Containers that wait for one address, and those whose address is free now.
        self._awaited: dict[NetworkAddress, str] = {}
        self._served: list[str] = []

    def __contains__(self, network_id: str) -> bool:
        return network_id in self._pools

    def wanted_vips(self, service: Service) -> list[str]:
        """Return the ids of the networks that the service's present spec asks a virtual address on.

        On a LAN there is none: who is no task would find nobody there.
        """
        if service.spec.endpoint.mode is EndpointMode.DNSRR:
            return []
        return [one for one in targets(service.spec.task.networks) if one not in self._lans]

    def is_allocated(self, service: Service) -> bool:
        """Whether the service has what its present spec asks for."""
        has = [vip.network_id for vip in service.endpoint.vips]
        return service.allocated_for == service.spec.endpoint and has == self.wanted_vips(service)

    def add(self, network: Network, known_since_s: float) -> None:
        """Make the pool of an allocated network; see `AddressPool`. One that is there stays as it is."""
        self._names[network.id] = network.name
        if network.spec.is_lan:
            self._lans.add(network.id)
        if network.id not in self._pools:
            self._pools[network.id] = AddressPool(network, known_since_s)

    def remove(self, network_id: str, now_s: float) -> None:
        """Forget a network; its subnet rests, and the addresses of tasks that are still there are avoided."""
        pool = self._pools.pop(network_id, None)
        self._names.pop(network_id, None)
        self._lans.discard(network_id)
        if pool is not None:
            self._left.append((now_s + REUSE_AFTER_S, pool.subnet))
            self._strays.update((NetworkAddress(network_id=network_id, address=a), None) for a in pool.held)

    def hold(self, addresses: Addresses) -> None:
        """Hold what somebody was given before."""
        for one in addresses:
            if one.network_id in self._pools:
                self._pools[one.network_id].hold(one.address)
            else:
                self._strays[one] = None

    def release(self, addresses: Addresses, now_s: float) -> None:
        """Take back what somebody had."""
        for one in addresses:
            self._strays.pop(one, None)
            if one.network_id in self._pools:
                self._pools[one.network_id].release(one.address, now_s)
            if one in self._awaited:
                self._served.append(self._awaited.pop(one))

    def wait(self, address: NetworkAddress, container_id: str) -> None:
        """Have `served` name a container once the address that it chose is released; the last one that asks."""
        self._awaited[address] = container_id

    def served(self) -> list[str]:
        """Take the containers that may try again for the address that they chose."""
        served, self._served = self._served, []
        return served

    def take(self, network_ids: Sequence[str], now_s: float, chosen: Chosen = ANY) -> Addresses | Lack:
        """Return an address on each of the networks and hold them, or what lacks; then nothing is held."""
        taken: list[NetworkAddress] = []
        for network_id in network_ids:
            pool = self._pools.get(network_id)
            wish = chosen.get(network_id, "") if pool is not None else ""
            address = None
            if pool is not None and (not wish or pool.hold(wish)):
                address = wish or pool.take(now_s)
            if address is None:
                for one in taken:
                    self._pools[one.network_id].give_back(one.address)
                return Lack(network_id, self._why(network_id, wish), wish)
            taken.append(NetworkAddress(network_id=network_id, address=address))
        return tuple(taken)

    def change(
        self, had: Addresses, network_ids: Sequence[str], now_s: float, chosen: Chosen = ANY
    ) -> Addresses | Lack:
        """Return an address on each of the networks in place of `had`; those that are still wanted are kept.

        Where one lacks, everything stays as it was.
        """
        fits = (one for one in had if chosen.get(one.network_id, one.address) == one.address)
        kept = {one.network_id: one for one in fits if one.network_id in network_ids}
        new = self.take([n for n in network_ids if n not in kept], now_s, chosen)
        if isinstance(new, Lack):
            return new
        self.release(tuple(one for one in had if one.network_id not in kept), now_s)
        kept.update((one.network_id, one) for one in new)
        return tuple(kept[network_id] for network_id in network_ids)

    def cursor(self, network_id: str) -> int:
        return self._pools[network_id].cursor

    def free(self, network_id: str, now_s: float) -> int:
        """Return how many addresses a network has free, at most; 0 if it has no pool."""
        pool = self._pools.get(network_id)
        return 0 if pool is None else pool.free(now_s)

    def next_free_s(self, network_id: str, now_s: float) -> float | None:
        """Return when more of a network's addresses will have rested; None if no time will bring any."""
        pool = self._pools.get(network_id)
        return None if pool is None else pool.next_free_s(now_s)

    def next_subnet_s(self) -> float | None:
        """Return when the next subnet will have rested; None if none rests."""
        return self._left[0][0] if self._left else None

    def forget_rested(self, now_s: float) -> bool:
        """Let subnets be given again that have rested; tell whether there are any."""
        any_rested = False
        while self._left and self._left[0][0] <= now_s:
            self._left.popleft()
            any_rested = True
        return any_rested

    def taken(self, networks: Sequence[Network], nodes: Iterable[Node], bits: int) -> Taken:
        """Return what a new network must keep away from.

        Args:
            bits: how large a network around each node's address is left alone.
        """
        addresses: set[str] = set()
        reached: set[str] = set()
        for node in nodes:
            addresses |= {node.addr, node.data_addr}
            reached.update(node.description.subnets)
        near = {found for address in addresses if (found := around(address, bits)) is not None}
        left = (*(one.address for one in self._strays), *(str(subnet) for _, subnet in self._left))
        return Taken(networks, (*near, *spans(left)), spans(reached))

    def _why(self, network_id: str, chosen: str) -> str:
        pool = self._pools.get(network_id)
        if pool is None:
            return f"network {network_id} has no subnet yet: see `swarmpy network inspect {network_id}`"
        name = self._names[network_id]
        if chosen:
            return f"Address already in use: {chosen} on network {name} is somebody else's: choose another one"
        return (
            f"{pending_reasons.ADDRESS} on network {name} "
            f"({pool.subnet}, {pool.size} addresses for tasks and services): "
            "run fewer tasks on it, or use a network with a larger subnet"
        )
