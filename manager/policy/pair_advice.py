"""Causes and fixes of network failures between two nodes, for `node ping`, issues and promotions. Pure."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import Final

from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.cluster.node import Node
from swarmpy.model.networking.mesh import MeshSpec
from swarmpy.model.networking.ping import OverlayKind, PathMtu
from swarmpy.util.addresses import ECHO_PORT, ENCRYPTED_PORT_OFFSET, PROBE_PORTS, TASK_PORTS, VXLAN_PORT

_TASK_PORTS: Final = f"{TASK_PORTS[0]}-{TASK_PORTS[-1]}"
_MIN_WIREGUARD_OVERHEAD_BYTES: Final = 60  # over IPv4


@dataclass(frozen=True, slots=True)
class NodePair:
    """The path from one node to another. `mesh` is set if it leads through the mesh."""

    source: Node
    target: Node
    mesh: MeshSpec | None

    @classmethod
    def between_data_addresses(cls, source: Node, target: Node, spec: ClusterSpec) -> NodePair:
        return cls(source, target, spec.mesh if target.is_on_mesh else None)

    @property
    def names(self) -> tuple[str, str]:
        return self.source.name or self.source.id, self.target.name or self.target.id


def explain_unreachable(pair: NodePair, spec: ClusterSpec) -> tuple[str, str]:
    """Return the cause and the fix for a target that answers no probe."""
    source, target = pair.names
    if pair.mesh is None:
        return (
            f"{source} gets no answer from {target} at {pair.target.data_addr}, port {PROBE_PORTS[0]}/tcp",
            f"open ports {_TASK_PORTS} (tcp and udp) and {spec.data_path_port or VXLAN_PORT}/udp between {source} and "
            f"{target}, and check the route between their data addresses",
        )
    for name, node in ((target, pair.target), (source, pair.source)):
        if node.description.mesh is not None and (problem := node.description.mesh.problem):
            return f"{source} gets no answer from {target} through the mesh", f"fix this on {name}: {problem}"
    if problems := pair.target.description.firewall_problems:  # the source's own firewall lets responses in
        cause = f"{source} gets no answer from {target} through the mesh"
        return cause, f"fix the firewall on {target}: {'; '.join(problems)}"
    port = f"{pair.mesh.port}/udp"
    if _is_behind_nat(pair.source) and _is_behind_nat(pair.target):
        return (
            f"{source} gets no answer from {target} through the mesh, and both are behind NAT",
            f"open and forward port {port} to {source} at {pair.source.observed_addr}, or to {target} at "
            f"{pair.target.observed_addr}",
        )
    reachable = (node for node in (pair.target, pair.source) if not _is_behind_nat(node))
    nodes_text = " and ".join(f"{node.name or node.id} ({', '.join(_endpoints(node))})" for node in reachable)
    return f"{source} gets no answer from {target} through the mesh", f"open port {port} on {nodes_text}"


def explain_blocked_overlays(pair: NodePair, kinds: Collection[OverlayKind], spec: ClusterSpec) -> tuple[str, str]:
    """Return the cause and the fix for a target that answers probes, but not over these kinds of overlay network."""
    source, target = pair.names
    port, needed = spec.data_path_port or VXLAN_PORT, []
    if OverlayKind.PLAIN in kinds:
        needed.append(f"port {port}/udp")
    if OverlayKind.ENCRYPTED in kinds:
        needed.append(f"port {port + ENCRYPTED_PORT_OFFSET}/udp")
        if pair.mesh is None:
            needed.append("ESP (IP protocol 50)")
    networks = "overlay networks" if OverlayKind.PLAIN in kinds else "encrypted overlay networks"
    if pair.mesh is None:
        where = f"between {source} and {target}, in both directions"
    else:
        where = f"on the mesh's interface in the firewalls of {source} and {target}"
    return (
        f"{source} reaches {target}, but its tasks get no answer from those on {target} over {networks}",
        f"allow {' and '.join(needed)} {where}",
    )


def explain_black_hole(pair: NodePair, mtu: PathMtu) -> tuple[str, str]:
    """Return the cause and the fix for a path that loses full-size packets."""
    source, target = pair.names
    cause = f"full-size packets from {source} to {target} are lost: {mtu.largest} bytes arrive, {mtu.expected} do not"
    if pair.mesh is None:
        return cause, (
            f"set the MTU of the interfaces that connect {source} and {target} to {mtu.largest}, or allow ICMP "
            '"fragmentation needed" on the path'
        )
    return cause, (
        f"set the MTU of the interface that carries the mesh on {source} or {target} to "
        f"{mtu.largest + _MIN_WIREGUARD_OVERHEAD_BYTES}, and the mesh's MTU follows"
    )


def explain_loss(pair: NodePair, loss: float) -> tuple[str, str]:
    """Return the cause and the fix for a path on which the share `loss` of the probes is not answered."""
    source, target = pair.names
    return (
        f"{loss:.0%} of the probes from {source} to {target} get no answer, so connections between them can stall",
        f"look for a saturated link, and for errors in `ip -s link` on {source} and {target}, or report the loss to "
        "their provider",
    )


def explain_blocked_udp(pair: NodePair) -> tuple[str, str]:
    """Return the cause and the fix for a target that answers TCP probes, but not the MTU test."""
    source, target = pair.names
    where = f"ports {_TASK_PORTS}/udp" if pair.mesh is None else "the mesh's interface in the firewall"
    return (
        f"{source} gets no answer from {target} at port {ECHO_PORT}/udp, so the MTU is unknown",
        f"open {where} on {target}, and check that no other program there uses port {ECHO_PORT}/udp",
    )


def promotion_warnings(node: Node) -> list[str]:
    """Return a warning if the other managers are unlikely to reach a worker once it is promoted."""
    if not _is_behind_nat(node):
        return []
    return [
        f"node {node.name} is behind NAT, so the other managers may not reach it at {node.addr}; if `swarmpy node ls` "
        f"keeps showing it as Unreachable, demote it, and join it again with --advertise-addr {node.observed_addr}"
    ]


def _endpoints(node: Node) -> tuple[str, ...]:
    return (node.description.mesh.endpoints if node.description.mesh else ()) or (node.addr,)


def _is_behind_nat(node: Node) -> bool:
    """Return whether the leader sees the node at an address that is not its own."""
    return bool(node.observed_addr) and node.observed_addr not in _endpoints(node)
