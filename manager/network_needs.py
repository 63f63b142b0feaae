"""Requirements that networks place on tasks and nodes: addresses, encryption support and LAN attachment."""

from __future__ import annotations

from swarmpy.manager.store.tables import ATTACHMENTS, NETWORKS
from swarmpy.manager.store.view import View
from swarmpy.model.needs import needed_for
from swarmpy.model.service import Service, ServiceVersion
from swarmpy.model.spec import targets


def awaits_allocation(service: Service, version: ServiceVersion) -> bool:
    """Return whether a new task must wait for the allocator, for its own addresses or for its service's allocation."""
    joined = (*version.task.networks, *service.spec.task.networks)
    is_answered = service.allocated_for == service.spec.endpoint and not service.endpoint.vips
    return not is_answered or bool(targets(joined))


def encrypted_networks(view: View) -> frozenset[str]:
    """Return the ids of all encrypted networks."""
    return frozenset(network.id for network in view.all(NETWORKS) if network.spec.is_encrypted)


def network_needs(view: View) -> dict[str, str]:
    """Return the node capability that each network requires, by network id. Networks that require none are omitted."""
    return {network.id: needed for network in view.all(NETWORKS) if (needed := needed_for(network.spec))}


def has_container_on_encrypted(view: View, node_id: str) -> bool:
    """Return whether a node has a standalone container, running or not, on an encrypted network."""
    joined = {one.target for row in view.find(ATTACHMENTS, "node_id", node_id) for one in row.networks}
    return any(network is not None and network.spec.is_encrypted for network in (view.get(NETWORKS, n) for n in joined))
