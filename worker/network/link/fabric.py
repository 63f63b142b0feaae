"""The fabric: a dedicated network namespace with a bridge per network and a VXLAN tunnel per overlay network.

The kernel is the source of truth. Device names derive from IDs, and forwarding entries are read back when this process
first sees a network, so a restarted worker resumes where it stopped.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from typing import Final

import structlog

from swarmpy.errors import Code, SwarmError, invalid, precondition
from swarmpy.model.networking.network import derive_mac_address
from swarmpy.worker.machine import namespace
from swarmpy.worker.network.link import forwarding, messages, mtu, names, offload, sysctl
from swarmpy.worker.network.link.forwarding import ForwardingEntries, ForwardingEntriesDiff, Neighbour, RemoteEndpoint
from swarmpy.worker.network.link.paths import MeshUnderlay, NodeNetworkConfig
from swarmpy.worker.network.link.request import Request
from swarmpy.worker.network.link.rtnl import RtnetlinkSocket
from swarmpy.worker.network.link.veth import VethPair, configure

_SETTINGS: Final = {
    "net/ipv4/ip_forward": "0",
    "net/ipv4/conf/default/forwarding": "0",  # may be inherited as enabled from the host
    "net/ipv6/conf/all/disable_ipv6": "1",
    "net/ipv6/conf/default/disable_ipv6": "1",
    # This namespace has no firewall rules, so bridged frames can skip netfilter.
    "net/bridge/bridge-nf-call-iptables": "0",
    "net/bridge/bridge-nf-call-ip6tables": "0",
    "net/bridge/bridge-nf-call-arptables": "0",
}
_VNIS: Final = range(1, 1 << 24)

log = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class NetworkDeviceConfig:
    """The desired configuration of a network on this node.

    Args:
        vni: the cluster-wide VXLAN network identifier; ignored unless `vxlan` is set.
        mtu: the requested MTU; 0 for the largest that fits.
        vxlan: whether it spans nodes (`overlay`) or is local to this one (`bridge`).
        encrypted: whether its tunnel uses the encrypted UDP port. The `esp` package sets up the IPsec.
    """

    network_id: str
    vni: int
    subnet: IPv4Network
    mtu: int = 0
    vxlan: bool = True
    encrypted: bool = False


@dataclass(slots=True)
class _ConfiguredNetwork:
    """A network that this process has set up: its device indexes and cached forwarding entries (None until read)."""

    segment: NetworkDeviceConfig
    mtu: int
    bridge: int
    tunnel: int
    mesh: MeshUnderlay | None
    entries: ForwardingEntries | None = None


class BridgeAndVxlanManager:
    """Manages the bridges and tunnels of a node's networks. All methods are idempotent.

    Attributes:
        mesh: if set, VXLAN tunnels run over this WireGuard mesh instead of the link that has the data address. After a
            change, call `ensure` for each network.
    """

    def __init__(self, host: RtnetlinkSocket, config: NodeNetworkConfig) -> None:
        """Create the manager.

        Args:
            host: an rtnetlink socket in the namespace that has the node's data address.
        """
        self._host = host
        self._config = config
        self.mesh: MeshUnderlay | None = None
        self._rtnl: RtnetlinkSocket | None = None
        self._networks: dict[str, _ConfiguredNetwork] = {}

    def close(self) -> None:
        if self._rtnl is not None:
            self._rtnl.close()
            self._rtnl = None
        self._networks.clear()

    def ensure(self, segment: NetworkDeviceConfig) -> int:
        """Create or update a network on this node, and return its MTU here.

        Raises:
            SwarmError: INVALID_ARGUMENT if the VNI is out of range; FAILED_PRECONDITION if it is in use on this host.
        """
        known = self._networks.get(segment.network_id)
        if known is not None and (known.segment, known.mesh) == (segment, self.mesh):
            return known.mtu
        if segment.vxlan and segment.vni not in _VNIS:
            raise invalid(f"the network {segment.network_id} has VXLAN ID {segment.vni}, which is outside 1-16777215")
        own = self._open()
        underlay_mtu = self._underlay_mtu() if self.mesh is None else self.mesh.mtu
        uses_esp = segment.encrypted and self.mesh is None
        effective_mtu = mtu.for_network(segment.mtu, underlay_mtu, tunnelled=segment.vxlan, encrypted=uses_esp)
        if segment.mtu > effective_mtu:
            log.warning("network_mtu_reduced", network=segment.network_id, wanted=segment.mtu, mtu=effective_mtu)
        name = names.bridge(segment.network_id)
        own.run(messages.new_link(messages.NewLinkParams(name, "bridge", mtu=effective_mtu, up=True)))
        bridge = own.index(name)
        own.run(messages.set_link(bridge, f"set up the bridge {name}", up=True, mtu=effective_mtu))
        tunnel = self._ensure_tunnel(own, segment, bridge, effective_mtu) if segment.vxlan else 0
        self._networks[segment.network_id] = _ConfiguredNetwork(segment, effective_mtu, bridge, tunnel, self.mesh)
        return effective_mtu

    def remove(self, network_id: str) -> None:
        """Remove a network and all task links to it from this node, if it exists."""
        self._networks.pop(network_id, None)
        if not namespace.is_pinned(self._config.fabric):
            return
        own = self._open()
        if bridge := own.find(names.bridge(network_id)):
            rows = [messages.read_link(row) for row in own.dump(messages.dump(messages.GET_LINK))]
            ports = sorted((row for row in rows if row.master == bridge), key=lambda row: row.name)
            own.run(*(messages.delete_link(port.index, port.name) for port in ports))
        for name in (names.tunnel(network_id), names.bridge(network_id)):
            if index := own.find(name):
                own.run(messages.delete_link(index, name))

    def join(self, task_id: str, network_id: str, address: IPv4Interface, inner: str, mac: str = "") -> VethPair:
        """Connect a task's namespace to a network, and return the veth pair.

        Args:
            mac: the MAC address. By default it is derived from the IP address, as other nodes expect.

        Raises:
            SwarmError: NOT_FOUND if the task has no namespace; FAILED_PRECONDITION if the network is not on this node.
        """
        network = self._network(network_id)
        if address.ip not in network.segment.subnet:
            raise invalid(
                f"the address {address} is outside the subnet {network.segment.subnet} of the network {network_id}"
            )
        own = self._open()
        name = names.port(task_id, network_id)
        veth = VethPair(
            inner, address, None, mac or derive_mac_address(address.ip), network.mtu, self._config.namespace(task_id)
        )
        index = configure(own, veth, name, master=network.bridge)
        own.run(
            messages.set_link(index, f"attach {name} to its bridge", up=True, master=network.bridge),
            messages.set_port(index, name),
            messages.bridge_entry(index, veth.mac),
        )
        return veth

    def leave(self, task_id: str, network_id: str) -> None:
        """Remove a task's link to a network, if it has one."""
        if not namespace.is_pinned(self._config.fabric):
            return
        own = self._open()
        name = names.port(task_id, network_id)
        if index := own.find(name):
            own.run(messages.delete_link(index, name))

    def set_neighbours(self, network_id: str, neighbours: Iterable[Neighbour]) -> ForwardingEntriesDiff:
        """Sync a network's forwarding and ARP entries with the full list of `neighbours`, and return the changes.

        Raises:
            SwarmError: FAILED_PRECONDITION if the network is not on this node.
        """
        network = self._network(network_id)
        if not network.tunnel:
            return ForwardingEntriesDiff(ForwardingEntries(), ForwardingEntries())
        self.ensure(network.segment)  # first update the tunnel's source address, which must suit the destinations
        network = self._network(network_id)
        remote_neighbours = [n for n in neighbours if n.node_address != self._source]
        wanted = forwarding.build_entries(
            remote_neighbours, port=self._config.tunnel_port(encrypted=network.segment.encrypted)
        )
        own = self._open()
        present = network.entries or _read_entries(own, network.tunnel)
        change = forwarding.diff_entries(wanted, present)
        # If a request fails, the next call re-reads the entries from the kernel.
        network.entries = None
        own.run(*_requests(network.tunnel, change))
        network.entries = wanted
        return change

    def sweep(self, tasks: Collection[str], networks: Collection[str]) -> list[str]:
        """Remove all links that do not belong to `tasks` and `networks`, and return their names."""
        if not namespace.is_pinned(self._config.fabric):
            return []
        held = names.ports(tasks, networks)
        held |= {name(network) for network in networks for name in (names.bridge, names.tunnel)}
        own = self._open()
        rows = [messages.read_link(row) for row in own.dump(messages.dump(messages.GET_LINK))]
        stray = sorted((r for r in rows if r.kind in _KINDS and r.name not in held), key=lambda row: row.name)
        own.run(*(messages.delete_link(row.index, row.name) for row in stray))
        for network in set(self._networks) - set(networks):
            del self._networks[network]
        return [row.name for row in stray]

    def clear(self) -> None:
        """Remove the network namespace that holds the bridges and tunnels, and with it all its links."""
        self.close()
        namespace.unpin(self._config.fabric)

    def _open(self) -> RtnetlinkSocket:
        if self._rtnl is None:
            namespace.pin(self._config.fabric)
            namespace.open_in(self._config.fabric, lambda: sysctl.write(_SETTINGS, missing_ok=True))
            self._rtnl = RtnetlinkSocket(self._config.fabric)
        return self._rtnl

    def _network(self, network_id: str) -> _ConfiguredNetwork:
        network = self._networks.get(network_id)
        if network is None:
            raise precondition(f"the network {network_id} is not on this node yet")
        return network

    @property
    def _source(self) -> IPv4Address:
        """The source address of this node's VXLAN packets."""
        return self._config.data_address if self.mesh is None else self.mesh.address

    def _underlay_mtu(self) -> int:
        """Return the MTU of the link that has the node's data address."""
        addresses = [messages.read_address(row) for row in self._host.dump(messages.dump(messages.GET_ADDRESS))]
        # Parse only links with an address. Every container has a link on the host, and parsing is slow.
        having = {index for index, _ in addresses}
        rows = self._host.dump(messages.dump(messages.GET_LINK))
        links = [messages.read_link(row) for row in rows if messages.link_index(row) in having]
        return mtu.for_address(self._config.data_address, addresses, links)

    def _ensure_tunnel(
        self, own: RtnetlinkSocket, segment: NetworkDeviceConfig, bridge: int, effective_mtu: int
    ) -> int:
        """Create or repair a network's VXLAN device, attach it to the bridge, and return its index."""
        name = names.tunnel(segment.network_id)
        port = forwarding.tunnel_port(self._config.tunnel_port(encrypted=segment.encrypted), self._source)
        wanted = messages.Vxlan(segment.vni, port, self._source)
        existing = own.get(name)
        if existing is not None and messages.read_vxlan(existing) != wanted:
            own.run(messages.delete_link(messages.link_index(existing), name))
            existing = None
        if existing is None:
            self._make_tunnel(name, wanted)
        index = own.index(name)
        try:
            own.run(
                messages.set_link(
                    index, f"set up the tunnel {name} at port {port}", up=True, mtu=effective_mtu, master=bridge
                ),
                messages.set_port(index, name),
            )
        except SwarmError as error:
            raise SwarmError(
                error.code, f"{error}; check which program is using UDP port {port}", retryable=True
            ) from error
        if offload.has_broken_checksum_offload():
            namespace.open_in(self._config.fabric, lambda: offload.disable_checksum_offload(name))
        return index

    def _make_tunnel(self, name: str, tunnel: messages.Vxlan) -> None:
        """Create a VXLAN device in the bridges' network namespace, with its UDP socket in the host's namespace."""
        descriptor = os.open(self._config.fabric, os.O_RDONLY | os.O_CLOEXEC)
        try:
            link = messages.NewLinkParams(name, "vxlan", namespace=descriptor, vxlan=tunnel)
            self._host.run(messages.new_link(link, fine=frozenset()))
        except SwarmError as error:
            if error.code is Code.ALREADY_EXISTS:
                raise precondition(
                    f"another node or Docker is using VXLAN ID {tunnel.vni} on UDP port {tunnel.port} on this "
                    "machine; remove and recreate the network to get another ID"
                ) from error
            raise
        finally:
            os.close(descriptor)


