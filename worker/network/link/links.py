"""A facade over a node's network devices: task namespaces, egress links and networks. Not thread-safe."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from pathlib import Path
from types import TracebackType
from typing import Final, Self

import structlog

from swarmpy.worker.machine import namespace
from swarmpy.worker.network.link import messages, names, sysctl
from swarmpy.worker.network.link.fabric import BridgeAndVxlanManager, NetworkDeviceConfig
from swarmpy.worker.network.link.forwarding import ForwardingEntriesDiff, Neighbour
from swarmpy.worker.network.link.gateway import EgressGateway, EgressLinkManager
from swarmpy.worker.network.link.macvlan import MacvlanManager
from swarmpy.worker.network.link.paths import MeshUnderlay, NodeNetworkConfig
from swarmpy.worker.network.link.pool import POOLS
from swarmpy.worker.network.link.rtnl import RtnetlinkSocket
from swarmpy.worker.network.link.veth import LocalNetworkAddress, VethPair

_LOOPBACK: Final = 1

log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class LinkCleanupResult:
    """The names of the leftover network namespaces and interfaces that a cleanup removed."""

    namespaces: tuple[str, ...]
    links: tuple[str, ...]


class NetworkLinkManager:
    """Manages a node's network namespaces and links.

    All methods are idempotent, so they can be retried after an interruption.
    """

    def __init__(
        self,
        config: NodeNetworkConfig,
        *,
        clock: Callable[[], float],
        pools: Sequence[IPv4Network] = POOLS,
        avoid: Iterable[IPv4Network] = (),
    ) -> None:
        """Open an rtnetlink socket in the calling thread's namespace, which is taken to be the host's.

        Args:
            clock: returns seconds since boot.
            pools: the address pools to choose the tasks' subnet from.
            avoid: subnets in use elsewhere, for which the host may have no route (see `SubnetConstraints`).

        Raises:
            SwarmError: rtnetlink is unavailable.
        """
        self._config = config
        self._host = RtnetlinkSocket()
        self._egress = EgressLinkManager(self._host, config, clock=clock, pools=pools, avoid=avoid)
        self._fabric = BridgeAndVxlanManager(self._host, config)
        self.lan = MacvlanManager(self._host, config)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Close the netlink sockets. The links stay in the kernel."""
        self._fabric.close()
        self._host.close()

    # -- namespaces ---------------------------------------------------------------------------------------------

    def make_namespace(self, task_id: str) -> Path:
        """Create a task's network namespace, with only a loopback interface, and return its pin path."""
        path = self._config.namespace(task_id)
        namespace.pin(path)
        namespace.open_in(path, _set_up)
        return path

    def remove_namespace(self, task_id: str) -> None:
        """Release a task's namespace and address, if any. Its links are destroyed with the namespace."""
        namespace.unpin(self._config.namespace(task_id))
        self._egress.leave(task_id)

    # -- egress links -------------------------------------------------------------------------------------------

    def gateway(self) -> EgressGateway:
        """Return the host's gateway for task egress, creating it on first use."""
        return self._egress.gateway()

    def free_subnet(self, used: Iterable[IPv4Network], pools: Sequence[IPv4Network]) -> IPv4Network:
        """Return a subnet of `pools` that overlaps neither `used` nor the host's routes. See `pool.pick_subnet`."""
        return self._egress.free_subnet(used, pools)

    def connected_networks(self) -> frozenset[IPv4Network]:
        """Return the host's directly connected networks, excluding the task subnets of all nodes on it."""
        return frozenset(self._egress.host_routes(of_any_node=True).near)

    def join_gateway(
        self,
        task_id: str,
        inner: str = "eth0",
        *,
        default_route: bool = True,
        homes: Sequence[LocalNetworkAddress] = (),
    ) -> VethPair:
        """Create a task's egress interface `inner`, by default with the default route through it."""
        return self._egress.join(task_id, inner, default_route=default_route, homes=homes)

    def set_gateways(self, gateways: Collection[IPv4Interface]) -> None:
        """Set the full list of gateway addresses that the host holds for node-local networks."""
        self._egress.set_gateways(gateways)

    def remove_local_routes(self, task_id: str, addresses: Iterable[IPv4Address]) -> None:
        """Remove the host's routes to these addresses of a task."""
        self._egress.remove_routes(task_id, addresses)

    def leave_gateway(self, task_id: str) -> None:
        """Delete a task's egress link. Its address stays leased until its namespace is removed."""
        self._egress.delete_link(task_id)

    # -- networks -----------------------------------------------------------------------------------------------

    def set_mesh(self, mesh: MeshUnderlay | None) -> bool:
        """Set the WireGuard mesh that carries tasks' packets, and return whether it changed.

        After a change, the caller must connect each task again with `join_gateway` and `join_network`.
        """
        before = self._fabric.mesh
        self._fabric.mesh = self._egress.mesh = mesh
        return before != mesh

    def ensure_network(self, segment: NetworkDeviceConfig) -> int:
        """Create or update a network on this node, so that tasks can join it, and return its MTU here."""
        return self._fabric.ensure(segment)

    def remove_network(self, network_id: str) -> None:
        """Remove a network from this node, with all tasks' links to it."""
        self._fabric.remove(network_id)

    def join_network(
        self, task_id: str, network_id: str, address: IPv4Interface, inner: str, mac: str = ""
    ) -> VethPair:
        """Connect a task, running or not, to a network as interface `inner`."""
        return self._fabric.join(task_id, network_id, address, inner, mac)

    def leave_network(self, task_id: str, network_id: str) -> None:
        """Disconnect a task from a network."""
        self._fabric.leave(task_id, network_id)

    def set_neighbours(self, network_id: str, neighbours: Iterable[Neighbour]) -> ForwardingEntriesDiff:
        """Set the full list of a network's addresses and their nodes. Entries for this node are ignored."""
        return self._fabric.set_neighbours(network_id, neighbours)

    # -- cleanup ------------------------------------------------------------------------------------------------

    def sweep(self, tasks: Collection[str], networks: Collection[str]) -> LinkCleanupResult:
        """Remove this node's namespaces and links that belong to none of `tasks` and `networks`.

        A crash can leave such leftovers.
        """
        pins = namespace.list_pinned(self._config.netns_directory) - {names.FABRIC} - set(tasks)
        for name in sorted(pins):
            namespace.unpin(self._config.netns_directory / name)
        links = self._fabric.sweep(tasks, networks) + self._egress.sweep(frozenset(tasks))
        self.lan.sweep(tasks)
        if pins or links:
            log.info("stale_links_removed", namespaces=len(pins), links=len(links))
        return LinkCleanupResult(tuple(sorted(pins)), tuple(links))

    def clear(self) -> None:
        """Remove all of this node's namespaces and links, when it leaves its cluster for good."""
        self.sweep((), ())
        self._fabric.clear()
        self._egress.clear()


def _set_up() -> None:
    sysctl.write(sysctl.TASK_DEFAULTS, missing_ok=True)
    with RtnetlinkSocket() as here:
        here.run(messages.set_link(_LOOPBACK, "bring the loopback up", up=True))
