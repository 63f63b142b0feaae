"""The leader's part in passing a container's own files from one task of a replica to the next. Pure.

The orchestrator records in each new task which earlier task it `continues`. The node hands that task's files over, if
it has them. Until then the leader tells the node to keep them:

    A exits        B is created      B is rejected      C is created       C starts
                   B continues A                        C continues A
    A: KEEP        A: KEEP           A: KEEP            A: KEEP            A: RESCUE

If C has started on A's node, it has taken the files, and nothing is left to rescue.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence

from swarmpy.manager.policy.task_template import template_matcher
from swarmpy.manager.store.commit import Commit
from swarmpy.manager.store.tables import SERVICE_VERSIONS, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.cluster.node import Node
from swarmpy.model.placement.desired_slots import SHUTTING_DOWN, is_shutting_down
from swarmpy.model.states import FileFate, KeptFiles, Runtime, TaskState, VolumeAffinity
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task


def keeps_container_files(service: Service) -> bool:
    """Return whether a service's tasks pass their containers' files on. Those of a job start fresh."""
    return service.spec.task.runtime is Runtime.CONTAINER and not service.spec.mode.kind.is_job


def find_continued(slot_tasks: Iterable[Task], number: int, has_same_template: Callable[[int], bool]) -> str:
    """Return the ID of the task whose files a slot's new task of version `number` gets; empty after an update.

    Rows are ordered by their last change, not by their creation: a task outlives the successors that fail beside it.
    """
    tasks = [task for task in slot_tasks if task.desired_state is not TaskState.REMOVE]
    same = [task for task in tasks if has_same_template(task.spec_version)]
    updated = max((task.version for task in tasks if _has_run(task) and task not in same), default=0)
    current = [task for task in same if task.spec_version == number or task.is_wanted or task.version > updated]
    last = max(current, key=lambda task: (task.is_wanted and _has_run(task), task.version), default=None)
    if last is None:
        return ""
    return last.id if _has_run(last) else last.continues


def _has_run(task: Task) -> bool:
    """Return whether a task has started, or has at least been handed its predecessor's files."""
    return bool(task.pid or task.kept_files or task.local_restarts) or task.state is TaskState.RUNNING


def is_awaited(task: Task, slot_tasks: Sequence[Task]) -> bool:
    """Return whether another task has yet to start with a task's files, or will be created to do so."""
    heirs = [other for other in slot_tasks if other.continues == task.id]
    if heirs:
        return not any(map(_has_run, heirs)) and any(heir.desired_state <= TaskState.RUNNING for heir in heirs)
    later = (other for other in slot_tasks if other.created_at > task.created_at)
    will_restart = task.desired_state <= TaskState.RUNNING or task.desired_reason.endswith(SHUTTING_DOWN)
    return will_restart and all(other.desired_state > TaskState.RUNNING for other in later)


def stays_with_files(view: StoreView, task: Task) -> bool:
    """Return whether a replica stays on a node that is paused or rebooted, because its container has data."""
    earlier = None if _has_run(task) or not task.continues else view.get(TASKS, task.continues)
    holder = earlier if earlier is not None and task.node_id in ("", earlier.node_id) else task
    version = view.get(SERVICE_VERSIONS, task.service_version_id) if holder.kept_files is KeptFiles.DATA else None
    return version is not None and version.task.placement.volume_affinity is not VolumeAffinity.NONE


def takes_restarts(node: Node) -> bool:
    """Return whether a node that may take no other tasks takes those that `stays_with_files`."""
    return node.is_ready and not (node.is_drained or node.description.is_outdated or is_shutting_down(node))


def file_fate(view: StoreView, service: Service, task: Task) -> FileFate:
    """Return what a task's node does with the container's own files when the task has stopped."""
    if not keeps_container_files(service) or task.desired_state is TaskState.REMOVE:
        return FileFate.NONE
    if task.is_wanted or is_awaited(task, slot_tasks := list(view.find(TASKS, "slot", task.slot_key))):
        return FileFate.KEEP
    if task.is_left_behind or any(other.continues == task.id and _has_run(other) for other in slot_tasks):
        return FileFate.RESCUE
    if task.state is TaskState.COMPLETE and task.is_settled:
        return FileFate.NONE
    is_current = template_matcher(view, service.id, service.spec_version, ignores_restarts=True)(task.spec_version)
    return FileFate.RESCUE if is_current else FileFate.DISCARD


def acknowledged_for_node(service: Service) -> tuple[str, ...]:
    """Return the rescues that a service's nodes may delete.

    A job may leave a rescue at each run, with no deploy that could be refused. So its acknowledged paths count too.
    """
    return (*service.acknowledged_rescues, *(service.acknowledged_files if service.spec.mode.kind.is_job else ()))


def tasks_with_new_file_fate(view: StoreView, commit: Commit) -> Iterator[Task]:
    """Yield the tasks whose `file_fate` a commit may have changed, other than through their own desired state."""
    for change in commit.changes_to(TASKS):
        before, after = change.before, change.after
        if after is None:
            continue
        has_changed = not before or _has_run(before) != _has_run(after) or before.desired_state != after.desired_state
        if has_changed and after.continues and (earlier := view.get(TASKS, after.continues)) and not earlier.is_wanted:
            yield earlier
        elif before is None and view.count(TASKS, "slot", after.slot_key) > 1:
            others = view.find(TASKS, "slot", after.slot_key)
            yield from (other for other in others if other.kept_files and not other.is_wanted)
