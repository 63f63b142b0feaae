"""The mesh settings that a node's firewall rules and overlay networks depend on. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Network, ip_address

from swarmpy.model.networking.mesh import MeshConfig, MeshPeer
from swarmpy.worker.network.link.forwarding import Neighbour


@dataclass(frozen=True, slots=True)
class MeshLayout:
    """The mesh's range, UDP port and MTU, and this node's `address` in it.

    Attributes:
        carries_overlays: whether VXLAN runs between mesh addresses. While a swarm is converted to the mesh, this
            becomes true on all nodes as soon as the first node switches. That is because a converted node has no IPsec,
            so it can encrypt only through the mesh, and because a network must have the same MTU on all nodes.
        former_addresses: while a swarm is converted to the mesh, maps each node's old data address to its mesh address.
    """

    subnet: IPv4Network
    address: IPv4Address
    port: int
    mtu: int
    carries_overlays: bool = True
    former_addresses: Mapping[IPv4Address, IPv4Address] = field(default_factory=dict)

    @classmethod
    def of(cls, config: MeshConfig, own: MeshPeer, peers: Iterable[MeshPeer]) -> MeshLayout:
        """Return the layout for the node `own`. `peers` may include it."""
        nodes = (own, *peers) if config.is_converting else ()
        pairs = ((ip_address(node.former_address), IPv4Address(node.address)) for node in nodes if node.former_address)
        return cls(
            IPv4Network(config.address_range),
            IPv4Address(own.address),
            config.port,
            config.mtu,
            carries_overlays=not config.is_converting or any(node.is_active for node in nodes),
            former_addresses={former: address for former, address in pairs if isinstance(former, IPv4Address)},
        )

    @property
    def own_former_address(self) -> IPv4Address | None:
        """This node's data address outside the mesh, while the swarm is being converted to the mesh; otherwise None."""
        return next((former for former, address in self.former_addresses.items() if address == self.address), None)

    def tunnel_neighbours(self, neighbours: Iterable[Neighbour]) -> Iterable[Neighbour]:
        """Return the neighbours with the node addresses to send VXLAN packets to.

        Once overlay traffic runs over the mesh, neighbours on a node without a mesh address are left out, because
        packets to them would not be encrypted.
        """
        if not self.carries_overlays:
            return neighbours
        if self.former_addresses:
            moved = self.former_addresses
            neighbours = (Neighbour(n.address, moved.get(n.node_address, n.node_address)) for n in neighbours)
        return [neighbour for neighbour in neighbours if neighbour.node_address in self.subnet]
