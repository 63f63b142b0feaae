"""What a stack's bind mounts mean for placement: the nodes that have them, and which are local or empty."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import TYPE_CHECKING

from swarmpy.deploy.packing.bind_mounts import BindMount, Deployed, NodeCensus, abbreviate, bind_mounts, eligible_nodes
from swarmpy.deploy.shared_volumes import with_labels
from swarmpy.model.placement.shared_volumes import (
    LOCAL_PATHS_LABEL,
    MAX_START_NODES,
    START_NODES_LABEL,
    gathering_mounts,
    listed_in,
)
from swarmpy.model.states import VolumeAffinity
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.mounts import is_single_replica
from swarmpy.parsing.mounts import written_directories

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.compose.order import StackService
    from swarmpy.deploy.listener import MessageListener
    from swarmpy.deploy.request import DeployRequest
    from swarmpy.model.cluster.node import Node
    from swarmpy.model.storage.host_paths import PathLocations
    from swarmpy.model.workload.service import Service


async def locate_directories(
    listener: MessageListener, client: Client, request: DeployRequest, existing: Sequence[Service]
) -> DeployRequest:
    """Return the request with its local and empty directories, and the nodes on which each service finds its data.

    Unchanged mounts are looked up too, since any change to a service replaces its labels and may add tasks.
    """
    services = [service for service in request.desired.services if not service.spec.mode.kind.is_global]
    binds = [bind for service in services for bind in bind_mounts(service)]
    written = {path for service in request.desired.services for path in written_directories(service.spec.task)}
    if not (binds or written):
        return request
    nodes = await client.nodes.list()
    locations = await client.host_paths.locate(request.name, {bind.source for bind in binds} | written)
    deployed = {service.name: service for service in existing}
    new = [bind for bind in binds if not Deployed(deployed.get(bind.service.spec.name)).binds(bind.source)]
    for note in dict.fromkeys(_notes(new, nodes, locations)):
        listener.warn(f"Note: {note}")
    labels: dict[str, dict[str, str]] = {service.spec.name: {} for service in services}
    for service in services:
        name = service.spec.name
        paths = _gathering_paths(service, locations)
        if paths:
            labels[name][LOCAL_PATHS_LABEL] = ",".join(paths)
        if node_ids := _start_nodes(service, nodes, locations, is_new=name not in deployed, is_gathered=bool(paths)):
            labels[name][START_NODES_LABEL] = ",".join(sorted(node_ids)[:MAX_START_NODES])
    directories = frozenset(bind.source for bind in binds if locations.is_local(bind.source))
    empty = locations.without_files(written)
    desired = with_labels(request.desired, labels)
    return replace(request, desired=desired, directories=directories, empty_directories=empty)


def _gathering_paths(service: StackService, locations: PathLocations) -> list[str]:
    """Return the local directories that keep a service's replicas on one node.

    A project's path with files on several nodes is a checkout of its code. It is treated like a directory that is sent.
    """
    checkouts = {bind.source for bind in bind_mounts(service) if bind.relative_source}
    paths = filter(locations.is_local, mounts_of(service.spec.task).binds)
    local = {path for path in paths if path not in checkouts or len(locations.nodes_with_files(path)) < 2}
    return sorted(local.intersection(gathering_mounts(service.spec, local)))


def _start_nodes(
    service: StackService, nodes: Sequence[Node], locations: PathLocations, *, is_new: bool, is_gathered: bool
) -> set[str]:
    """Return the nodes that have all of a service's directories; empty if no node is known to lack one.

    The directory of a single replica, or of gathered ones, may have been filled by hand. So a node where it is empty
    counts as lacking it.
    """
    spec, written = service.spec, written_directories(service.spec.task)
    sources = {*(bind.source for bind in bind_mounts(service)), *written} - locations.forbidden
    having = {node_id for node_id, found in locations.found.items() if sources <= found}
    if is_gathered or (is_single_replica(spec) and spec.task.placement.volume_affinity is not VolumeAffinity.NONE):
        eligible = {node.id for node in eligible_nodes(spec, nodes)}
        for filled in map(locations.nodes_with_files, written):
            having = having & filled if having & filled & eligible else having
    if having == locations.found.keys():
        return set()
    # A node that has not responded may have the paths, and the service's data.
    having |= {node.id for node in nodes if node.id not in locations.found and not (is_new and node.is_ready)}
    return having & listed_in(service.spec, START_NODES_LABEL) or having  # an adoption has chosen a node already


def _notes(binds: Sequence[BindMount], nodes: Sequence[Node], locations: PathLocations) -> Iterator[str]:
    for bind in binds:
        census = NodeCensus.take(bind.source, eligible_nodes(bind.service.spec, nodes), locations)
        if census.having and census.lacking and not bind.relative_source:  # a project's path has had a warning
            yield f"{bind.source} is only on {abbreviate(census.having)}, so the tasks that mount it run there"
