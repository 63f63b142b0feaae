"""What draining a node would interrupt, and which data it would leave behind or take along. Pure."""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from swarmpy.manager.policy.swarm_images import can_hold, describe_last_copies
from swarmpy.manager.reboots.plan import stays_with_its_data, tasks_by_service
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.companions import has_capacity, party
from swarmpy.manager.volumes.data_moves import bounded, has_no_other_node, node_warnings
from swarmpy.manager.volumes.groups import placement_affinity
from swarmpy.manager.volumes.kept_files import stays_with_files
from swarmpy.manager.volumes.users import only_copies
from swarmpy.model.cluster.node import DrainImpact, Node
from swarmpy.model.states import Availability, RestartCondition, UpdateOrder
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.services.colocation import available_nodes
from swarmpy.model.workload.members import has_members
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task


def drain_impact(view: StoreView, node: Node, *, moves_volumes: bool) -> DrainImpact:
    """Return the impact of draining a node: warnings for the user, and the local volumes that are affected.

    `moves_volumes` means that the drain moves volumes to other nodes. A service whose volumes can move then gets no
    warning about leaving its data behind.
    """
    claims = [claim for claim in only_copies(view, node.id) if not claim.is_directory and not claim.is_left_behind]
    with_data = {claim.service for claim in claims}
    stuck = {name for name in with_data if moves_volumes and _is_member_without_destination(view, name, node)}
    claims = [claim for claim in claims if claim.service not in stuck]
    volumes = sorted({claim.source for claim in claims})
    moving = {claim.service for claim in claims} if moves_volumes else set()
    moving.update(
        replica.service.name.casefold() for replica in (party(view, volumes, node.id).replicas if moving else ())
    )
    active, drained = (
        replace(node, spec=replace(node.spec, availability=availability))
        for availability in (Availability.ACTIVE, Availability.DRAIN)
    )
    warnings = node_warnings(view, active, drained, ignored_services=moving - stuck)
    warnings += (
        f"the volumes of {name} cannot move, because no other node has a place for it" for name in sorted(stuck)
    )
    for service, tasks in tasks_by_service(view, node):
        waits = any(claim.is_node_data for task in tasks for claim in placement_affinity(view, task).binding)
        if service.name.casefold() not in with_data and not waits and not has_no_other_node(view, service, node):
            warnings.append(describe_interruption(view, node, service, tasks))
    others = (other for other in view.all(NODES) if other.id != node.id and other.is_ready)
    if not any(map(can_hold, others)) and (images := describe_last_copies(view, node)):
        warnings.append(f"{images}, and no other node can take it")
    return DrainImpact(warnings=tuple(bounded(list(filter(None, warnings)))), volumes=tuple(volumes))


def _is_member_without_destination(view: StoreView, name: str, node: Node) -> bool:
    """Return whether a service's replicas have their own volumes, and no other node can take the replica on `node`."""
    others = [other for other in available_nodes(view.all(NODES)) if other.id != node.id]
    return any(
        has_members(service.spec) and not any(has_capacity(view, service, other, 1) for other in others)
        for service in view.find(SERVICES, "name", name)
    )


def describe_interruption(view: StoreView, node: Node, service: Service, tasks: Sequence[Task], verb: str = "") -> str:
    """Return how draining a node interrupts a service with these tasks on it; empty if they move without a gap.

    Args:
        verb: what the node does during a temporary drain, such as "reboots". Empty for an ordinary drain.
    """
    name, spec = service.name, service.with_volumes(service.spec)
    if spec.restart.condition is RestartCondition.NONE:
        return f"{name} will stop on node {node.name}, and its restart condition does not let it start again"
    if spec.mode.kind.is_global and not verb:
        return f"global service {name} will stop on node {node.name}"
    if spec.mode.kind.is_job:
        return f"job {name} will be interrupted on node {node.name}, and those tasks will start over"
    if spec.mode.kind.is_global:
        return f"global service {name} will be down on each node while that node {verb}"
    others = (task for task in view.find(TASKS, "service_id", service.id) if task.node_id != node.id)
    effect = f"lack {len(tasks)} of its replicas" if any(task.is_endpoint for task in others) else "be down"
    if verb and any(stays_with_its_data(view, task) for task in tasks):
        source = next((f" ({record.source})" for record in mounts_of(spec.task).local if "{{" not in record.source), "")
        if not source and any(stays_with_files(view, task) for task in tasks):
            source = " (in its container; the volume affinity `none` lets it move)"
        return f"{name} will {effect} while node {node.name} {verb}, because its data{source} is there"
    if verb and has_no_other_node(view, service, node):
        return f"{name} will {effect} while node {node.name} {verb}, because no other node can take it"
    if not mounts_of(spec.task).written or spec.update.order is not UpdateOrder.STOP_FIRST:
        return ""
    return f"{name} will {effect} while it moves off node {node.name}, because it must stop first to release its volume"
