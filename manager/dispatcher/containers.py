"""Endpoints for standalone containers on cluster networks, each presented as a service with one task. Pure.

Nodes thus handle their DNS names, addresses and forwarding entries exactly like a service's. The service name is the
container id, which is unique; the container's other names are aliases.
"""

from __future__ import annotations

from swarmpy.docker_json.identifiers import default_task_hostname
from swarmpy.model.cluster.node import Node
from swarmpy.model.networking.endpoints import Backend, Neighbour, ServiceEndpoint, ServiceNetwork
from swarmpy.model.workload.attachment import ContainerAttachment
from swarmpy.util.ids import short_id


def is_up(row: ContainerAttachment, node: Node) -> bool:
    """Return whether a container's names should resolve: it is running and its node is not down."""
    return row.running and not node.is_down


def container_service(row: ContainerAttachment, node: Node) -> ServiceEndpoint | None:
    """Return the service endpoint that represents a container; None unless it is up."""
    if not is_up(row, node):
        return None
    return ServiceEndpoint(
        service_id=row.id,
        name=row.id,
        dnsrr=True,
        networks=tuple(
            ServiceNetwork(
                network_id=attachment.target,
                aliases=tuple(
                    dict.fromkeys((row.name, short_id(row.id), default_task_hostname(row.id), *attachment.aliases))
                ),
            )
            for attachment in row.networks
        ),
    )


def container_backend(row: ContainerAttachment, node: Node) -> Backend | None:
    """Return the backend that a container's names resolve to; None unless it is up."""
    if not is_up(row, node):
        return None
    return Backend(task_id=row.id, service_id=row.id, slot=0, node_id=node.id, address=node.data_addr)


def container_neighbor(row: ContainerAttachment, node: Node) -> Neighbour | None:
    """Return a container's addresses on its networks, which other nodes must know before it starts."""
    if not row.addresses:
        return None
    return Neighbour(
        task_id=row.id,
        service_id=row.id,
        slot=0,
        node_id=node.id,
        node_addr=node.data_addr,
        addresses=row.addresses,
    )
