"""The check of a deploy for services that share local volumes."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from itertools import combinations
from typing import TYPE_CHECKING

import msgspec

from swarmpy.client import TaskFilter
from swarmpy.compose.shared_volumes import GroupReview, global_readers
from swarmpy.deploy.state import task_nodes
from swarmpy.model.deploys.adoption import SurveyQuery
from swarmpy.model.placement import colocation
from swarmpy.model.placement.shared_volumes import (
    GROUP_LABEL,
    are_nested,
    peak_tasks,
    shareable_volumes,
    sharing_services,
    split_volume_problem,
    split_volumes,
    stays_spread,
    total_reservations,
    writes_to,
)
from swarmpy.model.spec.service_spec import NO_RESOURCES, Resources, ServiceSpec
from swarmpy.model.storage.mount_records import mounts_of

if TYPE_CHECKING:
    from swarmpy.client import Client
    from swarmpy.compose.convert import ConvertedStack
    from swarmpy.compose.diagnostics import StackDiagnostics
    from swarmpy.compose.order import StackService
    from swarmpy.deploy.listener import MessageListener
    from swarmpy.deploy.request import DeployRequest
    from swarmpy.model.cluster.node import Node
    from swarmpy.model.placement.shared_volumes import SharingServices
    from swarmpy.model.workload.service import Service


async def check_shared_volumes(
    listener: MessageListener,
    client: Client,
    request: DeployRequest,
    services: Sequence[StackService],
    existing: Sequence[Service],
    found: StackDiagnostics,
) -> dict[str, dict[str, str]]:
    """Warn about services that share a volume but will not run on the same node, or refuse them if it is new.

    Return, by service name, the labels to add so that the scheduler keeps such services together.

    Args:
        services: the stack's services, with their specs as the managers would store them.
    """
    specs = [service.spec for service in services]
    directories = await _shared_directories(client, request, specs, existing)
    await _refuse_collapses(client, request, services, existing, directories, found)
    readers = list(global_readers(specs))
    if not readers and not sharing_services(specs, directories):
        return {}
    nodes = await client.nodes.list()
    groups = sharing_services(specs, directories, nodes)
    await _refuse_split_volumes(client, request, services, existing, nodes, found)
    available = colocation.available_nodes(nodes)
    warnings = [
        (reader.name, text)
        for reader, writer, text in readers
        if not colocation.are_kept_together((reader, writer), available)
    ]
    reserved = await _reserved_by_others(client, groups)
    labels: dict[str, dict[str, str]] = {}
    for group in groups:
        placed = await task_nodes(client, _deployed_members(group, existing))
        review = GroupReview(group, nodes, placed, reserved)
        problems = list(review.warnings())
        warnings += problems if len(nodes) > 1 else ()
        labels |= dict.fromkeys((spec.name for spec in group.specs), review.labels())
        if not problems and _is_new(group, existing) and (note := review.note()):
            listener.warn(f"Note: {note}")
    by_name = {service.spec.name: service for service in services}
    for name, message in warnings:
        if (node := by_name[name].node) is not None:
            found.warn(node, f"services.{by_name[name].short}", message)
    return labels


def with_labels(stack: ConvertedStack, labels: Mapping[str, Mapping[str, str]]) -> ConvertedStack:
    """Return the stack with more labels, given by service name."""

    def labeled(service: StackService) -> StackService:
        if service.spec.name not in labels:
            return service
        merged = {**service.spec.labels, **labels[service.spec.name]}
        return replace(service, spec=msgspec.structs.replace(service.spec, labels=merged))

    return replace(stack, services=[labeled(service) for service in stack.services])


async def _refuse_collapses(
    client: Client,
    request: DeployRequest,
    services: Sequence[StackService],
    existing: Sequence[Service],
    directories: Collection[str],
    found: StackDiagnostics,
) -> None:
    """Refuse a change that would move a service's running replicas from several nodes to one."""
    deployed = {service.name: service for service in existing}
    by_name = {service.spec.name: service for service in services}
    new = [deployed[name].with_volumes(one.spec) if name in deployed else one.spec for name, one in by_name.items()]
    if not any(spec.name in deployed and peak_tasks(spec) > 1 and spec.task.container.mounts for spec in new):
        return
    nodes, writers = await client.nodes.list(), await other_stacks_writers(client, request, new)
    old, others = ([service.effective_spec for service in group] for group in (existing, writers))
    paths = {
        path for path in request.directories if path in directories or any(writes_to(other, path) for other in others)
    }
    for spec, source in colocation.newly_held(old, new, others, paths, nodes):
        placed, service = await task_nodes(client, [*existing, *writers]), by_name[spec.name]
        if service.node and (problem := colocation.collapse_problem(spec, source, [*new, *others], placed, nodes)):
            found.error(service.node, f"services.{service.short}", problem)


