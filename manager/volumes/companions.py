"""The replicas and volumes that leave a node together, because they share data or must run side by side. Pure.

The rule applies with both safe and Docker defaults, because it never separates replicas that run together now. Take a
node with these replicas, of which `db` and `redis` each write to a volume of their own, and `nginx` reads `db`'s:

    replica                       it comes along with the volume of `db`, because
    db                            it writes to that volume
    nginx                         it reads that volume
    redis, with `service==db`     it could not start again without `db`. So its own volume comes too
    worker, with `service==db`    the same

The volume of `redis` takes all of them along too, unless the new node has a replica of `db` already.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import NamedTuple

from swarmpy.manager.store.tables import NODES, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.affinity import affinity_of
from swarmpy.manager.volumes.groups import VolumeGroup, group_of_service, volume_group
from swarmpy.manager.volumes.location import Slot, claims_by
from swarmpy.manager.volumes.users import VolumeUser, claimed_mount, current_claims, mounted_volumes
from swarmpy.model.cluster.constraints import SERVICE, Constraint, parse
from swarmpy.model.cluster.node import Node
from swarmpy.model.spec.service_spec import TaskSpec
from swarmpy.model.states import ModeKind, RestartCondition, VolumeAffinity
from swarmpy.model.storage.services.shared_volumes import can_run_on
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task


class Replica(NamedTuple):
    """A service's slot that has a task or data on a node, with the volumes on that node that must move with it."""

    service: Service
    slot: int
    volumes: frozenset[str]


class MoveGroup(NamedTuple):
    """The volumes and replicas that must leave a node together. `volumes` begins with the requested volumes."""

    volumes: tuple[str, ...]
    replicas: tuple[Replica, ...]


def party(view: StoreView, volumes: Sequence[str], old_node_id: str, node_id: str = "") -> MoveGroup:
    """Return the volumes and replicas that must move with `volumes`.

    `node_id` is the destination node. It is empty if no destination has been chosen yet.
    """
    staying, moving, taken = _replicas(view, old_node_id, volumes), list[Replica](), set(volumes)
    node, arrived = view.get(NODES, node_id), {user.version.name for user in tasks_on(view, node_id)}

    def must_move(replica: Replica, needs: Iterable[Constraint], leaving: Collection[str]) -> bool:
        if not taken.isdisjoint(replica.volumes):
            return True
        spec = replica.service.spec
        is_needed = any(rule.holds(spec.name) for rule in needs)
        is_abandoned = any(
            is_met(rule, leaving) and not is_met(rule, _names(staying)) for rule in needed_services(spec.task)
        )
        if not is_needed and not is_abandoned:
            return False
        count = sum(other.service.id == replica.service.id for other in (*staying, *moving))
        can_restart = spec.mode.kind is ModeKind.REPLICATED and spec.restart.condition is not RestartCondition.NONE
        return bool(replica.volumes) or (
            can_restart and (node is None or has_capacity(view, replica.service, node, count))
        )

    while True:
        leaving = _names(moving)
        rules = (rule for mover in moving for rule in needed_services(mover.service.spec.task))
        needs = [rule for rule in rules if not is_met(rule, arrived | leaving)]
        if not (more := [candidate for candidate in staying if must_move(candidate, needs, leaving)]):
            return MoveGroup((*volumes, *sorted(taken.difference(volumes))), tuple(moving))
        moving += more
        staying = [candidate for candidate in staying if candidate not in more]
        taken.update(*(companion.volumes for companion in more))


def needed_services(task: TaskSpec) -> list[Constraint]:
    """Return a template's `service==` constraints."""
    return [rule for rule in map(parse, task.placement.constraints) if rule.key == SERVICE and rule.sign == "=="]


def is_met(rule: Constraint, service_names: Iterable[str]) -> bool:
    return any(map(rule.holds, service_names))


