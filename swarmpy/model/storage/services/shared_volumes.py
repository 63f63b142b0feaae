"""Groups of services that share local volumes, and so must run on one node to see the same files.

Sharing is transitive: if `app` shares `media` with `nginx`, and `nginx` shares `certs` with `certbot`, all three form
one group.

The replicas of one service are *gathered* on one node for the same reason, unless the service asks to spread.

A node's directory or file counts as a volume that is named by its path, and within a stack it shares its files with the
paths inside it. A spec does not show whether a path is on a node's own disk, so callers pass those as `directories`.

A stack follows the data that another stack writes, but has no effect on where that writer runs.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import combinations_with_replacement, product
from typing import Final

from swarmpy.model.cluster import constraints
from swarmpy.model.cluster.node import Node
from swarmpy.model.placement.desired_slots import explain_placement_mismatch
from swarmpy.model.placement.required_capabilities import explain_missing_capabilities, needed_capabilities
from swarmpy.model.spec.service_spec import Resources, ServiceSpec
from swarmpy.model.states import ModeKind, TaskState, VolumeAffinity
from swarmpy.model.storage.mount_records import MountRecord, Sharing, mounts_of
from swarmpy.model.storage.mounts import is_single_replica
from swarmpy.model.storage.volume_claim import source_label
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.update_defaults import occupies_node_ports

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
LOCAL_PATHS_LABEL: Final = "swarmpy.local-paths"
"""A label with the directories that all replicas of a service write to, and that are on the nodes' own disks.

Without it, the managers would learn that only after they have spread the replicas.
"""
MAX_START_NODES: Final = 10
SPREAD_EDIT: Final = "`x-swarmpy.volume_affinity: none` (--volume-affinity)"


@dataclass(frozen=True)
class SharingServices:
    """A group of services that share local volumes. `volumes` names those that at least two of the services mount."""

    specs: tuple[ServiceSpec, ...]
    volumes: tuple[str, ...]


def shareable_volumes(spec: ServiceSpec, directories: Collection[str] = ()) -> tuple[str, ...]:
    """Return the names of the volumes that could tie a service to another service's node; none for a global service."""
    return () if spec.mode.kind.is_global else tuple(mounts_of(spec.task).shareable_with(directories))


def asks_to_spread(spec: ServiceSpec) -> bool:
    """Return whether a service's settings show that its replicas are meant to have separate data on several nodes."""
    placement = spec.task.placement
    return (
        placement.volume_affinity in (VolumeAffinity.NONE, VolumeAffinity.PREFER)
        or bool(placement.max_replicas or placement.preferences)
        or avoids(spec, spec)
        or any(record.sharing is Sharing.SLOT and not record.is_disposable for record in mounts_of(spec.task).local)
    )


def may_run_apart(spec: ServiceSpec, group: Iterable[ServiceSpec], nodes: Collection[Node]) -> bool:
    """Return whether a task that does not fit beside its shared data gets a separate copy. If not, it waits."""
    has_own_nodes = not is_single_replica(spec) and (asks_to_spread(spec) or occupies_node_ports(spec))
    others = (other for other in group if other.name != spec.name)
    is_apart = any(are_kept_apart(spec, other, nodes) for other in others)
    return has_own_nodes or is_apart or spec.task.placement.volume_affinity is VolumeAffinity.PREFER


def writes_to(spec: ServiceSpec, source: str) -> bool:
    """Return whether a service writes to a volume or path that other services can share."""
    record = None if spec.mode.kind.is_global else mounts_of(spec.task).shareable.get(source)
    return record is not None and not record.mount.read_only


def common_mounts(spec: ServiceSpec, directories: Collection[str]) -> dict[str, MountRecord]:
    """Return, by source, the local mounts whose data several replicas write to and expect to see alike."""
    if spec.mode.kind.is_global or is_single_replica(spec):
        return {}
    sources = {record.source: record for record in mounts_of(spec.task).followed if not record.is_disposable}
    shareable = mounts_of(spec.task).shareable_with(directories) if sources and not asks_to_spread(spec) else {}
    return {source: record for source, record in sources.items() if source in shareable}


def gathering_mounts(spec: ServiceSpec, directories: Collection[str] = ()) -> dict[str, MountRecord]:
    """Return the `common_mounts` that keep a service's replicas on one node, unless they are spread already."""
    return {} if occupies_node_ports(spec) else common_mounts(spec, directories)


def are_nested(source: str, other: str) -> bool:
    """Return whether two sources show common files: they are equal, or one is a directory that contains the other."""
    return f"{source}/".startswith(f"{other}/") or f"{other}/".startswith(f"{source}/")


def avoids(spec: ServiceSpec, other: ServiceSpec) -> bool:
    """Return whether a service has the constraint `service!=other`."""
    rules = map(constraints.parse, spec.task.placement.constraints)
    return any(rule.key == constraints.SERVICE and rule.sign == "!=" and rule.holds(other.name) for rule in rules)


