"""Task egress: one routed veth pair from each task to the host, and address allocation for those links.

The same link connects task and host at their addresses on node-local networks (`LocalNetworkAddress`). The host is
the gateway of those networks, but never a port of their bridges.

The node's subnet is recorded in `network/gateway.json` and reused unless something else has taken it. Address leases
are in `run/addresses/` (see `leases`).
"""

from __future__ import annotations

import json
import zlib
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from typing import Final

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.network import derive_mac_address
from swarmpy.util.files import make_directory, write_atomic
from swarmpy.worker.network.link import messages, mtu, names, routing, sysctl
from swarmpy.worker.network.link.leases import AddressLeaseStore
from swarmpy.worker.network.link.paths import MeshUnderlay, NodeNetworkConfig
from swarmpy.worker.network.link.pool import POOLS, HostRoutes, SubnetAddressLeases, conflicting_networks, pick_subnet
from swarmpy.worker.network.link.rtnl import RtnetlinkSocket
from swarmpy.worker.network.link.veth import LocalNetworkAddress, VethPair, configure

_MAX_ATTEMPTS: Final = 8
_DEFAULT: Final = IPv4Network("0.0.0.0/0")

log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class EgressGateway:
    """The host side of the tasks' egress links.

    Args:
        device: the portless bridge (the anchor) that holds the gateway address.
        prefix: the name prefix of that device and of all host-side veth ends.
        address: the gateway's address and subnet.
    """

    device: str
    prefix: str
    address: IPv4Interface

    @property
    def subnet(self) -> IPv4Network:
        return self.address.network


