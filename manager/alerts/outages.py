"""The link between an unavailable node and the services that it affects. Pure."""

from __future__ import annotations

from collections.abc import Collection
from functools import partial
from typing import Final

from msgspec.structs import replace

from swarmpy.manager.store.tables import NODES, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.groups import placement_affinity
from swarmpy.model.alerts.issues import ClusterIssue, Condition
from swarmpy.model.cluster.node import Node
from swarmpy.model.placement.desired_slots import explain_placement_mismatch
from swarmpy.model.reports.task_waits import TaskWait, find_waits
from swarmpy.model.states import TaskState
from swarmpy.model.workload.absence import awaits_confirmation, may_run_tasks
from swarmpy.model.workload.helper_services import is_helper
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task

MAX_AFFECTED_SERVICES: Final = 500
OUTAGE_CONDITIONS: Final = (Condition.NODE_DOWN, Condition.PROGRAM_UNUSABLE)
"""The node conditions whose issues list the affected services. The node's alert replaces the services' alerts."""


def services_on(view: StoreView, node: Node) -> list[Service]:
    """Return the services with a task that the node has not reported as stopped, whether or not it was replaced."""
    ids = {task.service_id for task in view.find(TASKS, "node_id", node.id) if task.occupies_node}
    return [
        service for service_id in ids if (service := view.get(SERVICES, service_id)) and not is_helper(service.name)
    ]


def waits_of(view: StoreView, service: Service, now: float) -> list[TaskWait]:
    """Return the tasks of a service that wait for a node that is down.

    A service with `at_most_one` also waits for the tasks of a removed service of the same name.
    """
    ids = {service.id}
    if service.at_most_one:
        ids.update(version.service_id for version in view.all(SERVICE_VERSIONS) if version.name == service.name)
    tasks = [task for service_id in sorted(ids) for task in view.find(TASKS, "service_id", service_id)]
    return find_waits(service, tasks, partial(view.get, NODES), now, partial(has_data_on_node, view))


def has_data_on_node(view: StoreView, task: Task) -> bool:
    """Return whether a replica is tied to its task's node because its data is there."""
    binding = placement_affinity(view, task).binding
    return bool(binding) and binding[0].node_id == task.node_id


def waits_on(view: StoreView, node: Node, now: float) -> list[TaskWait]:
    """Return the tasks that wait for a node, sorted by task name."""
    waits = (wait for service in services_on(view, node) for wait in waits_of(view, service, now))
    return sorted((wait for wait in waits if wait.node.id == node.id), key=lambda wait: wait.task_name)


def unconfirmed_tasks(view: StoreView, node: Node) -> list[Task]:
    """Return the tasks with `at_most_one` that a node may still run while it is down, even of removed services."""
    tasks = ((task, view.get(SERVICES, task.service_id)) for task in view.find(TASKS, "node_id", node.id))
    return [task for task, service in tasks if awaits_confirmation(service, task, node)]


def has_joined_again(view: StoreView, node: Node) -> bool:
    """Return whether a worker is known to run nothing, and a newer node with its name is up."""
    if node.manager is not None or may_run_tasks(node):
        return False
    return any(other.is_ready and other.created_at > node.created_at for other in view.find(NODES, "name", node.name))


def with_services(issue: ClusterIssue, services: Collection[Service]) -> ClusterIssue:
    """Return a node's issue with the names of the affected services."""
    return replace(issue, services=tuple(sorted({service.name for service in services})[:MAX_AFFECTED_SERVICES]))


def find_awaited_node(view: StoreView, service: Service, task: Task) -> Node | None:
    """Return the down, paused or drained node whose return would let a stuck task run.

    Return None if the task is stuck for another reason.
    """
    if task.node_id:
        node = view.get(NODES, task.node_id)
        is_lost = node is not None and node.is_down and task.occupies_node
        return node if is_lost else None
    if task.state is not TaskState.PENDING:
        return None
    with_data = (view.get(NODES, claim.node_id) for claim in placement_affinity(view, task).binding)
    if node := next((node for node in with_data if node is not None and not node.is_in_service), None):
        return node
    if eligible := only_eligible_nodes(view, service):
        return eligible[0]
    earlier = [other for other in view.find(TASKS, "slot", task.slot_key) if other.node_id]
    last = max(earlier, key=lambda other: other.created_at, default=None)
    left = view.get(NODES, last.node_id) if last is not None and last.desired_reason else None
    # The replica was evicted from this node and is still pending, so no other node has the capacity for it.
    return left if left is not None and not left.is_in_service else None


def only_eligible_nodes(view: StoreView, service: Service) -> list[Node]:
    """Return the nodes that meet a service's constraints, if none of them accepts tasks now.

    The nodes that are down come first, and each group is sorted by name.
    """
    eligible = []
    for node in view.all(NODES):
        if explain_placement_mismatch(service.spec.task.placement, node) is None:
            if node.is_in_service:
                return []
            eligible.append(node)
    return sorted(eligible, key=lambda node: (not node.is_down, node.name))
