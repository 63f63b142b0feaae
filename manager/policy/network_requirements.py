"""Requirements that networks place on tasks and nodes: addresses, encryption support and LAN attachment."""

from __future__ import annotations

from swarmpy.manager.store.tables import ATTACHMENTS, NETWORKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.placement.required_capabilities import network_capability
from swarmpy.model.spec.service_spec import cluster_network_ids
from swarmpy.model.workload.service import Service, ServiceVersion


def awaits_allocation(service: Service, version: ServiceVersion) -> bool:
    """Return whether a new task must wait for the allocator, for its own addresses or for its service's allocation."""
    attached = (*version.task.networks, *service.spec.task.networks)
    is_allocated = service.allocated_for == service.spec.effective_endpoint and not service.endpoint.vips
    return not is_allocated or bool(cluster_network_ids(attached))


def encrypted_networks(view: StoreView) -> frozenset[str]:
    """Return the ids of all encrypted networks."""
    return frozenset(network.id for network in view.all(NETWORKS) if network.spec.is_encrypted)


def required_capabilities_by_network(view: StoreView) -> dict[str, str]:
    """Return the node capability that each network requires, by network id. Networks that require none are omitted."""
    return {network.id: needed for network in view.all(NETWORKS) if (needed := network_capability(network.spec))}


def has_container_on_encrypted_network(view: StoreView, node_id: str) -> bool:
    """Return whether a node has a standalone container, running or not, on an encrypted network."""
    attached = {attachment.target for row in view.find(ATTACHMENTS, "node_id", node_id) for attachment in row.networks}
    return any(
        network is not None and network.spec.is_encrypted for network in (view.get(NETWORKS, n) for n in attached)
    )
