"""Waiting for a service to converge and for tasks to be removed. This works with managers of any release."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection
from functools import partial
from typing import TYPE_CHECKING, Final

from swarmpy.client.progress import Progress
from swarmpy.client.results import Changes, ObjectKind
from swarmpy.client.selection import TaskFilter
from swarmpy.client.service_wait import COMPLETION_TIMEOUT_S as COMPLETION_TIMEOUT_S
from swarmpy.client.service_wait import LEADER_CHECK_INTERVAL_S as LEADER_CHECK_INTERVAL_S
from swarmpy.client.service_wait import PROGRESS_TIMEOUT_S, ServiceWait, Watches, changes_or_raise, read_into_queue
from swarmpy.errors import Code
from swarmpy.model import features
from swarmpy.model.task import Task
from swarmpy.suppress import suppress_code

if TYPE_CHECKING:
    from swarmpy.legacy.convergence import Convergence
    from swarmpy.model.cluster import Cluster
    from swarmpy.model.service import Service

PATIENCE_S: Final = PROGRESS_TIMEOUT_S
"""The former name of `PROGRESS_TIMEOUT_S`."""


def service_wait_type(cluster: Cluster) -> type[ServiceWait]:
    """Return the class that waits for services in this swarm, which depends on the swarm's feature level.

    The feature level never falls, so the choice holds for a whole command.
    """
    if cluster.feature_level >= features.ALL_VERDICTS:
        return ServiceWait
    from swarmpy.legacy.waiting import MonitoredWait

    return MonitoredWait


async def converge(
    client: Watches,
    service: Service,
    *,
    monitor_s: float,
    show: Callable[[Progress], None],
    rollback: bool = False,
    patience_s: float = PROGRESS_TIMEOUT_S,
    until: Callable[[Progress], bool] = lambda progress: False,
    now: float = math.inf,
) -> Progress:
    """Wait for a service that was just created or updated, as `follow` does. Kept for compatibility."""
    from swarmpy.legacy.convergence import Convergence

    state = Convergence(service, rollback=rollback, now=now)
    return await follow(client, state, monitor_s=monitor_s, show=show, patience_s=patience_s, until=until)


async def follow(
    client: Watches,
    state: Convergence,
    *,
    monitor_s: float,
    show: Callable[[Progress], None],
    patience_s: float = PROGRESS_TIMEOUT_S,
    until: Callable[[Progress], bool] = lambda progress: False,
) -> Progress:
    """Wait until the managers have decided whether a service's new version is good.

    If the managers store no such decision, wait until `monitor_s` passes without a failure.

    This function is kept for compatibility.
    """
    from swarmpy.legacy.waiting import wait_until_stable

    return await wait_until_stable(client, state, monitor_s, show, until, patience_s)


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
