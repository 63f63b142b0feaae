"""Resolution of `NAME[.SLOT]` or a task id to the tasks that are running."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Protocol

from swarmpy.client.selection import TaskFilter
from swarmpy.errors import Code, SwarmError, invalid, not_found, precondition
from swarmpy.model.base import Model
from swarmpy.model.states import TaskState, enum_name
from swarmpy.model.workload.task import Task
from swarmpy.reasons import Reason
from swarmpy.util.ids import short_id

if TYPE_CHECKING:
    from swarmpy.client.nodes import Nodes
    from swarmpy.client.service_results import ListedService
    from swarmpy.client.tasks import Tasks


class _ServiceLookup(Protocol):
    async def get(self, ref: str) -> ListedService: ...


class RunningTask(Model, frozen=True):
    """A task whose process is running. `name` is `SERVICE.SLOT`, or `SERVICE.NODE_ID` for a global service."""

    task: Task
    name: str


def is_running(task: Task) -> bool:
    """Return whether the task has a process. One that is still waiting for its health check to pass does."""
    return task.state is TaskState.RUNNING or (task.state is TaskState.STARTING and task.pid > 0)


def rank_tasks(tasks: Iterable[Task], slot: str = "") -> list[Task]:
    """Return the running tasks that are not being stopped: a primary first, then the ready ones, by slot.

    Args:
        slot: keep only this slot number or, of a global service, node id prefix.
    """

    def is_in_slot(task: Task) -> bool:
        return slot in ("", str(task.slot)) if task.slot else task.pinned_to.startswith(slot)

    found = (task for task in tasks if task.is_wanted and is_running(task) and is_in_slot(task))
    return sorted(
        found,
        key=lambda task: (
            -task.primary_rank * task.claims_primary,
            not task.is_endpoint,
            task.slot_id,
            -task.created_at,
        ),
    )


async def find_running_tasks(
    services: _ServiceLookup, tasks: Tasks, ref: str, nodes: Nodes | None = None
) -> list[RunningTask]:
    """Return the running tasks that `ref` names: ready ones first and, with `nodes`, those on down nodes last.

    `ref` is `SERVICE`, `SERVICE.SLOT` or a task id.
    """
    parts = ref.split(".")  # service names have no dots
    if not all(parts) or len(parts) > 3:
        raise invalid(f"invalid task {ref!r}: use SERVICE, SERVICE.SLOT or a task ID")
    if len(parts) == 3:  # the full name of a task, which ends with its id
        return [await _find_task(tasks, parts[2], ref)]
    try:
        listed = await services.get(parts[0])
    except SwarmError as error:
        if error.code is not Code.NOT_FOUND or len(parts) == 2:
            raise
        return [await _find_task(tasks, ref, ref)]
    service = listed.service
    name, slot = service.spec.name, "".join(parts[1:])
    wanted = TaskFilter(service_ids=(service.id,), desired_states=(TaskState.RUNNING,))
    if service.spec.mode.kind.is_job:
        wanted = TaskFilter(service_ids=(service.id,))
    found = await tasks.list(wanted)
    ranked = rank_tasks(found, slot)
    # List the nodes only if some task may be on a down node. The managers do not count such a task as running, so their
    # count is then lower than the number of running tasks found here.
    if nodes is not None and len(ranked) > 1 and listed.status.running < sum(map(is_running, found)):
        down = {node.id for node in await nodes.list() if node.is_down}
        ranked.sort(key=lambda task: task.node_id in down)
    if not ranked:
        where = f" in slot {slot}" if slot else ""
        message = f"service {name} has no running task{where}; `swarmpy service ps {name}` shows its tasks"
        if service.is_idle:
            message = f"service {name} is idle, so it has no tasks: send it a request, which starts one"
        raise precondition(message, Reason.NO_RUNNING_TASK)
    return [RunningTask(task=task, name=f"{name}.{task.slot_id}") for task in ranked]


async def _find_task(tasks: Tasks, task_ref: str, ref: str) -> RunningTask:
    try:
        task, version = await tasks.get(task_ref)
    except SwarmError as error:
        if error.code is not Code.NOT_FOUND:
            raise
        raise not_found(f"no such service or task: {ref}; `swarmpy service ls` lists the services") from error
    name = f"{version.name}.{task.slot_id}"
    if not is_running(task):
        raise precondition(
            f"task {short_id(task.id)} is not running: its state is {enum_name(task.state)}; use {name} for the "
            "current task of its slot"
        )
    return RunningTask(task=task, name=name)
