"""Waiting for the tasks of removed services to be gone."""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import partial

from swarmpy.client.results import Changes, ObjectKind
from swarmpy.client.selection import TaskFilter
from swarmpy.client.service_wait import Watches, changes_or_raise, read_into_queue
from swarmpy.errors import Code
from swarmpy.model.workload.task import Task
from swarmpy.util.suppress import suppress_code


async def tasks_gone(
    client: Watches, service_ids: Collection[str], *, show: Callable[[int], None] = lambda left: None
) -> None:
    """Wait until these removed services have no tasks left.

    Args:
        show: called with the number of remaining tasks whenever it changes.
    """
    wanted = frozenset(service_ids)
    snapshot = partial(client.tasks.snapshot, TaskFilter(service_ids=tuple(wanted)))
    while wanted:
        tasks, revision = await snapshot()
        left = {task.id for task in tasks}
        with suppress_code(Code.COMPACTED):
            async with read_into_queue(client.watch(kinds=(ObjectKind.TASK,), since=revision), snapshot) as queue:
                show(len(left))
                while left:
                    before = len(left)
                    _update_remaining(left, changes_or_raise(await queue.get()), wanted)
                    if len(left) != before:
                        show(len(left))
            return


def _update_remaining(left: set[str], changes: Changes, wanted: frozenset[str]) -> None:
    for change in changes.changes:
        task = change.object
        if isinstance(task, Task) and task.service_id in wanted:
            if change.removed:
                left.discard(task.id)
            else:
                left.add(task.id)