async def other_stacks_writers(client: Client, request: DeployRequest, specs: Sequence[ServiceSpec]) -> list[Service]:
    """Return the visible services outside the stack that write to its external volumes or its nodes' paths."""
    sources = {source for spec in specs for source in shareable_volumes(spec, request.directories)}
    sources = {source for source in sources if not source.startswith(f"{request.name}_")}
    others = [listed.service for listed in await client.services.list()] if sources else []
    return [
        other
        for other in others
        if other.stack != request.name and any(writes_to(other.effective_spec, source) for source in sources)
    ]


async def _refuse_split_volumes(
    client: Client,
    request: DeployRequest,
    services: Sequence[StackService],
    existing: Sequence[Service],
    nodes: Sequence[Node],
    found: StackDiagnostics,
) -> None:
    """Refuse services that begin to share a volume although their constraints keep them apart.

    Services that have used it already keep their copies, also after `stack rm`.
    """
    deployed = {(service.name, volume) for service in existing for volume in shareable_volumes(service.spec)}
    users = [service for service in services if shareable_volumes(service.spec)]
    for other, service in combinations(users, 2):
        for volume in split_volumes(service.spec, other.spec, nodes):
            new = [one for one in (service, other) if (one.spec.name, volume) not in deployed]
            if len(new) == 2:
                query = SurveyQuery(request.name, (), (), {volume: ()})
                new = [] if volume in (await client.adoptions.survey(query)).in_use else new
            if new and new[0].node is not None and not found.has_error_at(path := f"services.{new[0].short}"):
                partner = other if new[0] is service else service
                found.error(new[0].node, path, split_volume_problem(volume, partner.spec.name))


async def _shared_directories(
    client: Client, request: DeployRequest, specs: Sequence[ServiceSpec], existing: Sequence[Service]
) -> set[str]:
    """Return the directories with files that a replicated service writes, unless one uses them on several nodes."""
    directories = request.directories
    mounts = [mounts_of(spec.task).shareable_with(directories) for spec in specs if not spec.mode.kind.is_global]
    written = {
        path for own in mounts for path, mount in own.items() if path in directories and not mount.mount.read_only
    }
    written = {path for path in directories if any(are_nested(path, other) for other in written)}
    for service in existing:
        if peak_tasks(service.spec) > 1 and not written.isdisjoint(shareable_volumes(service.spec, written)):
            tasks = await client.tasks.list(TaskFilter(service_ids=(service.id,)))
            spread = [path for path in written if stays_spread(service.spec, tasks, path)]
            written = {path for path in written if not any(are_nested(path, other) for other in spread)}
    return written


def _is_new(group: SharingServices, existing: Sequence[Service]) -> bool:
    """Return whether a deploy adds a service or replicas to a group."""
    counts = {service.name: peak_tasks(service.spec) for service in existing if GROUP_LABEL in service.spec.labels}
    return any(peak_tasks(spec) > counts.get(spec.name, 0) for spec in group.specs)


def _deployed_members(group: SharingServices, existing: Sequence[Service]) -> list[Service]:
    """Return the group's deployed services that already have data, or mount one of its volumes."""
    names, volumes = {spec.name for spec in group.specs}, set(group.volumes)
    members = (service for service in existing if service.name in names)
    return [
        member
        for member in members
        if mounts_of(member.spec.task).local or not volumes.isdisjoint(shareable_volumes(member.spec, volumes))
    ]


async def _reserved_by_others(client: Client, groups: Sequence[SharingServices]) -> dict[str, Resources]:
    """Return, by node id, the resources reserved by the services that are outside `groups` and visible to the user.

    The result is empty if the services in `groups` reserve nothing.
    """
    members = [spec for group in groups for spec in group.specs]
    if total_reservations(members) == NO_RESOURCES:
        return {}
    names = {spec.name for spec in members}
    others = (listed.service for listed in await client.services.list() if listed.service.name not in names)
    each = {
        service.id: service.spec.task.reservations
        for service in others
        if service.spec.task.reservations != NO_RESOURCES
    }
    reserved: dict[str, Resources] = {}
    for task in await client.tasks.list(TaskFilter(service_ids=tuple(each))) if each else ():
        if task.occupies_node:
            before, own = reserved.get(task.node_id, NO_RESOURCES), each[task.service_id]
            reserved[task.node_id] = Resources(before.nano_cpus + own.nano_cpus, before.memory_bytes + own.memory_bytes)
    return reserved
