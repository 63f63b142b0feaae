"""Whether a task may run at the same time as its replacement. Pure."""

from __future__ import annotations

from swarmpy.manager.policy.update_policy import IN_PROGRESS, active_policy
from swarmpy.model.states import UpdateOrder
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.mounts import is_single_replica
from swarmpy.model.workload.service import Service, ServiceVersion
from swarmpy.model.workload.task import Task


def is_exclusive(service: Service, version: ServiceVersion | None) -> bool:
    """Return whether a task of `version` must stop before its replacement starts.

    That holds if the service allows only one copy, or if the task has writable mounts and the order is stop-first.
    """
    if service.at_most_one:
        return True
    config = active_policy(service) if service.update_status.state in IN_PROGRESS else service.update_policy
    if config.order is not UpdateOrder.STOP_FIRST:
        return False
    return bool(mounts_of(service.spec.task if version is None else version.task).written)


def must_not_overlap(service: Service, version: ServiceVersion | None, task: Task) -> bool:
    """Return whether a task that leaves its node must stop before its replacement starts.

    Besides the cases of `is_exclusive`, two more apply. Either the user has chosen stop-first, or the service may be a
    cron-like scheduler: a single replica that has no ports and has never listened.
    """
    spec = service.spec
    if is_exclusive(service, version):
        return True
    if spec.update.order is not UpdateOrder.STOP_FIRST:
        return False
    has_clients = bool(spec.routes or spec.endpoint.ports) or task.has_listened
    # Without `omitted`, stop-first may be only the field's default value.
    is_chosen = spec.omitted is not None and not spec.omitted.update_order
    return is_chosen or (is_single_replica(spec) and not has_clients)
