"""Create, list, inspect and remove operations for local networks."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Collection, Iterable
from ipaddress import IPv4Interface, IPv4Network
from typing import Protocol

from swarmpy.errors import Code, InvalidSpecError, SwarmError, invalid, not_found
from swarmpy.event_bus import EventBus
from swarmpy.model.networking.network import BRIDGE, Network, NetworkRow, NetworkSpec
from swarmpy.model.states import NetworkDriver, enum_name
from swarmpy.model.validate import validate_local_network
from swarmpy.reasons import Reason
from swarmpy.util.clock import Clock
from swarmpy.util.ids import new_id
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.standalone.local.addresses import check_no_overlap, with_subnet
from swarmpy.worker.standalone.local.store import LocalNetworks
from swarmpy.worker.standalone.manager import ContainerManager


class HostNetworkOperations(Protocol):
    """Host networking operations. See `swarmpy.worker.network.networks.NodeNetworks`."""

    async def occupied_subnets(self) -> Collection[IPv4Network]: ...

    async def bridge(self) -> IPv4Interface: ...

    async def free_subnet(self) -> IPv4Network: ...

    async def sync_gateways(self) -> None: ...


class NetworkApi:
    """User operations on local networks. A `ref` is an id, a name, or a unique id prefix."""

    def __init__(
        self,
        networks: LocalNetworks,
        manager: ContainerManager,
        host: HostNetworkOperations,
        tasks: Callable[[], Iterable[Assignment]],
        events: EventBus,
        clock: Clock,
    ) -> None:
        """
        Args:
            tasks: returns the assignments of all containers on this node.
        """
        self._networks = networks
        self._tasks = tasks
        self._manager = manager
        self._host = host
        self._events = events
        self._clock = clock
        self._create_lock = asyncio.Lock()  # so that concurrent creates get different subnets

    def list(self) -> list[Network]:
        """Return all local networks, sorted by name."""
        return sorted(self._networks.rows.values(), key=lambda row: row.name)

    def attached_cluster_networks(self) -> tuple[NetworkRow, ...]:
        """Return the cluster networks that this node's containers are attached to, sorted by name."""
        found = {network.row.id: network.row for task in self._tasks() for network in task.networks if not network.own}
        return tuple(sorted(found.values(), key=lambda row: row.name))

    async def create(self, spec: NetworkSpec) -> Network:
        """Create a network. Until a container runs on it, only its gateway address exists on the host.

        Raises:
            SwarmError: ALREADY_EXISTS if the name is taken; INVALID_ARGUMENT if the spec is invalid; RESOURCE_EXHAUSTED
                if no subnet is free or the disk is full.
        """
        if spec.driver is NetworkDriver.OVERLAY:
            raise invalid("a local network must use the bridge or macvlan driver; an overlay network needs a swarm")
        if problems := validate_local_network(spec):
            raise InvalidSpecError(problems)
        async with self._create_lock:
            now = self._clock.now()
            created = Network(id=new_id(os.urandom), spec=spec, created_at=now, updated_at=now)
            if not spec.config_only:
                created = with_subnet(created, await self._choose_subnet(spec))
            self._networks.add(created)
        await self._host.sync_gateways()
        self._publish_event("create", created)
        return created

    async def _choose_subnet(self, spec: NetworkSpec) -> IPv4Network:
        if not spec.subnet:
            return await self._host.free_subnet()
        if not spec.is_lan and (node_range := (await self._host.bridge()).network).overlaps(IPv4Network(spec.subnet)):
            raise invalid(
                f"subnet {spec.subnet} overlaps with {node_range}, this node's own range; choose another "
                "subnet, or move "
                "that range with address-pools under [network] in node.toml",
                Reason.SUBNET_OVERLAP,
            )
        # A LAN network is expected to overlap the host's own subnet.
        check_no_overlap(spec, self._networks.rows.values(), () if spec.is_lan else await self._host.occupied_subnets())
        return IPv4Network(spec.subnet)

    async def bridge(self) -> Network:
        """Return the node's default `bridge` network."""
        at = await self._host.bridge()
        spec = NetworkSpec(name=BRIDGE, driver=NetworkDriver.BRIDGE)
        return Network(id=BRIDGE, spec=spec, subnet=str(at.network), gateway=str(at.ip))

    def get(self, ref: str) -> Network:
        """Return the local network that `ref` refers to.

        Raises:
            SwarmError: NOT_FOUND; INVALID_ARGUMENT if the id prefix is ambiguous.
        """
        found = self._networks.find(ref)
        prefix_matches = [row for row in self._networks.rows.values() if ref and row.id.startswith(ref)]
        if found is None and len(prefix_matches) > 1:
            raise invalid(f"{ref!r} is ambiguous: it matches {len(prefix_matches)} networks; use a longer id prefix")
        if found is None and not prefix_matches:
            raise not_found(f"network {ref} not found")
        return found or prefix_matches[0]

    async def remove(self, ref: str) -> Network:
        """Remove a network that has no running containers. Stopped containers attached to it can no longer start.

        Raises:
            SwarmError: NOT_FOUND; FAILED_PRECONDITION if containers are running on it.
        """
        network = self.get(ref)
        users = [
            record.name
            for record in self._manager.records.values()
            if record.is_live or record.next_run_at
            if any(attachment.row.id == network.id for attachment in record.networks)
        ]
        if users:
            message = f"network {network.name} has active endpoints: in use by containers {', '.join(sorted(users))}"
            raise SwarmError(Code.FAILED_PRECONDITION, message, about="container")
        self._networks.remove(network.id)
        await self._host.sync_gateways()
        self._publish_event("destroy", network)
        return network

    def _publish_event(self, action: str, network: Network) -> None:
        self._events.emit("network", action, network.id, name=network.name, type=enum_name(network.spec.driver))
