"""The replica counts that are refused: more than the nodes can run, and those that endanger a database. Pure."""

from __future__ import annotations

from typing import Final

from swarmpy.errors import precondition
from swarmpy.manager.policy.primaries import primary_task
from swarmpy.manager.store.tables import NODES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.checks.database_replicas import check_database_replicas
from swarmpy.model.placement.desired_slots import explain_placement_mismatch
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import TaskState
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.services.shared_volumes import peak_tasks
from swarmpy.model.workload.primary import has_primary_check
from swarmpy.model.workload.service import Service

MAX_TASKS_PER_NODE: Final = 1000
"""The limit of one service's tasks, for each node that it may use.

Only reservations make a node full, and most services have none. So without this limit, a node would start a process
for every replica of a mistyped count.
"""


def check_replicas(view: StoreView, service: Service | None, spec: ServiceSpec) -> None:
    """Raise FAILED_PRECONDITION if `spec` has too many replicas. `service` is None if it is new."""
    check_database_replicas(view, service, spec)
    if service is not None and has_primary_check(spec):
        _check_keeps_primary(view, service, spec)
    count = _requested_tasks(spec)
    # Only a count that rises is checked, so that a swarm that has lost nodes can still update its services.
    if count <= max(MAX_TASKS_PER_NODE, _requested_tasks(service.spec) if service else 0):
        return
    nodes = sum(explain_placement_mismatch(spec.task.placement, node) is None for node in view.all(NODES))
    if count > (limit := max(nodes, 1) * MAX_TASKS_PER_NODE):
        fix = "set --max-concurrent to" if spec.mode.kind.is_job else "scale it to"
        raise precondition(
            f"service {spec.name} would run {count} tasks at once, and the limit is {MAX_TASKS_PER_NODE} for each node "
            f"that it may use: {fix} at most {limit}, or add nodes first"
        )


def _check_keeps_primary(view: StoreView, service: Service, spec: ServiceSpec) -> None:
    """Replicas with volumes of their own are removed from the highest slot down, and the others may lack writes."""
    primary, replicas = primary_task(view, service.id), spec.mode.replicas
    if primary is None or not 0 < replicas < service.desired_replicas:
        return
    tasks = (task for task in view.find(TASKS, "service_id", service.id) if task.desired_state < TaskState.REMOVE)
    lower = {task.slot for task in tasks if task.slot < primary.slot}
    if len(lower) >= replicas and any(record.is_slot_volume for record in mounts_of(spec.task).local):
        raise precondition(
            f"scaling {spec.name} to {replicas} would remove its primary, {spec.name}.{primary.slot}, which may have "
            f"the only copy of the last writes: first have the program hand the role to {spec.name}.{min(lower)}"
        )


def _requested_tasks(spec: ServiceSpec) -> int:
    """Return how many tasks start whatever the load is."""
    if spec.autoscaling and spec.follows_load:
        return spec.autoscaling.clamp(spec.mode.replicas) if spec.mode.replicas else 0
    return peak_tasks(spec)