def has_capacity(view: StoreView, service: Service, node: Node, count: int) -> bool:
    """Return whether a service's own settings allow this many more of its replicas on a node."""
    there = {
        task.slot for task in view.find(TASKS, "service_id", service.id) if task.is_wanted and task.node_id == node.id
    }
    return can_run_on(service.spec, node) and not 0 < service.spec.task.placement.max_replicas < len(there) + count


def tasks_on(view: StoreView, node_id: str) -> Iterator[VolumeUser]:
    """Yield the tasks that should be running on a node, each with its service version."""
    for task in view.find(TASKS, "node_id", node_id) if node_id else ():
        if task.is_wanted and (version := view.get(SERVICE_VERSIONS, task.service_version_id)) is not None:
            yield VolumeUser(task, version)


def readers_left_behind(view: StoreView, node_id: str) -> Iterator[tuple[Task, str]]:
    """Yield the tasks that read an old copy of a shared volume, each with the reason to replace the task.

    A copy is old once the services that share the volume have moved to another node. A task that was deliberately
    placed apart from them has a warning instead, and stays. That way no task is replaced twice.
    """
    groups: dict[str, VolumeGroup | None] = {}
    for task, version in tasks_on(view, node_id):
        if version.id not in groups:
            groups[version.id] = volume_group(view, version)
        if (group := groups[version.id]) is None or task.volume_warning or task.iteration or group.missing_data:
            continue
        if not group.data or any(claim.node_id == node_id for claim in group.data):
            continue
        newest, service = group.data[0], group.service
        node = view.get(NODES, newest.node_id)
        copies = (
            claim for claim in claims_by(view, "volume", newest.source) if claim.left_at or not claim.is_directory
        )
        was_here = any(claim.node_id == node_id for claim in copies)
        is_free = (
            service.spec.restart.condition is not RestartCondition.NONE and not affinity_of(view, task, version).claims
        )
        if was_here and is_free and node is not None and has_capacity(view, service, node, 1):
            yield task, f"the services that write to {newest.label} have moved to node {node.name}"


def _replicas(view: StoreView, node_id: str, named: Collection[str]) -> list[Replica]:
    """Return the replicas on a node.

    Each replica lists only the volumes that have data on that node or are in `named`.
    """
    node, users = view.get(NODES, node_id) or Node(id=node_id), list(tasks_on(view, node_id))
    mounted = {user.task.id: mounted_volumes(user.version, user.task, node) for user in users}
    sources = {claim.source for claim in claims_by(view, "node_id", node_id)}.union(*mounted.values())
    claims = [claim for claim in current_claims(view, sources) if claim.node_id == node_id and not claim.is_directory]
    with_data = {claim.source for claim in claims if not claim.is_released}.union(named)
    found: dict[Slot, set[str]] = {}
    for user in users:
        found.setdefault(user.slot, set()).update(mounted[user.task.id])
    for claim in claims:
        if not claim.is_released and (record := claimed_mount(view, claim)) and record.is_node_volume:
            found.setdefault(claim.owner, set()).add(claim.source)
    return [
        Replica(service, slot, _needed_volumes(view, service, volumes) & with_data)
        for (name, slot), volumes in sorted(found.items())
        for service in view.find(SERVICES, "name", name)
    ]


def _needed_volumes(view: StoreView, service: Service, mounted: Collection[str]) -> frozenset[str]:
    """Return the volumes that must move with a replica: its mounted volumes, and its volume group's shared volumes.

    A volume group is a set of services that are linked by shared volumes. Its volumes must be added explicitly, because
    the service that links two of them may only read them, and may have no task now.
    """
    if service.spec.mode.kind.is_global or service.spec.task.placement.volume_affinity is VolumeAffinity.NONE:
        return frozenset()
    group = group_of_service(view, service)
    return frozenset(mounted) if group is None else group.shared.union(mounted)


def _names(replicas: Iterable[Replica]) -> set[str]:
    return {replica.service.name for replica in replicas}