_KINDS: Final = frozenset({"bridge", "vxlan", "veth"})


def _read_entries(rtnl: RtnetlinkSocket, tunnel: int) -> ForwardingEntries:
    """Read a tunnel's static forwarding and ARP entries, including those added by a previous worker."""
    remotes: dict[str, RemoteEndpoint] = {}
    bridge_macs: set[str] = set()
    for row in _rows_for_link(tunnel, rtnl.dump(messages.dump(messages.GET_NEIGHBOUR, socket.AF_BRIDGE))):
        mac, node, port, static = messages.read_forwarding(row)
        if static and node is not None:
            remotes[mac] = RemoteEndpoint(node, port)
        elif static:
            bridge_macs.add(mac)
    arp_entries = map(messages.read_neighbour, _rows_for_link(tunnel, rtnl.dump(messages.dump(messages.GET_NEIGHBOUR))))
    return ForwardingEntries(
        remotes, frozenset(bridge_macs), {address: mac for address, mac, static in arp_entries if static}
    )


def _rows_for_link(index: int, rows: Iterable[bytes]) -> Iterator[bytes]:
    return (row for row in rows if messages.neighbour_index(row) == index)


def _requests(tunnel: int, change: ForwardingEntriesDiff) -> Iterator[Request]:
    for address, mac in change.drop.neighbours.items():
        yield messages.neighbour(tunnel, address, mac, delete=True)
    for mac in sorted(change.drop.bridge):
        yield messages.bridge_entry(tunnel, mac, delete=True)
    for mac, remote in change.drop.tunnel.items():
        yield messages.tunnel_entry(tunnel, mac, remote.node, remote.port, delete=True)
    for mac, remote in change.add.tunnel.items():
        yield messages.tunnel_entry(tunnel, mac, remote.node, remote.port)
    for mac in sorted(change.add.bridge):
        yield messages.bridge_entry(tunnel, mac)
    for address, mac in change.add.neighbours.items():
        yield messages.neighbour(tunnel, address, mac)
