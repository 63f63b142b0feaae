"""Detection of slots whose restart policy has given up, and which a repeated deploy starts again."""

from __future__ import annotations

from swarmpy.model.spec.service_spec import RestartPolicy
from swarmpy.model.states import RestartCondition, TaskState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task


def has_given_up(latest: Task, policy: RestartPolicy) -> bool:
    """Return whether a slot's latest task stopped without succeeding, and the restart policy will not replace it."""
    if latest.desired_state is not TaskState.SHUTDOWN:
        return False
    if latest.state is TaskState.COMPLETE:
        return latest.is_settled and policy.condition is RestartCondition.ANY
    return latest.is_settled or (policy.condition is RestartCondition.NONE and latest.state >= TaskState.STARTING)


def is_retried(latest: Task, service: Service) -> bool:
    """Return whether a slot must start again because the service was redeployed after its restart policy gave up."""
    return latest.version < service.retry_revision and has_given_up(latest, service.restart)


def describe_given_up(service: Service, slot_id: SlotId, cause: str) -> str:
    policy = service.spec.task.restart
    once = policy.condition is RestartCondition.NONE
    rule = "restart condition none" if once else f"restart attempts exhausted: {policy.max_attempts}"
    return f"task {slot_id} will not be restarted ({rule}): {cause}"
