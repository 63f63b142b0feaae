"""The first step of a deploy, which settles what depends on the files of earlier deploys. See `FileDefaults`."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from typing import TYPE_CHECKING

from swarmpy.compose.compose_defaults import with_file_defaults
from swarmpy.compose.permissions import describe_denied, drop_denied, how_to_allow, is_existing_case
from swarmpy.compose.warning_format import join_words
from swarmpy.model import features
from swarmpy.model.placement.required_capabilities import needed_permissions

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.compose.convert import ConvertedStack
    from swarmpy.deploy.listener import MessageListener
    from swarmpy.model.cluster.cluster import Cluster
    from swarmpy.model.spec.service_spec import ServiceSpec
    from swarmpy.model.workload.service import Service


async def apply_file_defaults(
    listener: MessageListener, client: Client, cluster: Cluster, stack: ConvertedStack, existing: Iterable[Service]
) -> ConvertedStack:
    """Return the stack with the replica counts that it keeps, and without the privileges that it may go without."""
    is_privileged = any(needed_permissions(service.spec.task.container.isolation) for service in stack.services)
    nodes = [node.description.capabilities for node in await client.nodes.list()] if is_privileged else []
    deployed, services = {service.name: service.spec for service in existing}, []
    names_by_denial: dict[tuple[str, ...], list[str]] = {}
    for service in stack.services:
        before, (spec, denied) = deployed.get(service.spec.name), drop_denied(service.spec, nodes)
        if denied and (stack.is_for_swarm or is_existing_case(denied, before, nodes)):
            service = replace(service, spec=spec)
            names_by_denial.setdefault(denied, []).append(spec.name)
        if cluster.feature_level >= features.DATA_RULES:  # COMPAT(0.11.0): 0.9.0 cannot store the defaults
            dropped = () if stack.is_for_swarm else denied
            spec = with_file_defaults(service, before, dropped, has_safe_defaults=cluster.spec.has_safe_defaults)
            service = replace(service, spec=spec)
        if before is not None and (note := _replica_note(before, service.spec)):
            listener.warn(f"Note: {note}")
        services.append(service)
    for denied, names in names_by_denial.items():
        listener.warn(
            f"Warning: {join_words(names)}: no node allows {describe_denied(denied)}, so the containers run without "
            f"it: to change that, {how_to_allow(denied)}"
        )
    return replace(stack, services=services)


def _replica_note(before: ServiceSpec, spec: ServiceSpec) -> str:
    """Name a count that the deploy changes back, or a service that it leaves stopped. A stop has its own warning."""
    old, new, stated = before.mode.replicas, spec.mode.replicas, spec.file_defaults.replicas
    if spec.has_file_defaults and stated is None and not new:
        start = f"swarmpy service scale {spec.name}=1"
        return f"{spec.name} stays at 0 replicas, since its file states no count; to start it, run `{start}`"
    is_edit = stated is not None and old == before.file_defaults.replicas
    if is_edit or new in (0, old) or (spec.follows_load and old):
        return ""
    return f"this deploy scales {spec.name} from {old} to the file's {new}"
