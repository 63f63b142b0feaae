"""The addresses from which PROXY protocol headers are refused, even if they are in a trusted range. Pure.

A cloud's load balancer often shares a subnet with the nodes, and a container's connections to other hosts have its
node's address. So if that subnet is listed, any container could otherwise claim to be any client.
"""

from __future__ import annotations

from collections.abc import Sequence
from ipaddress import ip_address, ip_network
from typing import Any, Final

from swarmpy.manager.policy.routes import edge_settings
from swarmpy.manager.store.commit import Commit
from swarmpy.manager.store.tables import ATTACHMENTS, NETWORKS, NODES, TASKS, Table
from swarmpy.manager.store.view import StoreView
from swarmpy.model.cluster.node import Node, client_addresses
from swarmpy.model.workload.attachment import ContainerAttachment
from swarmpy.model.workload.task import Task
from swarmpy.util.addresses import is_ip_address

_CONTAINERS: Final[tuple[Table[Any], ...]] = (TASKS, ATTACHMENTS)


def node_addresses(node: Node | None) -> set[str]:
    """Return every address of a node that the managers know, each as a network in CIDR notation."""
    if node is None:
        return set()
    endpoints = node.description.mesh.endpoints if node.description.mesh else ()
    known = client_addresses(node, (node.data_addr, *node.description.addresses, *endpoints))
    # `packed` drops an IPv6 zone, which may contain any text.
    return {str(ip_network(ip_address(text).packed)) for text in known if is_ip_address(text)}


def excluded_sources(view: StoreView) -> tuple[str, ...]:
    """Return the node and macvlan container addresses (CIDR) that lie within the trusted PROXY protocol sources."""
    listed = [ip_network(cidr) for cidr in edge_settings(view).proxy_protocol.sources]
    if not listed:
        return ()
    addresses = {cidr for node in view.all(NODES) for cidr in node_addresses(node)}
    if lan_ids := _lan_ids(view):
        addresses.update(
            cidr for table in _CONTAINERS for row in view.all(table) for cidr in _lan_addresses(row, lan_ids)
        )
    return tuple(sorted(str(own) for own in map(ip_network, addresses) if any(map(own.overlaps, listed))))


def affects_excluded_sources(view: StoreView, commit: Commit) -> bool:
    """Return whether a commit may have changed `excluded_sources` or `unknown_addresses_problem`."""
    if not edge_settings(view).proxy_protocol.sources:
        return False
    if any(node_addresses(change.before) != node_addresses(change.after) for change in commit.changes_to(NODES)):
        return True
    lan_ids = _lan_ids(view)
    return any(
        _lan_addresses(change.before, lan_ids) != _lan_addresses(change.after, lan_ids)
        for table in _CONTAINERS
        for change in commit.changes_to(table)
    )


def unknown_addresses_problem(view: StoreView, sources: Sequence[str]) -> str:
    """Return an error message if a trusted range in `sources` may include an unknown node address; otherwise empty.

    Outdated nodes may not report their addresses.
    """
    ranges = [cidr for cidr in sources if ip_network(cidr).num_addresses > 1]
    nodes = view.all(NODES) if ranges else ()
    if not (older := sorted(node.name for node in nodes if node.boot_id and not node.description.addresses)):
        return ""
    return (
        f"node {older[0]} runs a release that does not report its addresses, so its containers could pass for a load "
        f"balancer in {ranges[0]}: upgrade the node, or give --route-proxy-protocol-from only single addresses"
    )


def _lan_ids(view: StoreView) -> set[str]:
    return {network.id for network in view.all(NETWORKS) if network.spec.is_lan}


def _lan_addresses(row: Task | ContainerAttachment | None, lan_ids: set[str]) -> set[str]:
    if row is None or not lan_ids:
        return set()
    allocated = row.networks if isinstance(row, Task) else row.addresses
    return {f"{entry.address}/32" for entry in allocated if entry.network_id in lan_ids}
