"""The step of a deploy that completes the services' specs with what their files leave out."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import TYPE_CHECKING

from swarmpy.compose.compose_defaults import with_restart_default
from swarmpy.deploy.preparation import resolve_images
from swarmpy.model.old_formats import keep_legacy_volumes
from swarmpy.model.workload.service import Service

if TYPE_CHECKING:
    from swarmpy.compose.convert import ConvertedStack
    from swarmpy.deploy.image_resolver import ServiceImageResolver
    from swarmpy.model.cluster.cluster import Cluster


async def apply_compose_defaults(
    cluster: Cluster, resolver: ServiceImageResolver, stack: ConvertedStack, existing: Iterable[Service]
) -> ConvertedStack:
    """Return the stack with its images pinned, its default restart policies, and its deployed legacy volumes."""
    by_name = {service.name: service for service in existing}
    found = []
    for service in await resolve_images(resolver, stack.services, by_name.values()):
        deployed = by_name[service.spec.name].spec if service.spec.name in by_name else None
        spec = with_restart_default(service, deployed) if cluster.spec.has_safe_defaults else service.spec
        if deployed is not None:
            spec = keep_legacy_volumes(spec, deployed)
        found.append(replace(service, spec=spec))
    return replace(stack, services=found)