class EgressLinkManager:
    """Manages the egress links of all tasks on a node. All methods are idempotent.

    Attributes:
        mesh: if set, tasks get a route to this WireGuard mesh, with the mesh's MTU. Tasks then fragment large datagrams
            for the mesh themselves, while their other traffic keeps the link's MTU.
    """

    def __init__(
        self,
        rtnl: RtnetlinkSocket,
        config: NodeNetworkConfig,
        *,
        clock: Callable[[], float],
        pools: Sequence[IPv4Network] = POOLS,
        avoid: Iterable[IPv4Network] = (),
    ) -> None:
        """Create the manager.

        Args:
            rtnl: an rtnetlink socket in the host's namespace.
            clock: returns seconds since boot, the same for every worker on this machine.
            pools: the address pools to choose the node's subnet from.
            avoid: subnets in use elsewhere, for which the host may have no route (see `SubnetConstraints`).
        """
        self._rtnl = rtnl
        self._config = config
        self._clock = clock
        self._pools = tuple(pools)
        self._avoid = tuple(avoid)
        self._prefix = names.prefix(config.key)
        self._device = names.anchor(config.key)
        self._gateway: EgressGateway | None = None
        self._lease_directory = AddressLeaseStore(config.leases)
        self._leases: SubnetAddressLeases | None = None
        self._mtu = mtu.ETHERNET
        self.mesh: MeshUnderlay | None = None

    def gateway(self) -> EgressGateway:
        """Return the node's gateway, creating it on first use.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED if no subnet is free; or the kernel rejects a request.
        """
        if self._gateway is not None:
            return self._gateway
        routing.enable_forwarding()
        try:
            sysctl.raise_to(sysctl.ARP_TABLE_LIMITS)
        except SwarmError as error:  # the default limits suffice for a few tasks
            log.warning("arp_table_resize_failed", error=error.message)
        subnet = self._choose_subnet()
        self._leases = self._lease_directory.read(subnet)
        self._mtu = self._egress_mtu()
        self._gateway = EgressGateway(
            self._device, self._prefix, IPv4Interface((self._leases.gateway, subnet.prefixlen))
        )
        log.info("gateway_ready", device=self._device, subnet=str(subnet), mtu=self._mtu)
        return self._gateway

    def set_gateways(self, gateways: Collection[IPv4Interface]) -> None:
        """Set the gateway addresses of node-local networks that the host holds in addition to its egress gateway."""
        wanted = {self.gateway().address, *gateways}
        index = self._rtnl.index(self._device)
        rows = map(messages.read_address, self._rtnl.dump(messages.dump(messages.GET_ADDRESS)))
        existing = {address for at, address in rows if at == index}
        self._rtnl.run(
            *(messages.delete_address(index, address, self._device) for address in sorted(existing - wanted)),
            *(messages.new_address(index, address, self._device) for address in sorted(wanted - existing)),
        )

    def join(
        self, task_id: str, inner: str, *, default_route: bool, homes: Sequence[LocalNetworkAddress] = ()
    ) -> VethPair:
        """Connect a task's namespace to the host, and return the veth pair.

        Args:
            homes: node-local network addresses to route over this link as well.

        Raises:
            SwarmError: NOT_FOUND if the task has no namespace; RESOURCE_EXHAUSTED if no address is free.
        """
        gateway = self.gateway()
        namespace = self._config.namespace(task_id)
        address = IPv4Interface(self._allocate(task_id))
        veth = VethPair(inner, address, gateway.address.ip, derive_mac_address(address.ip), self._mtu, namespace)
        name = names.host_end(self._config.key, task_id)
        # If the task's default route is on a macvlan, still route the node's own address over this link, because a
        # macvlan cannot reach its parent interface.
        routed = _DEFAULT if default_route else IPv4Network(self._config.public_address)
        existing = self._rtnl.get(name)
        index = configure(
            self._rtnl, veth, name, beyond=None if routed.is_loopback else routed, homes=homes, mesh=self.mesh
        )
        sysctl.write(_host_end_settings(name), missing_ok=True)
        link = None if existing is None else messages.read_link(existing)
        if link is None or link.index != index or not link.up:  # a link that is already in use may need IPv6
            sysctl.write({f"net/ipv6/conf/{name}/disable_ipv6": "1"}, missing_ok=True)
        self._rtnl.run(
            messages.new_address(index, IPv4Interface(gateway.address.ip), name),
            messages.set_link(index, f"bring {name} up", up=True),
            messages.new_route(address.network, index, name, source=gateway.address.ip),
        )
        if homes:
            anchor = self._rtnl.index(self._device)
            self._rtnl.run(
                *(messages.new_address(anchor, local_address.gateway, self._device) for local_address in homes)
            )
            # A task that had the address before may still have its link. The new route replaces the route to that link.
            routes = ((IPv4Network(local_address.address), local_address.gateway.ip) for local_address in homes)
            self._rtnl.run(*(messages.new_route(to, index, name, source=source) for to, source in routes))
        return veth

    def remove_routes(self, task_id: str, addresses: Iterable[IPv4Address]) -> None:
        """Remove the host's routes to these addresses via a task's link."""
        name = names.host_end(self._config.key, task_id)
        if index := self._rtnl.find(name):
            self._rtnl.run(*(messages.delete_route(IPv4Network(address), index, name) for address in addresses))

    def delete_link(self, task_id: str) -> None:
        """Remove a task's link to the host, if it has one."""
        name = names.host_end(self._config.key, task_id)
        if index := self._rtnl.find(name):
            self._rtnl.run(messages.delete_link(index, name))

    def leave(self, task_id: str) -> None:
        """Release a task's address, if it has one.

        The link is not deleted. That takes the kernel 30 ms or more per link, whereas links are destroyed in batches
        with their namespaces. If something keeps the namespace alive, the next `sweep` call removes the link.
        """
        leases = self._load_leases()
        if leases is not None:
            self._release(leases, task_id)

    def sweep(self, tasks: frozenset[str]) -> list[str]:
        """Remove the links and release the addresses of all tasks not in `tasks`. Return the removed link names."""
        held = {names.host_end(self._config.key, task) for task in tasks} | {self._device}
        rows = [messages.read_link(row) for row in self._rtnl.dump(messages.dump(messages.GET_LINK))]
        stray = sorted(
            (r for r in rows if r.name.startswith(self._prefix) and r.name not in held), key=lambda r: r.name
        )
        self._rtnl.run(*(messages.delete_link(row.index, row.name) for row in stray))
        leases = self._load_leases()
        if leases is not None:
            for task in sorted(set(leases.held) - tasks):
                self._release(leases, task)
        return [row.name for row in stray]

    def clear(self) -> None:
        """Remove all egress links and the gateway device. The subnet stays recorded."""
        self.sweep(frozenset())
        if index := self._rtnl.find(self._device):
            self._rtnl.run(messages.delete_link(index, self._device))
        self._gateway = None

    def _egress_mtu(self) -> int:
        """Return the MTU for the tasks' links to the host.

        The WireGuard mesh's smaller MTU is ignored here, because it is set on each task's route to the mesh instead.
        """
        every_link = map(messages.read_link, self._rtnl.dump(messages.dump(messages.GET_LINK)))
        links = [link for link in every_link if link.name != names.mesh(self._config.key)]
        addresses = map(messages.read_address, self._rtnl.dump(messages.dump(messages.GET_ADDRESS)))
        return mtu.for_egress(self._routes(), links, mtu.for_address(self._config.data_address, addresses, links))

    def _choose_subnet(self) -> IPv4Network:
        """Choose an unused subnet, create the gateway device with it, and return it.

        The subnet that is saved on disk is always kept while tasks have addresses in it. Several nodes on one machine
        may be choosing at once, so a node that sees a conflict after creating its device tries the next subnet.
        """
        recorded = self._recorded_subnet()
        if recorded is not None and self._lease_directory.read(recorded).held:
            self._make_anchor(recorded)
            return recorded
        start = zlib.crc32(self._config.key.encode())
        for attempt in range(_MAX_ATTEMPTS):
            taken = self._conflicting_networks()
            subnet = self._recorded_subnet()
            if subnet is None or _overlaps(subnet, taken) or not any(map(subnet.subnet_of, self._pools)):
                subnet = pick_subnet(taken, self._pools, start=start + attempt)
                # Delete the gateway device first, so that its address is never outside the subnet saved on disk.
                self._drop_anchor()
                self._record(subnet)
            self._make_anchor(subnet)
            if not _overlaps(subnet, self._conflicting_networks()):
                return subnet
        raise SwarmError(
            Code.UNAVAILABLE,
            f"cannot claim a subnet for this node's tasks: {_MAX_ATTEMPTS} candidates in a row were taken by "
            "other programs "
            "on this machine",
        )

    def _make_anchor(self, subnet: IPv4Network) -> None:
        mac = derive_mac_address(subnet.network_address + 1)
        self._rtnl.run(messages.new_link(messages.NewLinkParams(self._device, "bridge", mac=mac)))
        sysctl.write({f"net/ipv6/conf/{self._device}/disable_ipv6": "1"}, missing_ok=True)
        index = self._rtnl.index(self._device)
        self._rtnl.run(
            messages.new_address(index, IPv4Interface((subnet.network_address + 1, subnet.prefixlen)), self._device),
            messages.set_link(index, f"bring {self._device} up", up=True),
        )

    def _drop_anchor(self) -> None:
        """Delete the gateway device, if it exists, because its address is outdated."""
        if index := self._rtnl.find(self._device):
            self._rtnl.run(messages.delete_link(index, self._device))

    def free_subnet(self, used: Iterable[IPv4Network], pools: Sequence[IPv4Network]) -> IPv4Network:
        """Return a subnet of `pools` that overlaps neither `used` nor the host's routes. See `pick_subnet`."""
        return pick_subnet(
            conflicting_networks(self.host_routes(), used, pools), pools, start=zlib.crc32(self._config.key.encode())
        )

    def _conflicting_networks(self) -> list[IPv4Network]:
        return conflicting_networks(self.host_routes(), self._avoid, self._pools)

    def host_routes(self, *, of_any_node: bool = False) -> HostRoutes:
        """Return the networks that the host routes through links other than ours.

        Args:
            of_any_node: also ignore the links of the other nodes on this machine.
        """
        rows = [messages.read_link(row) for row in self._rtnl.dump(messages.dump(messages.GET_LINK))]
        ours = {row.index for row in rows if row.name.startswith(self._prefix)}
        ours |= {row.index for row in rows if of_any_node and names.is_node_device(row.name)}
        others = [route for route in self._routes() if route.destination != _DEFAULT and route.index not in ours]
        return HostRoutes(
            tuple(route.destination for route in others if route.near),
            tuple(route.destination for route in others if not route.near),
        )

    def _routes(self) -> list[messages.Route]:
        rows = self._rtnl.dump(messages.dump(messages.GET_ROUTE))
        return [route for row in rows if (route := messages.read_route(row)) is not None]

    # -- records ------------------------------------------------------------------------------------------------

    def _recorded_subnet(self) -> IPv4Network | None:
        try:
            return IPv4Network(json.loads(self._config.gateway_record.read_bytes())["subnet"])
        except FileNotFoundError:
            return None
        except (ValueError, KeyError, TypeError) as error:
            log.warning("gateway_record_unreadable", path=str(self._config.gateway_record), why=str(error))
            return None

    def _record(self, subnet: IPv4Network) -> None:
        make_directory(self._config.gateway_record.parent)
        write_atomic(self._config.gateway_record, json.dumps({"version": 1, "subnet": str(subnet)}).encode())

    def _load_leases(self) -> SubnetAddressLeases | None:
        """Return the leases, loading them from disk if the gateway has not been created yet."""
        if self._leases is None and (subnet := self._recorded_subnet()) is not None:
            self._leases = self._lease_directory.read(subnet)
        return self._leases

    def _allocate(self, task_id: str) -> IPv4Address:
        assert self._leases is not None, "the gateway must be created first"
        fresh = task_id not in self._leases.held
        quarantined = set(self._leases.freed_s)
        address = self._leases.allocate(task_id, self._clock())
        self._lease_directory.forget(quarantined.difference(self._leases.freed_s))
        if fresh:
            try:
                self._lease_directory.hold(address, task_id)
            except SwarmError:
                del self._leases.held[task_id]
                raise
        return address

    def _release(self, leases: SubnetAddressLeases, task_id: str) -> None:
        now_s = self._clock()
        if (address := leases.release(task_id, now_s)) is not None:
            self._lease_directory.free(address, now_s)


def _overlaps(subnet: IPv4Network, others: Iterable[IPv4Network]) -> bool:
    return any(subnet.overlaps(other) for other in others)


def _host_end_settings(name: str) -> dict[str, str]:
    return {
        # A connection from 127.0.0.x to a published port is routed to this link while it still has its loopback source
        # address. SNAT changes that address only later.
        f"net/ipv4/conf/{name}/route_localnet": "1",
        f"net/ipv4/conf/{name}/rp_filter": "1",
        f"net/ipv4/conf/{name}/send_redirects": "0",
        f"net/ipv4/conf/{name}/accept_redirects": "0",
    }
