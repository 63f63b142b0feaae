"""The list of the services whose behavior changes when an upgrade is finalized.

COMPAT(0.10.0): see `swarmpy.model.deploys.protection_changes`. The managers may still run 0.8.0.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING

from swarmpy.client import SecretFilter
from swarmpy.errors import SwarmError
from swarmpy.model.deploys.protection_changes import opt_outs, protection_changes
from swarmpy.model.spec.payloads import ARCHIVE_LABEL
from swarmpy.model.states import MountType
from swarmpy.model.storage.host_paths import MAX_PATHS, PathLocations
from swarmpy.model.storage.mounts import is_system_path, local_mounts, normalize_source

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.model.workload.service import Service
    from swarmpy.model.workload.task import Task


async def describe_protection_changes(client: Client) -> list[str]:
    """Return lines that list the changes of services, and their opt-outs; empty if the rules hold already."""
    if not (await client.cluster.get()).cluster.awaits_protections:
        return []
    if not (services := [listed.service for listed in await client.services.list()]):
        return []
    tasks: defaultdict[str, list[Task]] = defaultdict(list)
    for task in await client.tasks.list():
        tasks[task.service_id].append(task)
    paths = sorted({path for service in services for path in _written_paths(service) if "{{" not in path})
    try:
        locations = await client.host_paths.locate("", paths[:MAX_PATHS]) if paths else PathLocations()
        secrets = await client.secrets.list(SecretFilter(labels={ARCHIVE_LABEL: ""}))
    except SwarmError as error:  # such as for a viewer
        return [f"It is unknown which services will behave differently: {error.message}"]

    def directories_of(service: Service) -> set[str]:
        nodes = {task.node_id for task in tasks[service.id] if task.node_id}
        return {path for path in _written_paths(service) if any(_may_be_local(path, node, locations) for node in nodes)}

    sent_paths = {secret.name: secret.spec.labels[ARCHIVE_LABEL] for secret in secrets}
    changes = protection_changes(services, lambda service: tasks[service.id], directories_of, sent_paths)
    return [
        "Once the upgrade is finalized, the rules for data and health also hold with Docker's defaults. No task "
        "restarts or moves for that.",
        *(f"  {change}" for change in changes),
        *opt_outs(changes),
        "This list cannot show what only an image declares. A stack's service keeps the data at a VOLUME, or in an "
        "anonymous volume below its project files, and a single replica waits for its node. A HEALTHCHECK restarts a "
        "task only where that can help.",
    ]


def _written_paths(service: Service) -> list[str]:
    return [
        normalize_source(mount.source)
        for mount in local_mounts(service.spec.task)
        if mount.type is MountType.BIND and not is_system_path(mount.source)
    ]


def _may_be_local(path: str, node_id: str, locations: PathLocations) -> bool:
    """Return False only if the node has found the path, and it is not a local directory."""
    return path in locations.local.get(node_id, ()) or path not in locations.found.get(node_id, ())
