"""The evidence that a new task has failed because of its node, and not because of its version. Pure.

A node can be healthy and still fail every task of one service, as when a firewall keeps it from the service's database.
It then has the fewest tasks, so it gets the first task of every update. Here that node is `c`:

    slot 1   starts on c, and crashes     the version is not judged by this; c now comes last
    slot 1   starts on a, and works       had it failed here too, the version would be bad
    slot 2   starts on b, and works       the deploy succeeds, and names c

Nothing is stored for this. The judge, the scheduler and the client each read it from the tasks.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from swarmpy.model.states import ModeKind, RestartCondition, TaskState
from swarmpy.model.workload.restart import exited_on_its_own, ready_duration_s
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.smoke_test import SLOW_START_STATUSES, SmokeTestResult, compare_statuses
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason

EARLY_S: Final = 60.0
"""A task that exits after being ready for longer than this does not count as a failed start."""


def gets_second_tries(service: Service) -> bool:
    """Return whether a service is restarted, and has tasks that may run on any eligible node.

    A rebalance has no second tries, since its only purpose is to reach the chosen node.
    """
    spec = service.spec
    if spec.mode.kind is not ModeKind.REPLICATED:
        return False
    is_tied = bool(service.mounts.followed)
    return not (is_tied or service.moves) and spec.restart.condition is not RestartCondition.NONE


def has_failed_smoke_test(task: Task) -> bool:
    """Return whether a task fails its smoke test, or did so until it stopped."""
    if task.ready_since or task.http_status in SLOW_START_STATUSES:
        return False
    result = compare_statuses(task.previous_http_status, task.http_status, has_check=False)
    return task.status_reason == Reason.SMOKE_TEST_FAILED or result is SmokeTestResult.FAIL


def was_stopped_unready(task: Task) -> bool:
    """Return whether a task was stopped on its node before it served all its ports, as after the update's deadline."""
    is_stopped = task.desired_state is TaskState.SHUTDOWN and bool(task.desired_reason and task.node_id)
    return is_stopped and (not task.ready_since or bool(task.closed_ports))


def is_failed_start(service: Service, task: Task) -> bool:
    """Return whether a task of the service's latest change has ended without having worked."""
    if task.is_wanted or task.spec_version != service.spec_version or task.created_at < service.updated_at:
        return False
    if not exited_on_its_own(task):
        return has_failed_smoke_test(task) or (not task.restarts and was_stopped_unready(task))
    if task.status_reason in (Reason.TASK_LOST, Reason.PROGRAM_FAULT) or ready_duration_s(task) > EARLY_S:
        return False
    return task.state is not TaskState.COMPLETE or (service.baseline is not None and service.baseline.was_running)


def find_failing_nodes(service: Service, tasks: Iterable[Task]) -> set[str]:
    """Return the nodes on which the current version has failed to start, and has no ready task."""
    current = [task for task in tasks if (task.service_id, task.spec_version) == (service.id, service.spec_version)]
    failed = {task.node_id for task in current if is_failed_start(service, task)}
    return failed - {task.node_id for task in current if task.is_endpoint}


def find_moved_starts(service: Service, tasks: Collection[Task]) -> list[tuple[Task, Task]]:
    """Return, for each failing node, a task that failed there and its second try, which works on another node."""
    failing = find_failing_nodes(service, tasks) if gets_second_tries(service) else set()
    retries = {task.slot: task for task in tasks if task.is_endpoint and task.restarts == 1}
    failed = (task for task in tasks if task.node_id in failing and is_failed_start(service, task))
    return list({task.node_id: (task, retries[task.slot]) for task in failed if task.slot in retries}.values())
