"""Admission of nodes to the mesh: which key and address each one has. Pure.

A node comes onto the mesh in the same way whether it creates the swarm, joins it, or is converted:

    1. The node reports its public key.
    2. The leader accepts the key and assigns an address. The dispatcher sends both to all nodes.
    3. The node sets up its device, and reports the address.
    4. The leader sets `is_active`. Unless the swarm is being converted, that was set before step 1.
    5. The node reconnects with the mesh address as its data address, and only then gets tasks.

An admitted node keeps its place through a report without a key or with a problem, since its device outlives its worker.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from ipaddress import IPv4Address, IPv4Network, ip_address
from itertools import chain
from typing import NamedTuple

from msgspec.structs import replace

from swarmpy.model.cluster.node import Capability, Node, NodeMesh
from swarmpy.model.networking.mesh import MIN_UNDERLAY_MTU, MeshPhase, MeshReport, MeshSpec, MeshStatus


class Admissions(NamedTuple):
    """The nodes whose `mesh` has changed, and the new `MeshStatus.last_address`."""

    nodes: list[Node]
    last_address: str


def plan_admissions(spec: MeshSpec, status: MeshStatus, nodes: Iterable[Node], limit: int) -> Admissions:
    """Return new mesh settings for at most `limit` nodes.

    If two nodes report the same public key, the node that was already admitted with that key keeps it.
    """
    ordered = sorted(nodes, key=lambda node: (node.created_at, node.id))
    registry = _Registry(IPv4Network(spec.address_range), status.last_address, ordered)
    changed: list[Node] = []
    for node in ordered:
        if len(changed) == limit:
            break
        mesh = _for_phase(node, registry.admit(node), status.phase)
        if mesh != node.mesh:
            changed.append(replace(node, mesh=mesh))
    return Admissions(changed, registry.last_address)


def _for_phase(node: Node, mesh: NodeMesh, phase: MeshPhase) -> NodeMesh:
    """Return a node's mesh settings, adjusted to the phase of the swarm's conversion to the mesh.

    The phase decides whether the node may still use its address outside the mesh. Once nodes have begun to switch, only
    a node whose key was already accepted may keep that address until its own switch.
    """
    if phase is MeshPhase.ACTIVE or (phase is MeshPhase.SWITCHING and not mesh.public_key):
        return mesh.as_required()
    # If the swarm was restored from an older snapshot, the node may already use its mesh address.
    if mesh.public_key and node.data_addr == mesh.address:
        return replace(mesh, is_active=True)
    return mesh if mesh.is_active else replace(mesh, former_address=node.data_addr)


class _Registry:
    """Assigns mesh addresses to nodes, and tracks the WireGuard keys and addresses in use.

    Addresses are assigned round-robin, so that a removed node's address is reused as late as possible. A node that is
    cut off from the managers still maps that address to the removed node's key.
    """

    def __init__(self, subnet: IPv4Network, last_address: str, nodes: list[Node]) -> None:
        self._subnet = subnet
        self.last_address = last_address
        self._holders = {node.mesh.public_key: node for node in nodes if node.mesh and node.mesh.public_key}
        self._assigned = {node.mesh.address for node in nodes if node.mesh}
        self._in_use = {node.data_addr for node in nodes if node.uses_mesh_device}
        self._free = self._free_addresses(self._assigned | self._in_use)

    def admit(self, node: Node) -> NodeMesh:
        mesh, report = node.mesh or NodeMesh(), node.description.mesh or MeshReport()
        if mesh.address and not self._contains(mesh.address):  # the range was changed before any node used it
            mesh = replace(mesh, address="", public_key="")
        if mesh.public_key and report.public_key in ("", mesh.public_key):
            return mesh
        if not report.public_key or report.problem or Capability.MESH not in node.description.capabilities:
            return replace(mesh, problem="")
        if problem := self._refusal(node, report):
            return replace(mesh, public_key="", problem=problem)
        address = mesh.address or self._assign(node)
        if not address:
            problem = f"the mesh range {self._subnet} has no free address: remove a node that is no longer needed"
            return replace(mesh, problem=problem)
        self._holders[report.public_key] = node
        return replace(mesh, address=address, public_key=report.public_key, problem="")

    def _assign(self, node: Node) -> str:
        """Return a mesh address for a node; empty if none is free.

        A node that already uses a mesh address keeps it, even if the swarm was restored from a snapshot that has no
        record of that address.
        """
        if node.uses_mesh_device and node.data_addr not in self._assigned and self._contains(node.data_addr):
            self._assigned.add(node.data_addr)
            return node.data_addr
        address = next(self._free, "")
        self.last_address = address or self.last_address
        return address

    def _refusal(self, node: Node, report: MeshReport) -> str:
        holder = self._holders.get(report.public_key)
        if holder is not None and holder.id != node.id:
            return (
                f"it has the same WireGuard key as node {holder.name}, so it is probably a copy of that machine: run "
                "`swarmpy swarm leave` on it and join again, which makes a new key"
            )
        if 0 < report.underlay_mtu < MIN_UNDERLAY_MTU:
            return f"its link has an MTU of {report.underlay_mtu}: raise that to {MIN_UNDERLAY_MTU} or more"
        return ""

    def _contains(self, address: str) -> bool:
        return ip_address(address) in self._subnet

    def _free_addresses(self, used: set[str]) -> Iterator[str]:
        first, end = int(self._subnet.network_address) + 1, int(self._subnet.broadcast_address)
        has_cursor = self.last_address and self._contains(self.last_address)
        start = int(IPv4Address(self.last_address)) + 1 if has_cursor else first
        addresses = (str(IPv4Address(number)) for number in chain(range(start, end), range(first, start)))
        return (address for address in addresses if address not in used)
