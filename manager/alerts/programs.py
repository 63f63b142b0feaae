"""The issues of a node whose disk or programs, such as HAProxy, are missing, broken or waiting for a restart. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

from swarmpy.manager.alerts.advice import IssueAdvice
from swarmpy.manager.alerts.findings import Finding, new_issue
from swarmpy.manager.policy.routes import edge_settings, meets_route_constraints
from swarmpy.manager.store.tables import BACKUP_TARGETS, NODES, SERVICES
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.groups import placement_affinity
from swarmpy.manager.volumes.location import claims_by
from swarmpy.model.alerts.issues import Condition, Severity
from swarmpy.model.cluster.host_programs import (
    CONTAINERD_USES,
    ProgramFault,
    ProgramUse,
    describe_faults,
    describe_repair,
    faults_for,
)
from swarmpy.model.cluster.node import CRUN, RUNTIME_PREFIX, Node
from swarmpy.model.placement.desired_slots import explain_placement_mismatch
from swarmpy.model.placement.required_capabilities import blocking_faults, program_uses
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task

CONDITIONS: Final = (Condition.PROGRAM_UNUSABLE, Condition.PROGRAM_NEEDS_ATTENTION)


def find_program_issues(view: StoreView, node: Node) -> Iterator[Finding]:
    """Yield one issue for the programs that the node needs and cannot use, and one for harmless program faults."""
    faults = node.description.program_faults
    uses = _uses_on(view, node) if faults else set()
    if unusable := faults_for(faults, uses):
        severity = Severity.CRITICAL if faults_for(unusable, CONTAINERD_USES) else Severity.WARNING
        summary = f"cannot use {_names(unusable)}"
        yield new_issue(Condition.PROGRAM_UNUSABLE, node, summary, _advice(node, unusable), severity)
    if harmless := [fault for fault in faults if not fault.uses]:
        summary = f"needs attention for {_names(harmless)}"
        yield new_issue(Condition.PROGRAM_NEEDS_ATTENTION, node, summary, _advice(node, harmless))


def has_fault(node: Node, use: ProgramUse) -> bool:
    """Return whether a node's program for this use is unusable.

    Callers use this to avoid separate issues for the problems that the unusable program causes.
    """
    return bool(faults_for(node.description.program_faults, (use,)))


def find_awaited_repair(view: StoreView, service: Service, task: Task) -> tuple[Node, IssueAdvice] | None:
    """Return the node whose repair would let a stuck task run, and the advice; None if the task has another problem."""
    if task.node_id and (task.has_program_fault or (task.is_wanted and not task.ready)):
        node_ids = [task.node_id]
    elif task.has_program_fault:
        node_ids = [*placement_affinity(view, task).node_ids, *sorted(node.id for node in view.all(NODES))]
    else:
        return None
    for node in filter(None, (view.get(NODES, node_id) for node_id in node_ids)):
        is_suitable = task.pinned_to in ("", node.id) and _may_run(service, node) and not node.is_down
        if is_suitable and (faults := blocking_faults(node.description.program_faults, service.spec.task)):
            cause = f"task {service.name}.{task.slot_id} waits for node {node.name}, where {describe_faults(faults)}"
            return node, IssueAdvice(cause, f"have an admin repair it: {_advice(node, faults).fix}")
    return None


def _uses_on(view: StoreView, node: Node) -> set[str]:
    """Return the features, such as routes or backups, for which this node needs external programs."""
    services, has_data = view.all(SERVICES), bool(claims_by(view, "node_id", node.id))
    has_routes = any(service.spec.routes for service in services)
    is_used = {
        ProgramUse.ROUTES: has_routes and meets_route_constraints(node, edge_settings(view)),
        ProgramUse.MESH: node.mesh is not None,
        ProgramUse.TRANSFERS: has_data,
        ProgramUse.BACKUPS: bool(len(view.all(BACKUP_TARGETS))) and (has_data or node.manager is not None),
    }
    for_tasks = (use for service in services if _may_run(service, node) for use in program_uses(service.spec.task))
    crun = f"{RUNTIME_PREFIX}{CRUN}"  # as a node's default, it runs the checks of containers that name no runtime
    return {*CONTAINERD_USES, crun, *for_tasks, *(use for use in is_used if is_used[use])}


def _may_run(service: Service, node: Node) -> bool:
    return explain_placement_mismatch(service.spec.task.placement, node) is None


def _names(faults: Sequence[ProgramFault]) -> str:
    return ", ".join(fault.program for fault in faults)


def _advice(node: Node, faults: Sequence[ProgramFault]) -> IssueAdvice:
    return IssueAdvice(describe_faults(faults), f"as root on {node.name}, {describe_repair(faults)}")
