"""Groups of services that share local volumes, and so must run on one node to see the same files.

Sharing is transitive: if `app` shares `media` with `nginx`, and `nginx` shares `certs` with `certbot`, all three form
one group.

Within a stack, a directory of a node counts as a volume that is named by its path. A spec does not show whether a path
is such a directory, so callers pass the paths that are as `directories`.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass
from typing import Final

from swarmpy.model.cluster.node import Node
from swarmpy.model.placement.desired_slots import explain_placement_mismatch
from swarmpy.model.placement.required_capabilities import explain_missing_capabilities, needed_capabilities
from swarmpy.model.spec.service_spec import Mount, Resources, ServiceSpec, TaskSpec
from swarmpy.model.states import ModeKind, MountType, TaskState, VolumeAffinity
from swarmpy.model.storage.image_volumes import is_replica_volume
from swarmpy.model.storage.mounts import is_on_one_node, normalize_source
from swarmpy.model.workload.task import Task

GROUP_LABEL: Final = "swarmpy.shared-volumes"
"""A service label that lists the volumes shared within its group: the services linked by common local volumes.

A deploy creates services one after another, so without this label the managers would place the first service as if it
were alone.
"""
START_NODES_LABEL: Final = "swarmpy.shared-volumes.nodes"
"""A label with the ids of the nodes that can run all services of a group that shares volumes; omitted if all can.

The label matters only until the group has data or tasks.

For a service outside any group, it lists the nodes that have the service's bind mounts, or that have the Compose
project which the service replaces.
"""
MAX_START_NODES: Final = 10


@dataclass(frozen=True)
class SharingServices:
    """A group of services that share local volumes. `volumes` names those that at least two of the services mount."""

    specs: tuple[ServiceSpec, ...]
    volumes: tuple[str, ...]


def shareable_mounts(task: TaskSpec, directories: Collection[str] = ()) -> dict[str, Mount]:
    """Return a task's mounts of local volumes that other services could share, by volume name, even if read-only.

    A name with a placeholder expands to a separate volume for each slot, node or task, so it is not shared.
    """
    if task.placement.volume_affinity is VolumeAffinity.NONE:
        return {}
    mounts = (
        mount
        for mount in task.container.mounts
        if (normalize_source(mount.source) in directories if mount.type is MountType.BIND else is_on_one_node(mount))
        and "{{" not in mount.source
        and not is_replica_volume(mount)
    )
    by_writability = sorted(mounts, key=lambda mount: not mount.read_only)  # a volume's writable mount wins
    return {normalize_source(mount.source): mount for mount in by_writability}


def shareable_volumes(spec: ServiceSpec, directories: Collection[str] = ()) -> tuple[str, ...]:
    """Return the names of the volumes that could tie a service to another service's node; none for a global service."""
    return () if spec.mode.kind.is_global else tuple(shareable_mounts(spec.task, directories))


def sharing_services(specs: Sequence[ServiceSpec], directories: Collection[str] = ()) -> list[SharingServices]:
    """Return the groups of two or more services that share local volumes. Each group keeps the order of `specs`."""
    users: defaultdict[str, list[int]] = defaultdict(list)
    for number, spec in enumerate(specs):
        for volume in shareable_volumes(spec, directories):
            users[volume].append(number)
    shared = {volume: numbers for volume, numbers in users.items() if len(numbers) > 1}
    groups = []
    while shared:
        members: set[int] = set()
        volumes, pending = [], [next(iter(shared))]
        while pending:
            if (volume := pending.pop()) in shared:
                volumes.append(volume)
                new = set(shared.pop(volume)) - members
                members |= new
                pending += (name for number in new for name in shareable_volumes(specs[number], directories))
        groups.append(SharingServices(tuple(specs[number] for number in sorted(members)), tuple(sorted(volumes))))
    return groups


def stays_spread(spec: ServiceSpec, tasks: Iterable[Task], directory: str) -> bool:
    """Return whether a deployed service already uses a directory on several nodes, so that it must not form a group.

    Something may synchronize the copies. A service that a deploy has grouped is on several nodes only while it moves.
    """
    if directory not in shareable_volumes(spec, (directory,)) or directory in listed_in(spec, GROUP_LABEL):
        return False
    placed = (task for task in tasks if task.node_id and task.desired_state is not TaskState.REMOVE)
    nodes = {task.slot: task.node_id for task in sorted(placed, key=lambda task: task.created_at)}
    return len(set(nodes.values())) > 1


def listed_in(spec: ServiceSpec, label: str) -> frozenset[str]:
    """Return the items of `GROUP_LABEL` or `START_NODES_LABEL`; empty if the service lacks that label."""
    return frozenset(filter(None, spec.labels.get(label, "").split(",")))


def can_run_on(spec: ServiceSpec, node: Node) -> bool:
    """Return whether a node meets a service's constraints, platforms and required capabilities."""
    missing = explain_missing_capabilities(needed_capabilities(spec.task, {}), node.description.capabilities)
    return not missing and explain_placement_mismatch(spec.task.placement, node) is None


def peak_tasks(spec: ServiceSpec) -> int:
    """Return how many tasks of a service can run at once, apart from updates."""
    mode = spec.mode
    if mode.kind is ModeKind.REPLICATED_JOB:
        return min(mode.max_concurrent or mode.total_completions, mode.total_completions)
    return spec.autoscaling.max_replicas if spec.autoscaling and spec.follows_load else mode.replicas


def total_reservations(specs: Iterable[ServiceSpec]) -> Resources:
    """Return the CPU and memory that the services reserve when all their tasks run."""
    counted = [(spec.task.reservations, peak_tasks(spec)) for spec in specs]
    return Resources(
        nano_cpus=sum(reserved.nano_cpus * count for reserved, count in counted),
        memory_bytes=sum(reserved.memory_bytes * count for reserved, count in counted),
    )


def covers(nano_cpus: int, memory_bytes: int, reserved: Resources) -> bool:
    """Return whether this much CPU and memory suffices for a reservation."""
    return max(nano_cpus, 0) >= reserved.nano_cpus and max(memory_bytes, 0) >= reserved.memory_bytes
