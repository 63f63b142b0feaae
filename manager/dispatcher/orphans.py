"""Marks tasks ORPHANED that will never report stopping, because their node was removed or has been down for a day."""

from __future__ import annotations

from functools import partial
from typing import Final

import msgspec

from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.model.cluster.clock_offsets import wait_start
from swarmpy.model.states import TaskState
from swarmpy.model.workload.absence import awaits_confirmation
from swarmpy.model.workload.task import Task
from swarmpy.util.clock import Clock, ClockJumpDetector

ORPHAN_AFTER_S: Final = 24 * 3600.0
SCAN_INTERVAL_S: Final = 60.0


class OrphanedTaskScanner:
    """Scans for orphaned tasks once a minute. `removed` holds deleted nodes that may still have tasks."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._clock = clock
        self._jumps = ClockJumpDetector(clock)
        self.removed: set[str] = set()

    def resync(self, view: StoreView) -> None:
        self.removed = {t.node_id for t in view.all(TASKS) if t.node_id} - {n.id for n in view.all(NODES)}

    async def run(self) -> None:
        """Scan until cancelled."""
        while True:
            await self._clock.sleep(SCAN_INTERVAL_S)
            now_s, jumped_at = self._clock.now(), self._jumps.last_jump_at()
            view = self._store.view()
            gone = [
                n
                for n in view.all(NODES)
                if n.is_down and wait_start(n.updated_at, jumped_at, now_s) < now_s - ORPHAN_AFTER_S
            ]
            lost = [task.id for node in gone for task in _unstopped_tasks(view, node.id) if _is_given_up(view, task)]
            left = self._tasks_on_removed_nodes(view)
            for task_ids, message in ((lost, "its node has been down for a day"), (left, "its node was removed")):
                await self._store.update_each(task_ids, partial(_mark_orphaned, now_s, message))

    def _tasks_on_removed_nodes(self, view: StoreView) -> list[str]:
        """Return the ids of the tasks on removed nodes that are no longer meant to run.

        Tasks that are still meant to run are left out, because the orchestrator would count them as failed if they were
        marked ORPHANED.
        """
        tasks = {node_id: _unstopped_tasks(view, node_id) for node_id in self.removed}
        self.removed = {node_id for node_id, node_tasks in tasks.items() if node_tasks}
        return [task.id for node_tasks in tasks.values() for task in node_tasks if not task.is_wanted]


def _is_given_up(view: StoreView, task: Task) -> bool:
    """Return whether a task whose node has been down for a day can be marked ORPHANED.

    That requires that the task is no longer meant to run, and that no admin has to confirm that its node is off.
    """
    service, node = view.get(SERVICES, task.service_id), view.get(NODES, task.node_id)
    return not task.is_wanted and not awaits_confirmation(service, task, node)


def _unstopped_tasks(view: StoreView, node_id: str) -> list[Task]:
    return [task for task in view.find(TASKS, "node_id", node_id) if not task.state.is_stopped]


def _mark_orphaned(now_s: float, message: str, tx: Transaction, task_id: str) -> None:
    task = tx.get(TASKS, task_id)
    if task is not None and not task.state.is_stopped:
        lost = msgspec.structs.replace(task, state=TaskState.ORPHANED, status_at=now_s, ready=False, message=message)
        tx.update(TASKS, lost)
