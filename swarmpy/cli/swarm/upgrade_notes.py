"""The services whose behavior changes when an upgrade is finalized."""

from __future__ import annotations

from typing import TYPE_CHECKING

from swarmpy.errors import SwarmError
from swarmpy.model import features
from swarmpy.model.host_paths import MAX_PATHS
from swarmpy.model.mounts import is_system_path, local_mounts, normalize_source
from swarmpy.model.shared_volumes import sharing_services, stays_spread
from swarmpy.model.states import MountType, VolumeAffinity

if TYPE_CHECKING:
    from collections.abc import Mapping, Sequence

    from swarmpy.client import Client
    from swarmpy.model.host_paths import PathLocations
    from swarmpy.model.service import Service
    from swarmpy.model.task import Task


async def describe_new_waits(client: Client) -> list[str]:
    """Return lines that list the services which a node's directory will hold, and the opt-out; empty if none."""
    cluster = (await client.cluster.get()).cluster
    if not cluster.spec.has_safe_defaults or cluster.feature_level >= features.LOCAL_DIRECTORIES:
        return []
    services = [listed.service for listed in await client.services.list()]
    paths = sorted({path for service in services for path in _written_paths(service) if "{{" not in path})
    if not any(map(_written_paths, services)):
        return []
    tasks: dict[str, list[Task]] = {service.id: [] for service in services}
    for task in await client.tasks.list():
        tasks.setdefault(task.service_id, []).append(task)
    try:
        locations = await client.host_paths.locate("", paths[:MAX_PATHS])
    except SwarmError as error:  # such as for a viewer
        return [f"It is unknown which services will wait for a node's directory: {error.message}"]
    held: dict[str, str] = {}
    for stack in {service.stack for service in services}:
        held |= _held_services([service for service in services if service.stack == stack], tasks, locations)
    if not held:
        return []
    return [
        "With the upgrade finalized, these services wait for the node that has their directory, instead of moving:",
        *(f"  {name}: {path}" for name, path in sorted(held.items())),
        "To let one move, set `x-swarmpy: {volume_affinity: prefer}`, or run `swarmpy service update --volume-affinity "
        "prefer SERVICE`.",
    ]


def _held_services(
    stack: Sequence[Service], tasks: Mapping[str, Sequence[Task]], locations: PathLocations
) -> dict[str, str]:
    """Return, by name, the directory that will hold each of a stack's services that does not wait already."""
    local = {
        path
        for service in stack
        for path in _written_paths(service)
        if any(_may_be_local(path, task.node_id, locations) for task in tasks[service.id] if task.node_id)
    }
    shared = {path for path in local if not any(stays_spread(user.spec, tasks[user.id], path) for user in stack)}
    groups = sharing_services([service.spec for service in stack if service.stack], shared)
    held = {spec.name: path for group in groups for path in group.volumes if path in shared for spec in group.specs}
    for service in stack:
        mounts = local_mounts(service.effective_spec.task)
        if any(map(service.waits_for, mounts)):
            held.pop(service.name, None)
        elif path := next((mount.source for mount in mounts if service.waits_for(mount, local)), None):
            held[service.name] = path
    return held


def _written_paths(service: Service) -> list[str]:
    spec = service.spec
    may_leave = spec.task.placement.volume_affinity in (VolumeAffinity.PREFER, VolumeAffinity.NONE)
    mounts = () if may_leave or spec.mode.kind.is_global else local_mounts(spec.task)
    return [
        normalize_source(mount.source)
        for mount in mounts
        if mount.type is MountType.BIND and not is_system_path(mount.source)
    ]


def _may_be_local(path: str, node_id: str, locations: PathLocations) -> bool:
    """Return False only if the node has found the path, and it is not a local directory."""
    return path in locations.local.get(node_id, ()) or path not in locations.found.get(node_id, ())
