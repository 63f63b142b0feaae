"""The dispatcher's part in the mesh: what it stores of a node's report, and what it sends to all nodes. Pure."""

from __future__ import annotations

import re
from collections.abc import Collection
from ipaddress import IPv6Address, ip_address
from typing import Final
from urllib.parse import unquote

from msgspec.structs import replace

from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import Node, NodeMesh
from swarmpy.model.networking.mesh import (
    MAX_ENDPOINTS,
    MAX_UNDERLAY_MTU,
    MIN_UNDERLAY_MTU,
    WIREGUARD_OVERHEAD_BYTES,
    MeshConfig,
    MeshPeer,
    MeshPhase,
    MeshReport,
)

MAX_PROBLEM_LENGTH: Final = 1000
_PUBLIC_KEY: Final = re.compile(r"[A-Za-z0-9+/]{42}[AEIMQUYcgkosw048]=")
"""32 bytes in canonical base64, so that equal keys have equal texts."""


def checked_report(report: MeshReport | None) -> MeshReport | None:
    """Return a report with only well-formed values, since they end up in the configuration of every other node."""
    if report is None:
        return None
    if report.public_key and not _PUBLIC_KEY.fullmatch(report.public_key):
        return MeshReport(problem="its WireGuard key is invalid: run `swarmpy swarm leave` on it and join again")
    return replace(
        report,
        endpoints=tuple(dict.fromkeys(filter(None, map(checked_address, report.endpoints[:MAX_ENDPOINTS])))),
        address=checked_address(report.address),
        problem=report.problem[:MAX_PROBLEM_LENGTH],
    )


def source_address(grpc_peer: str) -> str:
    """Return the IP address in a gRPC peer name, such as `ipv6:%5B2001:db8::1%5D:4000`; empty if there is none."""
    return checked_address(_host(unquote(grpc_peer).partition(":")[2]))


def with_mesh_session(cluster: Cluster | None, before: Node, node: Node, source: str) -> Node:
    """Return a node's row with its mesh state updated, after the node has opened a session from the address `source`.

    The transaction that makes a new node ready also requires it to join the mesh, so that it gets no task until it has
    joined.
    """
    if cluster is None or cluster.spec.mesh is None:
        return node
    if node.mesh is None and cluster.mesh_status.phase is not MeshPhase.PREPARING:
        node = replace(node, mesh=NodeMesh().as_required())
    own = _reported_endpoints(node)
    # If the node connects from one of its own addresses, the leader may be on the same network and cannot see the
    # node's public address. Keep the public address seen earlier, since other nodes may need it, unless the node's own
    # addresses have changed.
    is_direct = not source or source in own or ip_address(source).is_loopback
    if not is_direct:
        return replace(node, observed_addr=source)
    return node if own == _reported_endpoints(before) else replace(node, observed_addr="")


def mesh_peer(node: Node) -> MeshPeer | None:
    """Return the WireGuard peer entry that other nodes get for a node; None until it is admitted to the mesh."""
    mesh = node.mesh
    if mesh is None or not mesh.public_key:
        return None
    own = _reported_endpoints(node)
    advertised = checked_address(_host(node.manager.addr)) if node.manager is not None else ""
    outside = [address for address in dict.fromkeys((node.observed_addr, advertised)) if address and address not in own]
    return MeshPeer(
        address=mesh.address,
        public_key=mesh.public_key,
        endpoints=(*own, *outside[1:]),
        observed_endpoint=outside[0] if outside else "",
        is_active=mesh.is_active,
        former_address=mesh.former_address,
    )


def mesh_config(cluster: Cluster | None, nodes: Collection[Node]) -> MeshConfig | None:
    """Return the mesh's settings.

    Nodes that are down count for the MTU, so that a node's outage does not change the MTU.
    """
    if cluster is None or cluster.spec.mesh is None:
        return None
    reports = (node.description.mesh for node in nodes if node.mesh is not None and node.mesh.public_key)
    mtus = [report.underlay_mtu for report in reports if report is not None and report.underlay_mtu > 0]
    return MeshConfig(
        address_range=cluster.spec.mesh.address_range,
        port=cluster.spec.mesh.port,
        mtu=max(MIN_UNDERLAY_MTU, min([MAX_UNDERLAY_MTU, *mtus])) - WIREGUARD_OVERHEAD_BYTES,
        is_converting=cluster.mesh_status.phase is not MeshPhase.ACTIVE,
        refused={node.id: node.mesh.problem for node in nodes if node.mesh is not None and node.mesh.problem},
    )


def _reported_endpoints(node: Node) -> tuple[str, ...]:
    return () if node.description.mesh is None else node.description.mesh.endpoints


def _host(host_and_port: str) -> str:
    return host_and_port.rpartition(":")[0].strip("[]")


def checked_address(text: str) -> str:
    """Return an IP address in its canonical form; empty if the text is not one that another machine could send to."""
    try:
        address = ip_address(text)
    except ValueError:
        return ""
    if isinstance(address, IPv6Address):
        if address.scope_id:
            return ""
        address = address.ipv4_mapped or address
    return "" if address.is_unspecified or address.is_multicast else str(address)
