"""The host's network state for one node: links, gateway, nftables tables and IPsec. Runs on the network thread."""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable, Collection, Iterable, Mapping, Set
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from types import TracebackType
from typing import Final, Self

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import HostPort
from swarmpy.util.clock import Clock
from swarmpy.worker.machine import namespace
from swarmpy.worker.machine.netfilter.expressions import interface
from swarmpy.worker.machine.netfilter.sock import NetfilterSocket
from swarmpy.worker.machine.netfilter.table import NftTable
from swarmpy.worker.network.esp.ipsec_manager import IpsecManager
from swarmpy.worker.network.ipv6_egress import Ipv6Egress
from swarmpy.worker.network.kernel_ports import TRANSPORTS, PublishedPortDnatRules
from swarmpy.worker.network.link import names, routing
from swarmpy.worker.network.link.fabric import NetworkDeviceConfig
from swarmpy.worker.network.link.forwarding import Neighbour, tunnel_port
from swarmpy.worker.network.link.leases import AddressLeaseStore
from swarmpy.worker.network.link.links import NetworkLinkManager
from swarmpy.worker.network.link.macvlan import MacvlanConfig
from swarmpy.worker.network.link.paths import MeshUnderlay, NodeNetworkConfig
from swarmpy.worker.network.link.pool import POOLS, SubnetConstraints
from swarmpy.worker.network.link.veth import LocalNetworkAddress, VethPair
from swarmpy.worker.network.mesh.layout import MeshLayout
from swarmpy.worker.network.nft import host_rules
from swarmpy.worker.network.nft.conntrack import Conntrack
from swarmpy.worker.network.nft.forwarding import ForwardChainRules
from swarmpy.worker.network.nft.host_rules import EgressConfig, HostPortForward, port_key
from swarmpy.worker.network.nft.host_table import HostNftTable
from swarmpy.worker.network.nft.legacy_iptables import LegacyIptables
from swarmpy.worker.network.records import StoredNetwork
from swarmpy.worker.network.snapshot import NetworkSnapshot, PrivatePort, VipUpdate
from swarmpy.worker.network.task_tables import TaskVipTableManager
from swarmpy.worker.network.wiring import NetworkLink, TaskNetworkConfig, TaskPorts

_NOTHING_STORED: Final = StoredNetwork()
_log = structlog.get_logger()


