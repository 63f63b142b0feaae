"""The hostname of a replica with data, which programs such as RabbitMQ write into that data. Pure.

The hostname is passed along with the data:

    from              to                 when
    the slot's claim  its next task      the scheduler assigns the task
    that task         its claims         it has run
    a claim           the next claim     a transfer has made a new copy
    a claim           a backup           it is saved; a restore takes the name back

A task without a stored hostname has the default hostname, which is derived from its id. So a task from before an
upgrade keeps its hostname without a write to the store.
"""

from __future__ import annotations

import hashlib
import math

from swarmpy.docker_json.identifiers import default_task_hostname
from swarmpy.manager.store.tables import SERVICE_VERSIONS, SERVICES, TASKS, VOLUME_CLAIMS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.affinity import affinity_of, has_affinity
from swarmpy.manager.volumes.location import implied_claims
from swarmpy.model.cluster.node import Node
from swarmpy.model.states import TaskState, UpdateOrder
from swarmpy.model.storage.volume_claim import VolumeClaim
from swarmpy.model.workload.hook import owner_name
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task


def choose_hostname(view: StoreView, task: Task, node: Node) -> str:
    """Return the hostname for a task that is being assigned to a node; empty if its replica keeps no hostname."""
    version = view.get(SERVICE_VERSIONS, task.service_version_id)
    if version is None or not task.slot or not has_affinity(version):
        return ""
    if (service := view.get(SERVICES, task.service_id)) is None:
        return ""
    name = owner_name(service.name).casefold()
    key = name.removeprefix(service.stack.casefold())  # the part that survives a rename of the stack
    claims = (claim for claim in affinity_of(view, task).claims if claim.node_id == node.id or claim.is_directory)
    for claim in sorted(claims, key=lambda claim: (claim.service != name, not claim.service.endswith(key))):
        hostname = claimed_hostname(view, claim)
        is_contested = not claim.service.endswith(key) and _has_other_heir(view, name, claim, hostname)
        if hostname and not is_contested and not _would_overlap(view, service, task, node, hostname):
            return hostname
    # Do not use the container's id: a later task that looked itself up by hostname would find this old container.
    return hashlib.sha256(f"hostname {task.id}".encode()).hexdigest()[:12]


def claimed_hostname(view: StoreView, claim: VolumeClaim) -> str:
    """Return the hostname under which a claim's data was last written; empty if it is unknown.

    An older task may have outlived the claim's task, as after a failed start-first update. The result is then the older
    task's hostname.
    """
    if not claim.task_id:
        return claim.hostname
    latest = view.get(TASKS, claim.task_id)
    for service in view.find(SERVICES, "name", claim.service):
        for task in sorted(view.find(TASKS, "slot", f"{service.id}/{claim.slot}"), key=_end_time, reverse=True):
            has_outlived = task.is_wanted if latest is None else _end_time(task) > _end_time(latest)
            if has_outlived and any(own.id == claim.id for own in implied_claims(view, task)):
                return effective_hostname(task)
    return claim.hostname or default_task_hostname(claim.task_id)


def current_hostname(view: StoreView, claim: VolumeClaim) -> str:
    """Return the hostname of a claim that was read earlier, and whose volume another task may have written since."""
    return claimed_hostname(view, view.get(VOLUME_CLAIMS, claim.id) or claim)


def _end_time(task: Task) -> float:
    """Return when a task ended: infinity if it should still be running, and 0 if it was lost with its node."""
    return math.inf if task.is_wanted else 0.0 if task.state is TaskState.ORPHANED else task.status_at


def effective_hostname(task: Task) -> str:
    return task.hostname or default_task_hostname(task.id)


def _would_overlap(view: StoreView, service: Service, task: Task, node: Node, hostname: str) -> bool:
    """Return whether a task would run at the same time as another task of its service that has this hostname."""
    is_only_delayed = bool(task.hold_until) and service.spec.update.order is UpdateOrder.START_FIRST
    awaits_predecessor = task.desired_state is TaskState.READY and not is_only_delayed
    return any(
        other.is_wanted
        and not (awaits_predecessor and other.slot == task.slot)
        and effective_hostname(other) == hostname
        for other in view.find(TASKS, "node_id", node.id)
        if other.service_id == service.id
    )


def _has_other_heir(view: StoreView, service: str, claim: VolumeClaim, hostname: str) -> bool:
    """Return whether another service that shares the volume has already inherited a removed service's hostname."""
    return any(
        task.hostname == hostname
        for sharer in view.find(SERVICES, "volume", claim.source)
        if owner_name(sharer.name).casefold() != service
        for task in view.find(TASKS, "service_id", sharer.id)
    )
