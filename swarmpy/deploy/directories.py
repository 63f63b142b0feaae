"""What a stack's bind mounts mean for placement: the nodes that have them, and which are local directories."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from swarmpy.deploy.shared_volumes import with_labels
from swarmpy.model import features
from swarmpy.model.shared_volumes import MAX_START_NODES, START_NODES_LABEL, listed_in
from swarmpy.shipping.bind_mounts import BindMount, Deployed, NodeCensus, abbreviate, bind_mounts, eligible_nodes

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.deploy.listener import MessageListener
    from swarmpy.deploy.request import DeployRequest
    from swarmpy.model.cluster import Cluster
    from swarmpy.model.host_paths import PathLocations
    from swarmpy.model.node import Node
    from swarmpy.model.service import Service
    from swarmpy.stack.order import StackService


async def locate_directories(
    listener: MessageListener, client: Client, cluster: Cluster, request: DeployRequest, existing: Sequence[Service]
) -> DeployRequest:
    """Return the request with its `directories`, and with the nodes on which each service finds its bind mounts.

    Unchanged mounts are looked up too, since any change to a service replaces its labels and may add tasks.
    """
    services = [service for service in request.desired.services if not service.spec.mode.kind.is_global]
    binds = [bind for service in services for bind in bind_mounts(service)]
    if not binds or cluster.feature_level < features.PROJECT_FILES:
        return request
    nodes = await client.nodes.list()
    locations = await client.host_paths.locate(request.name, {bind.source for bind in binds})
    deployed = {service.name: service for service in existing}
    new = [bind for bind in binds if not Deployed(deployed.get(bind.service.spec.name)).binds(bind.source)]
    for note in dict.fromkeys(_notes(new, nodes, locations)):
        listener.warn(f"Note: {note}")
    labels = {
        service.spec.name: {START_NODES_LABEL: ",".join(sorted(node_ids)[:MAX_START_NODES])}
        for service in services
        if (node_ids := _start_nodes(service, nodes, locations, is_new=service.spec.name not in deployed))
    }
    can_hold = cluster.spec.has_safe_defaults and cluster.feature_level >= features.LOCAL_DIRECTORIES
    directories = frozenset(bind.source for bind in binds if can_hold and _is_local(bind, locations))
    return replace(request, desired=with_labels(request.desired, labels), directories=directories)


def _start_nodes(service: StackService, nodes: Sequence[Node], locations: PathLocations, *, is_new: bool) -> set[str]:
    """Return the nodes that have all of a service's bind mount sources; empty if no node is known to lack one."""
    sources = {bind.source for bind in bind_mounts(service)} - locations.forbidden
    having = {node_id for node_id, found in locations.found.items() if sources <= found}
    if having == locations.found.keys():
        return set()
    # A node that has not responded may have the paths, and the service's data.
    having |= {node.id for node in nodes if node.id not in locations.found and not (is_new and node.is_ready)}
    return having & listed_in(service.spec, START_NODES_LABEL) or having  # an adoption has chosen a node already


def _is_local(bind: BindMount, locations: PathLocations) -> bool:
    """Return whether a source is a local directory on every node that has it. A file server may itself be a node."""
    holders = [node_id for node_id, found in locations.found.items() if bind.source in found]
    return bool(holders) and all(bind.source in locations.local.get(node_id, ()) for node_id in holders)


def _notes(binds: Sequence[BindMount], nodes: Sequence[Node], locations: PathLocations) -> Iterator[str]:
    for bind in binds:
        census = NodeCensus.take(bind.source, eligible_nodes(bind.service.spec, nodes), locations)
        if census.having and census.lacking and not bind.relative_source:  # a project's path has had a warning
            yield f"{bind.source} is only on {abbreviate(census.having)}, so the tasks that mount it run there"