class HostNetwork:
    """Manages one node's links and nftables tables. Opening creates what is missing; closing leaves them in place."""

    def __init__(
        self,
        config: NodeNetworkConfig,
        clock: Clock,
        rng: random.Random,
        constraints: SubnetConstraints,
        mesh: MeshLayout | None = None,
        stored: StoredNetwork = _NOTHING_STORED,
        admission: Callable[[], NftTable | None] = lambda: None,
    ) -> None:
        """Open the netlink sockets, create or reuse the gateway, and build the host's tables from `stored`.

        Args:
            rng: shuffles the order in which each task round-robins over a service's backends.
            constraints: the ranges that the tasks' subnet must not overlap.
            mesh: the node's mesh settings, if its cluster has a mesh.
            admission: returns the port guard's rules for the tables that forward ports.

        Raises:
            SwarmError: the kernel rejects a request, or no subnet is free.
        """
        self._config = config
        self._mesh = mesh
        self._nodes: Collection[IPv4Address] = ()
        self._neighbours: dict[str, tuple[Neighbour, ...]] = {}
        self._kernel_ports: PublishedPortDnatRules | None = None
        self._tables = TaskVipTableManager(config.namespace, rng)
        self.ipsec = IpsecManager(config)
        self.links = NetworkLinkManager(
            config, clock=clock.monotonic, pools=constraints.pools or POOLS, avoid=constraints.avoid
        )
        try:
            self._sock = NetfilterSocket.open()
        except BaseException:
            self.links.close()
            raise
        try:
            self.links.set_mesh(_mesh_underlay(mesh))
            gateway = self.links.gateway()
            ports = [
                tunnel_port(config.tunnel_port(encrypted=is_encrypted), config.data_address)
                for is_encrypted in (False, True)
            ]
            task_links = EgressConfig(gateway.prefix, gateway.subnet, tuple(ports))
            self._table = HostNftTable(self._sock, config.key, task_links, admission)
            self._conntrack = Conntrack(self._sock)
            self._kernel_ports = PublishedPortDnatRules(
                self._sock, config, self._table, self._conntrack, LegacyIptables(), clock.monotonic
            )
            self._forwarding = ForwardChainRules(self._sock, config.key, gateway.prefix, legacy=LegacyIptables())
            self._ipv6 = Ipv6Egress(self._sock, config, tuple(ports))
            self.problems: tuple[str, ...] = ()
            """Messages describing other firewalls that drop task traffic."""
            self._shadowed_peers: frozenset[IPv4Address] = frozenset()
            self._log_shadowed_peers(constraints.peers)
            self._addresses = dict(AddressLeaseStore(config.leases).read(gateway.subnet).held)
            self._restore(stored)
        except BaseException:
            self.close()
            raise

    def _restore(self, stored: StoredNetwork) -> None:
        """Write the host's tables once they are complete, so that running tasks lose no traffic."""
        self._set_nodes(stored.nodes)
        self._set_task_ports(stored.private_ports)
        self._table.set_gateways(gateway.ip for gateway in stored.gateways)
        for wiring in stored.wirings:
            self._update_task_sets(wiring)
        # The journal may lag, so two tasks may claim one port. That must not keep the table from being written.
        by_port = {
            port_key(forward): forward
            for task_id in stored.ports.keys() & self._addresses.keys()
            for forward in self._forwards(self._addresses[task_id], stored.ports[task_id])
        }
        self._table.sync(by_port.values())
        self._ipv6.reattach(stored.wirings)
        self.sync()
        self._conntrack.delete_port_flows(by_port.values(), by_port.values())  # those that began without the table

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self, *, leads_on: bool = False) -> None:
        """Close the sockets.

        Args:
            leads_on: keep the DNAT rules of the ports that the kernel load-balances, until the next `HostNetwork` is
                opened. Otherwise the userspace load balancer takes those ports over, because nothing would keep the
                rules up to date.
        """
        self._tables.close()
        if self._kernel_ports is not None and not leads_on:
            self._kernel_ports.remove()
        self._sock.close()
        self.ipsec.close()
        self.links.close()

    def sync(self) -> None:
        """Revert external changes to the node's network state, and make sure that the host forwards task traffic.

        If another firewall still drops that traffic, log it once and list it in `problems`.
        """
        self.ipsec.repair()
        device = names.mesh(self._config.key) if self._is_on_mesh else ""
        is_router, lookalikes = routing.enable_forwarding(), routing.lookalikes(self._config.key)
        self._table.links = replace(self._table.links, is_router=is_router, tunnel_device=device, lookalikes=lookalikes)
        self._table.ensure()
        self._ipv6.sync()
        messages = (*self._forwarding.ensure(), *self._ipv6.problems)
        for message in messages:
            if message not in self.problems:
                _log.warning("firewall_blocks_task_traffic", what=message)
        self.problems = messages
        self.kernel_ports.is_on_mesh = self._is_on_mesh
        self.kernel_ports.repair()
        self.links.lan.repair()

    @property
    def _is_on_mesh(self) -> bool:
        """Whether the node's data address is its WireGuard mesh address, so overlays can only use the mesh."""
        return self._mesh is not None and self._mesh.address == self._config.data_address

    def set_mesh(self, mesh: MeshLayout | None, wirings: Iterable[TaskNetworkConfig]) -> None:
        """Update the VXLAN tunnels and the MTU of the running tasks' networks after the WireGuard mesh has changed."""
        self._mesh = mesh
        self.kernel_ports.is_on_mesh = self._is_on_mesh
        is_changed = self.links.set_mesh(_mesh_underlay(mesh))
        if self._nodes:
            self._set_nodes(self._nodes)
        self._set_neighbours(self._neighbours)
        if is_changed:
            for wiring in wirings:
                self.repair_links(wiring)

    def _set_nodes(self, nodes: Collection[IPv4Address]) -> None:
        """Set the nodes' data addresses.

        While the swarm is being converted to the mesh, a node may send from its former address or from its mesh
        address, so both are allowed.
        """
        self._nodes = nodes
        both = {} if self._mesh is None or not nodes else self._mesh.former_addresses
        self._table.set_nodes({*nodes, *both, *both.values()})

    def _set_task_ports(self, ports: Collection[PrivatePort]) -> None:
        self._table.set_task_ports(ports, self._config.data_address)
        self._ipv6.set_task_ports(ports)

    def set_gateways(self, gateways: Collection[IPv4Interface]) -> None:
        """Set the full list of node-local networks for which the host is the gateway."""
        self.links.set_gateways(gateways)
        self._table.set_gateways(gateway.ip for gateway in gateways)

    def attach(self, wiring: TaskNetworkConfig, snapshot: NetworkSnapshot | None) -> VethPair | None:
        """Create a task's namespace and all its links. Return its egress link, or None if it has none.

        Args:
            snapshot: the neighbours and VIPs of its networks; None if not known yet.
        """
        self.links.make_namespace(wiring.task_id)
        for link in wiring.links:
            self._ensure_network(link)
        if snapshot is not None:
            self._set_nodes(snapshot.nodes)
            self._set_task_ports(snapshot.private_ports)
            # Set the neighbours before joining the networks, so that the task's local entry overrides any stale entry
            # that places its address on another node.
            self._set_neighbours(snapshot.neighbours)
        for link in wiring.links:
            self._join(wiring, link)
        self._update_task_sets(wiring)  # before the link is up, and again when the task has an address
        local_addresses = tuple(map(_local_network_address, wiring.local_links))
        veth = None
        if wiring.way_out:
            by_node = not self._router(wiring)
            veth = self.links.join_gateway(wiring.task_id, wiring.way_out, default_route=by_node, homes=local_addresses)
            self._addresses[wiring.task_id] = veth.address.ip
            self._update_task_sets(wiring)
            self._ipv6.update_task(wiring, veth)
        self._tables.open_task(wiring)
        if snapshot is not None:
            self._tables.change([VipUpdate(wiring.task_id, snapshot.vips, whole=True)])
        return veth

    def rewire(
        self, before: TaskNetworkConfig, wiring: TaskNetworkConfig, snapshot: NetworkSnapshot | None
    ) -> VethPair:
        """Change a running task's links, leaving unchanged ones alone. Return its egress link."""
        for link in before.links:
            if link not in wiring.links:
                if link.row.is_lan:
                    self.links.lan.leave(wiring.task_id, link.inner)
                else:
                    self.links.leave_network(wiring.task_id, link.row.id)
        left = [IPv4Address(link.address) for link in before.links if link not in wiring.links]
        self.links.remove_local_routes(wiring.task_id, left)
        self._tables.change_links(before, wiring)
        veth = self.attach(wiring, snapshot)
        assert veth is not None, "a task on a network must have an egress link"
        return veth

    def remove_networks(self, network_ids: Iterable[str]) -> None:
        """Remove networks that no task of this node is on any more."""
        gone = frozenset(network_ids)
        for network_id in gone:
            self.links.remove_network(network_id)
            self._neighbours.pop(network_id, None)
        self.ipsec.forget(gone)

    def reattach(self, wirings: Iterable[TaskNetworkConfig]) -> None:
        """Reattach to the networks and VIP tables of a previous worker's tasks, so that endpoint updates reach them."""
        for wiring in wirings:
            try:
                if self._has_namespace(wiring):
                    router = self._router(wiring)
                    lans = [_macvlan_config(link, router) for link in wiring.links if link.row.is_lan]
                    self.links.lan.reattach(wiring.task_id, lans)
                    for link in wiring.links:
                        self._ensure_network(link)
                    self._tables.open_task(wiring)
            except SwarmError as error:
                _log.error("task_network_reattach_failed", task=wiring.task_id, error=error.message)

    def repair_links(self, wiring: TaskNetworkConfig) -> None:
        """Recreate any missing links of a task that a previous worker started."""
        try:
            if self._has_namespace(wiring):
                self.attach(wiring, None)
        except SwarmError as error:
            _log.error("task_link_repair_failed", task=wiring.task_id, error=error.message)

    def _has_namespace(self, wiring: TaskNetworkConfig) -> bool:
        return namespace.is_pinned(self._config.namespace(wiring.task_id))

    def _join(self, wiring: TaskNetworkConfig, link: NetworkLink) -> None:
        if link.row.is_lan:
            self.links.lan.join(wiring.task_id, _macvlan_config(link, self._router(wiring)))
        else:
            self.links.join_network(wiring.task_id, link.row.id, link.interface, link.inner, link.mac)

    def delete_links(self, wiring: TaskNetworkConfig) -> None:
        """Delete a task's links. They would otherwise remain while other containers share the task's namespace."""
        for link in wiring.links:
            self.links.leave_network(wiring.task_id, link.row.id)
        self.links.leave_gateway(wiring.task_id)

    def _router(self, wiring: TaskNetworkConfig) -> str:
        """Return the task's LAN router, or "" if the router is this node. A macvlan cannot reach its own host."""
        return "" if wiring.router == str(self._config.public_address) else wiring.router

    def _update_task_sets(self, wiring: TaskNetworkConfig) -> None:
        """Put a task into the sets of the host table's rules that apply to it."""
        link = interface(names.host_end(self._config.key, wiring.task_id))
        own = [self._addresses[wiring.task_id].packed] if wiring.task_id in self._addresses else []
        keys = {
            host_rules.INTERNAL_ONLY_SET: [link] if wiring.enclosed else [],
            host_rules.LOCAL_ADDRESSES_SET: [IPv4Address(local.address).packed for local in wiring.local_links],
            host_rules.BRIDGED: own if wiring.bridged else [],
            host_rules.LAN_ROUTED_SET: own if self._router(wiring) else [],
        }
        self._table.set_task(wiring.task_id, keys)

    def _ensure_network(self, link: NetworkLink) -> None:
        """Create a link's network on this node. LANs need no setup.

        If the network is encrypted and the node is not on the mesh, IPsec is set up first.
        """
        if link.row.is_lan:
            return
        segment = _segment(link)
        if segment.encrypted and not self._is_on_mesh:
            self.ipsec.guard(segment.network_id)
        self.links.ensure_network(segment)

    def detach(self, task_id: str, unused: Iterable[str] = ()) -> None:
        """Unpublish a task's ports and remove its namespace. Unknown tasks are ignored.

        Args:
            unused: networks to remove too, because this was their last task on the node.
        """
        self._tables.close_task(task_id)
        self.unpublish([task_id])
        self.links.lan.leave(task_id)
        self.links.remove_namespace(task_id)
        self._table.set_task(task_id, {})
        self._addresses.pop(task_id, None)
        self.remove_networks(unused)

    def apply_changes(
        self,
        neighbours: Mapping[str, tuple[Neighbour, ...]],
        vip_updates: Iterable[VipUpdate],
        nodes: Collection[IPv4Address] | None,
        private_ports: Collection[PrivatePort] | None = None,
    ) -> frozenset[str]:
        """Apply endpoint changes, and return the IDs of tasks whose VIP table could not be updated."""
        if private_ports is not None:
            self._set_task_ports(private_ports)
        if nodes is not None:
            self._set_nodes(nodes)
            self._log_shadowed_peers(nodes)
        self._set_neighbours(neighbours)
        return self._tables.change(vip_updates)

    def cleanup_step(self) -> bool:
        """Do one step of deferred cleanup, and return whether more remains."""
        return self._tables.cleanup_step()

    def _log_shadowed_peers(self, peers: Iterable[IPv4Address]) -> None:
        """Log, once, the managers and nodes that are unreachable because the task subnet covers their addresses.

        The subnet is not changed, because running tasks have addresses in it.
        """
        subnet = self.links.gateway().subnet
        shadowed = frozenset(peer for peer in peers if peer in subnet)
        if shadowed - self._shadowed_peers:
            _log.error(
                "task_subnet_overlaps_nodes",
                hint="set address-pools under [network] in node.toml to another range, and restart swarmpyd while no "
                "container is running",
                subnet=str(subnet),
                nodes=sorted(map(str, shadowed)),
            )
        self._shadowed_peers |= shadowed

    def _set_neighbours(self, neighbours: Mapping[str, tuple[Neighbour, ...]]) -> None:
        mesh = self._mesh
        for network_id, rows in [*neighbours.items()]:
            nodes = (row.node_address for row in rows)
            self.ipsec.set_peers(network_id, (node for node in nodes if mesh is None or node not in mesh.subnet))
            self._neighbours[network_id] = rows
            try:
                self.links.set_neighbours(network_id, rows if mesh is None else mesh.tunnel_neighbours(rows))
            except SwarmError as error:
                if error.code is not Code.FAILED_PRECONDITION:
                    raise
                # Either the network's last task has just left this node, or it is a macvlan network, which uses ARP.
                del self._neighbours[network_id]

    def publish(self, address: IPv4Address, ports: TaskPorts) -> frozenset[HostPortForward]:
        """Set all host ports that are forwarded (DNAT) to a task's address, and return them."""
        wanted = self._forwards(address, ports)
        self._replace_publications(wanted, {p for p in self._table.publications if p.target == address})
        return wanted

    def _forwards(self, address: IPv4Address, ports: TaskPorts) -> frozenset[HostPortForward]:
        return frozenset(
            HostPortForward(
                TRANSPORTS[port.transport],
                IPv4Address(binding.address or 0) if binding is not None else self._address_of(port),
                port.port,
                address,
                port.target,
                private=(port.target, port.transport) in ports.private,
            )
            for port, binding in zip(ports.ports, ports.bindings or itertools.repeat(None), strict=False)
        )

    def unpublish(self, task_ids: Iterable[str]) -> None:
        """Unpublish the tasks' host ports. Established connections continue. Unknown tasks are ignored."""
        for task_id in task_ids:
            address = self._addresses.get(task_id)
            if address is not None:
                self.publish(address, TaskPorts())

    @property
    def kernel_ports(self) -> PublishedPortDnatRules:
        """The manager of the published ports that the kernel load-balances."""
        assert self._kernel_ports is not None, "the host network must be open"
        return self._kernel_ports

    def _address_of(self, port: HostPort) -> IPv4Address:
        return IPv4Address(port.address) if port.address else self._config.data_address

    def sweep(self, is_held: Callable[[str], bool], networks: Callable[[], Collection[str]]) -> None:
        """Remove the leftovers of tasks for which `is_held` is false, and networks that no remaining task uses.

        Args:
            networks: returns the IDs of the networks in use.
        """
        existing = {*namespace.list_pinned(self._config.netns_directory), *self._addresses}
        held = {task_id for task_id in existing if is_held(task_id)}
        self._addresses = {task_id: a for task_id, a in self._addresses.items() if task_id in held}
        known = set(self._addresses.values())
        self._tables.retain(held)
        self._replace_publications(set(), {p for p in self._table.publications if p.target not in known})
        used_networks = networks()
        self.links.sweep(held, used_networks)
        self.ipsec.retain(used_networks)

    def _replace_publications(self, wanted: Set[HostPortForward], existing: Set[HostPortForward]) -> None:
        """Replace the published ports `existing` with `wanted`, and flush their stale UDP conntrack entries."""
        if wanted == existing:
            return
        self._table.change(add=wanted - existing, remove=existing - wanted)
        self._conntrack.delete_port_flows(wanted ^ existing, self._table.publications)


def _mesh_underlay(mesh: MeshLayout | None) -> MeshUnderlay | None:
    return MeshUnderlay(mesh.subnet, mesh.address, mesh.mtu) if mesh is not None and mesh.carries_overlays else None


def _macvlan_config(link: NetworkLink, router: str) -> MacvlanConfig:
    row = link.row
    gateway = IPv4Address(row.gateway) if row.gateway and row.gateway == router else None
    return MacvlanConfig(link.inner, row.parent, link.interface, gateway, row.macvlan_mode, link.mac, row.mtu)


def _local_network_address(link: NetworkLink) -> LocalNetworkAddress:
    prefix_bits = IPv4Network(link.row.subnet).prefixlen
    return LocalNetworkAddress(IPv4Address(link.address), IPv4Interface(f"{link.row.gateway}/{prefix_bits}"))


def _segment(link: NetworkLink) -> NetworkDeviceConfig:
    row = link.row
    return NetworkDeviceConfig(
        row.id, row.vni, IPv4Network(row.subnet), row.mtu, vxlan=not row.local, encrypted=row.encrypted
    )
