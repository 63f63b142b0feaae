"""A slot's stored tasks, and the retention rules for them, for removed tasks and for unreferenced service versions."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final

from swarmpy.manager.policy.task_template import find_rollback_version
from swarmpy.manager.policy.update_policy import IN_PROGRESS
from swarmpy.manager.store.tables import TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.volumes.kept_files import is_awaited
from swarmpy.model.cluster.node import Node, is_reachable
from swarmpy.model.states import TaskState
from swarmpy.model.workload.absence import awaits_confirmation
from swarmpy.model.workload.rollout_progress import stable_version
from swarmpy.model.workload.service import Service, ServiceVersion
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task

_MIN_HISTORY_DURING_UPDATE: Final = 2
"""Tasks per slot that an update needs: the latest and its predecessor."""

NodeLookup = Callable[[str], Node | None]


def creation_order(task: Task) -> tuple[float, str]:
    """Return the sort key that orders a slot's tasks by creation."""
    return (task.created_at, task.id)


def tasks_in_slot(view: StoreView, service_id: str, slot_id: SlotId) -> list[Task]:
    """Return the current and former tasks of a slot, oldest first."""
    tasks = view.find(TASKS, "slot", f"{service_id}/{slot_id}")
    return sorted([task for task in tasks if task.iteration == slot_id.iteration], key=creation_order) if tasks else []


def is_gone(task: Task, get_node: NodeLookup) -> bool:
    """Return whether the task can report nothing more: it has stopped, has no node, or its node was removed."""
    return task.state.is_stopped or not task.node_id or get_node(task.node_id) is None


def can_be_removed(task: Task, get_node: NodeLookup, service: Service | None = None) -> bool:
    """Return whether the row of a task with desired state REMOVE can be deleted now.

    A task on a DOWN node may still be running, but its row can be deleted anyway. When the node reconnects, it receives
    its full set of assignments and stops everything else. The exception is a task of a service that allows at most one
    copy: the task's row keeps a second copy from starting. `service` is None if the service was removed.
    """
    if task.desired_state is not TaskState.REMOVE:
        return False
    if is_gone(task, get_node):
        return True
    node = get_node(task.node_id)
    return not is_reachable(node) and not awaits_confirmation(service, task, node)


def expired_tasks(tasks: Sequence[Task], service: Service, limit: int, get_node: NodeLookup) -> list[Task]:
    """Return the tasks to delete from a slot: removed ones, then those beyond the history limit, oldest first.

    Args:
        tasks: all tasks of one slot, oldest first.
        service: their service.
        limit: how many tasks to keep per slot, including the running one; negative keeps all.
        get_node: returns a node by id.
    """
    removed = [task for task in tasks if can_be_removed(task, get_node, service)]
    if limit < 0:
        return removed
    if service.update_status.state in IN_PROGRESS:
        limit = max(limit, _MIN_HISTORY_DURING_UPDATE)
    rest = [task for task in tasks if task.desired_state is not TaskState.REMOVE]
    # The newest task is always kept: it records the slot's outcome and whether it needs a restart.
    old = [task for task in rest[:-1] if not task.is_wanted and is_gone(task, get_node)]
    # During an update, keep the slot's last task of an older version. Without that task, a failing slot would not count
    # as part of the update when the update resumes.
    replaced = [task.id for task in rest if task.spec_version != service.spec_version]
    kept = replaced[-1:] if service.update_status.state in IN_PROGRESS else []
    # A node deletes a task's container with its row, so the row must outlast the wait for the replica's next start.
    kept += [task.id for task in old if task.kept_files and is_awaited(task, rest)]
    return removed + [task for task in old[: max(0, len(rest) - limit)] if task.id not in kept]


def unused_versions(
    service: Service | None, versions: Iterable[ServiceVersion], in_use: Collection[int]
) -> list[ServiceVersion]:
    """Return the service versions that no task, active job run, rollout or rollback needs, oldest first.

    Args:
        service: the service, or None if it was removed.
        versions: its versions.
        in_use: the version numbers that its tasks use.
    """
    ordered = sorted(versions, key=lambda version: version.number)
    kept = set(in_use)
    if service is not None:
        older = [version.number for version in ordered if version.number < service.spec_version]
        kept.update([*older[-1:], stable_version(service)])
        if (version := find_rollback_version(service, ordered)) is not None:
            kept.add(version.number)
        kept.update(v.number for v in ordered if v.number >= service.spec_version)
        kept.update(run.spec_version for run in service.runs if run.is_active)
    return [version for version in ordered if version.number not in kept]
