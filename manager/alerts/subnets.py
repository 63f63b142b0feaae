"""The issues of networks whose subnet contains a node's address, as after attaching a private network. Pure."""

from __future__ import annotations

import bisect
from collections.abc import Iterator

from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.alerts.findings import new_issue
from swarmpy.manager.alerts.observations import Observations
from swarmpy.manager.store.tables import NETWORKS, NODES
from swarmpy.model.alerts.issues import ClusterIssue, Condition
from swarmpy.model.cluster.node import Node
from swarmpy.model.networking.network import Network
from swarmpy.model.networking.subnets import parse_range, range_contains


def subnet_issues(observed: Observations) -> Iterator[ClusterIssue]:
    """Yield one issue for each network that hides a node's address, and so its neighbors, from the network's tasks."""
    nodes = {address: node for node in observed.view.all(NODES) for address in node.own_addresses}
    addresses = sorted((parsed, address) for address in nodes if (parsed := parse_range(address)))
    for network in observed.view.all(NETWORKS):
        if network.spec.is_lan or (subnet := parse_range(network.subnet)) is None:
            continue
        index = bisect.bisect_left(addresses, subnet[0], key=lambda entry: entry[0][0])
        if index < len(addresses) and range_contains(subnet, addresses[index][0]):
            address = addresses[index][1]
            yield _issue(network, nodes[address], address)


def _issue(network: Network, node: Node, address: str) -> ClusterIssue:
    # The network is named by its ID, since the users of other stacks see a node's issues too.
    found = IssueAdvice(
        f"{address} is in {network.subnet}, so that network's tasks cannot reach the hosts in this range",
        f"find the network with `swarmpy network inspect {network.id}`, and move its services to a new one",
    )
    summary = "has an address inside a network of the swarm"
    return new_issue(Condition.SUBNET_OVERLAP, node, summary, found, key_id=network.id)
