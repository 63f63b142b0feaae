"""The primary of a service: the one task that gets its traffic, as chosen by the program and observed by a check. Pure.

A task *claims* the role while its primary check says yes. Its node reports that as `primary_claim`: the latest store
revision that the node had seen when the check turned to yes. The dispatcher stores a `primary_rank` with each new
claim. The primary is not stored: it is the task with the highest rank among the claims on nodes that are not down.

No clock is compared. A claim is the latest if its node had seen all other claims, and then its rank is the revision
that stores it. Otherwise it keeps the older revision that its node had seen:

    revision  event                                                    ranks           primary
    10        A claims                                                 A 10            A
    12        A is cut off, and its check still says yes               A 10            A
    15        B claims, having seen 12                                 A 10, B 15      B
    20        A returns with the same claim                            A 10, B 15      B
    22        C returns with a claim that it made after seeing 11      ..., C 11       B
    25        B says no                                                A 10, C 11      C
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable

from swarmpy.model.cluster.node import Node
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task

NodeLookup = Callable[[str], Node | None]


def has_primary_check(spec: ServiceSpec) -> bool:
    return spec.task.container.has_primary_check


def find_primary(tasks: Iterable[Task], nodes: NodeLookup) -> Task | None:
    """Return the primary among the tasks of one service; None if there is none."""
    claims = (task for task in tasks if task.claims_primary and (node := nodes(task.node_id)) and not node.is_down)
    return max(claims, key=lambda task: (task.primary_rank, task.id), default=None)


def rank_claim(claim: int, others: Iterable[Task], revision: int) -> int:
    """Return the rank of a new claim that the store's `revision` records, given the service's other tasks."""
    is_latest = all(task.primary_rank <= claim for task in others if task.claims_primary)
    return revision if is_latest else claim


def lacks_primary(service: Service, tasks: Collection[Task], nodes: NodeLookup) -> bool:
    """Return whether a service should have a primary, and none of its tasks gets traffic.

    During the update that adds the check, the old tasks still get traffic.
    """
    if not has_primary_check(service.spec) or not service.desired_replicas:
        return False
    has_old_task = any(task.primary_claim is None and task.is_endpoint for task in tasks)
    return not has_old_task and find_primary(tasks, nodes) is None


def describe_missing_primary(tasks: Iterable[Task]) -> str:
    """Return the message that no task claims the role, with the output of one task's check."""
    checked = (task for task in tasks if task.is_wanted and task.primary_output)
    task = min(checked, key=lambda task: task.slot, default=None)
    return "no task passes the primary check" + (f" (task {task.slot}: {task.primary_output})" if task else "")


def role_of(task: Task, primary: Task | None) -> str:
    """Return `primary` or `standby`; empty for a task that has no primary check, or is not meant to run."""
    if task.primary_claim is None or not task.is_wanted:
        return ""
    return "primary" if primary is not None and task.id == primary.id else "standby"