def are_kept_apart(spec: ServiceSpec, other: ServiceSpec, nodes: Collection[Node]) -> bool:
    """Return whether the constraints of two services give each of them some nodes, but never the same one."""
    if not nodes or not (spec.task.placement.constraints or other.task.placement.constraints):
        return False
    own, others = (
        {node.id for node in nodes if explain_placement_mismatch(placement, node) is None}
        for placement in (spec.task.placement, other.task.placement)
    )
    return avoids(spec, other) or avoids(other, spec) or (bool(own and others) and own.isdisjoint(others))


def split_volumes(spec: ServiceSpec, other: ServiceSpec, nodes: Collection[Node]) -> list[str]:
    """Return the volumes with data that two services mean to share, but cannot because of their constraints."""
    if any(one.mode.kind.is_global or asks_to_spread(one) for one in (spec, other)):
        return []
    own, others = mounts_of(spec.task).shareable_with(), mounts_of(other.task).shareable_with()
    volumes = [
        volume
        for volume in sorted(own.keys() & others.keys())
        if any(record.is_written and not record.is_disposable for record in (own[volume], others[volume]))
    ]
    return volumes if volumes and are_kept_apart(spec, other, nodes) else []


def split_volume_problem(volume: str, other: str) -> str:
    return (
        f"shares volume {volume} with {other}, but their constraints keep them on different nodes, so they would see "
        "different files: give them constraints that one node meets, or put the volume on a file server; if each is "
        "meant to have its own data, give each its own volume"
    )


def gathering_note(spec: ServiceSpec, source: str) -> str:
    """Return what it means that the replicas of a service are gathered because of `source`."""
    return (
        f"all {_count(spec)} replicas of {spec.name} run on one node, because they share {source_label(source)}, "
        f"and they wait for that node if it fails; to spread them, use a volume on a file server, or set {SPREAD_EDIT} "
        "if their files may differ"
    )


def separate_data_edit(record: MountRecord) -> str:
    """Return the edit that gives each replica its own data in place of a common mount."""
    name = record.volume or "NAME"
    return (
        f"run one replica, or give each its own volume, named `{name}-{{{{.Task.Slot}}}}`, or its own node, with "
        "`max_replicas_per_node: 1` (--replicas-max-per-node)"
    )


def shared_files_hint(spec: ServiceSpec) -> str:
    """Return advice for replicas that exit, perhaps because another one has locked their files; empty if none can."""
    mounts = gathering_mounts(spec, listed_in(spec, LOCAL_PATHS_LABEL)) if peak_tasks(spec) > 1 else {}
    for source, record in mounts.items():
        return (
            f"the replicas of {spec.name} write to the same files in {source_label(source)}, and if the program needs "
            f"them to itself, {separate_data_edit(record)}"
        )
    return ""


def _count(spec: ServiceSpec) -> int:
    return spec.mode.total_completions if spec.mode.kind.is_job else peak_tasks(spec)


def sharing_services(
    specs: Sequence[ServiceSpec], directories: Collection[str] = (), nodes: Collection[Node] = ()
) -> list[SharingServices]:
    """Return the groups of two or more services that share local volumes. Each group keeps the order of `specs`.

    Services that are kept apart on `nodes` do not share a path, since each has its own node's directory.
    """
    groups: list[tuple[set[int], set[str]]] = []
    for members, volumes in _links(specs, directories, nodes):
        for group in [group for group in groups if not members.isdisjoint(group[0])]:
            groups.remove(group)
            members, volumes = members | group[0], volumes | group[1]
        groups.append((members, volumes))
    return [
        SharingServices(tuple(specs[number] for number in sorted(members)), tuple(sorted(volumes)))
        for members, volumes in sorted(groups, key=lambda group: min(group[0]))
    ]


def _links(
    specs: Sequence[ServiceSpec], directories: Collection[str], nodes: Collection[Node]
) -> Iterator[tuple[set[int], set[str]]]:
    """Yield the positions of services that see common files, with the sources through which they do."""
    users: defaultdict[str, set[int]] = defaultdict(set)
    for number, spec in enumerate(specs):
        for volume in shareable_volumes(spec, directories):
            users[volume].add(number)
    yield from ((found, {name}) for name, found in users.items() if len(found) > 1 and name not in directories)
    for path, other_path in combinations_with_replacement([path for path in users if path in directories], 2):
        for first, second in product(users[path], users[other_path]) if are_nested(path, other_path) else ():
            if first != second and not are_kept_apart(specs[first], specs[second], nodes):
                yield {first, second}, {path, other_path}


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
    """Return the items of one of this module's labels; empty if the service lacks that label."""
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
