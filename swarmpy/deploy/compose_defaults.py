"""The step of a deploy that gives services Compose's behavior for restarts and anonymous volumes."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import TYPE_CHECKING

from swarmpy.deploy.preparation import resolve_images
from swarmpy.model import features
from swarmpy.model.node import Capability
from swarmpy.stack.compose_defaults import with_restart_default
from swarmpy.stack.legacy_volumes import add_legacy_volumes, keep_legacy_volumes, needs_legacy_volumes

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.deploy.image_resolver import ServiceImageResolver
    from swarmpy.model.cluster import Cluster
    from swarmpy.model.service import Service
    from swarmpy.stack.convert import ConvertedStack


async def apply_compose_defaults(
    client: Client, cluster: Cluster, resolver: ServiceImageResolver, stack: ConvertedStack, existing: Iterable[Service]
) -> ConvertedStack:
    """Return the stack with its images pinned. If the swarm has safe defaults, also apply Compose's defaults."""
    is_safe = cluster.spec.has_safe_defaults
    nodes_decide = is_safe and await _has_image_volumes(client, cluster)
    by_name = {service.name: service for service in existing}
    found = []
    for service in await resolve_images(resolver, stack.services, by_name.values()):
        deployed = by_name[service.spec.name].spec if service.spec.name in by_name else None
        spec = with_restart_default(service, deployed, cluster.feature_level) if is_safe else service.spec
        if deployed is not None:
            spec = keep_legacy_volumes(spec, deployed, nodes_decide=nodes_decide)
        if is_safe and not nodes_decide and needs_legacy_volumes(spec, deployed):
            spec = add_legacy_volumes(spec, await resolver.volumes(spec.task.container.image))
        found.append(replace(service, spec=spec))
    return replace(stack, services=found)


async def _has_image_volumes(client: Client, cluster: Cluster) -> bool:
    """Return whether the managers and all nodes that run containers support image volumes."""
    if cluster.feature_level < features.IMAGE_VOLUMES:
        return False
    abilities = (node.description.capabilities for node in await client.nodes.list())
    return all(Capability.IMAGE_VOLUMES in own for own in abilities if Capability.CONTAINER in own)
