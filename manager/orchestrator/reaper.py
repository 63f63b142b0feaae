"""The control loop that deletes expired task rows and unused service versions."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Final

import structlog

from swarmpy.manager.orchestrator.history import can_be_removed, expired_tasks, tasks_in_slot, unused_versions
from swarmpy.manager.store.commit import Commit, RowChange
from swarmpy.manager.store.limits import MAX_CHANGES
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, NODES, SERVICE_VERSIONS, SERVICES, TASKS, T, Table
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, cluster_spec
from swarmpy.manager.store.watch import Watch, keep_watching
from swarmpy.model.cluster.cluster import Cluster, ClusterSpec
from swarmpy.model.cluster.node import Node, is_reachable
from swarmpy.model.states import TaskState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.slot_id import SlotId
from swarmpy.model.workload.task import Task

_YIELD_EVERY: Final = 100
_log = structlog.get_logger()

SlotKey = tuple[str, SlotId]


class TaskReaper:
    """Deletes expired rows as soon as they are found, in batches of up to 200."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._slots: set[SlotKey] = set()
        self._services: set[str] = set()
        self._needs_full_scan = False

    async def run(self) -> None:
        """Run until cancelled. Propagates the store's error when this manager loses leadership."""
        await keep_watching("reaper", self._store, self._reap_loop, CLUSTERS, NODES, SERVICES, TASKS)

    async def _reap_loop(self, watch: Watch) -> None:
        self._slots.clear()
        view = self._store.view()
        self._services = {service.id for service in view.all(SERVICES)}
        self._services.update(version.service_id for version in view.all(SERVICE_VERSIONS))
        self._needs_full_scan = True
        while True:
            while self._slots or self._services or self._needs_full_scan:
                await self._scan_all_slots()
                await self._reap_slots(watch)
                await self._reap_versions(watch)
            self._handle_commits([await watch.next(), *watch.drain()])

    async def _scan_all_slots(self) -> None:
        """If a full scan was requested, queue every slot that may have tasks to delete."""
        if not self._needs_full_scan:
            return
        self._needs_full_scan = False
        tasks = list(self._store.view().all(TASKS))
        for start in range(0, len(tasks), _YIELD_EVERY * 10):
            for task in tasks[start : start + _YIELD_EVERY * 10]:
                if not task.is_wanted:
                    self._slots.add((task.service_id, task.slot_id))
            await asyncio.sleep(0)

    def _handle_commits(self, commits: Iterable[Commit]) -> None:
        for commit in commits:
            for task_change in commit.changes_to(TASKS):
                self._task_changed(task_change)
            for service_change in commit.changes_to(SERVICES):
                self._service_changed(service_change)
            for node_change in commit.changes_to(NODES):
                self._node_changed(node_change)
            for cluster_change in commit.changes_to(CLUSTERS):
                if _history_limit(cluster_change.before) != _history_limit(cluster_change.after):
                    self._needs_full_scan = True

    def _task_changed(self, change: RowChange[Task]) -> None:
        before, task = change.before, change.after
        if task is None:
            if before is not None:
                self._queue_version_cleanup(before)
        elif task.state.is_stopped or task.desired_state is TaskState.REMOVE:
            if before is None or (before.state, before.desired_state) != (task.state, task.desired_state):
                self._slots.add((task.service_id, task.slot_id))  # this task may now be deletable
        elif before is None and self._store.view().count(TASKS, "slot", task.slot_key) > 1:
            self._slots.add((task.service_id, task.slot_id))  # a new task may push the oldest out of the history
        elif before is not None and task.continues and task.pid != before.pid:
            self._slots.add((task.service_id, task.slot_id))  # its predecessor's files are no longer awaited

    def _queue_version_cleanup(self, task: Task) -> None:
        """Queue a version cleanup if the deleted task belonged to an old version or to a removed service."""
        service = self._store.view().get(SERVICES, task.service_id)
        if service is None or task.spec_version < service.spec_version - 1:
            self._services.add(task.service_id)

    def _service_changed(self, change: RowChange[Service]) -> None:
        before, service = change.before, change.after
        if before is None or service is None or before.spec_version != service.spec_version:
            self._services.add(change.id)
        elif before.update_status.state != service.update_status.state:
            # Task history kept for an update can be deleted when the update ends.
            for task in self._store.view().find(TASKS, "service_id", service.id):
                if task.state.is_stopped:
                    self._slots.add((task.service_id, task.slot_id))

    def _node_changed(self, change: RowChange[Node]) -> None:
        if not is_reachable(change.after):
            for task in self._store.view().find(TASKS, "node_id", change.id):
                if not task.is_wanted:
                    self._slots.add((task.service_id, task.slot_id))

    async def _reap_slots(self, watch: Watch) -> None:
        keys, self._slots = sorted(self._slots), set()
        to_delete: list[str] = []
        for count, (service_id, slot) in enumerate(keys, 1):
            to_delete += [task.id for task in self._expired_in_slot(service_id, slot)]
            if count % _YIELD_EVERY == 0:
                await asyncio.sleep(0)
            if len(to_delete) >= MAX_CHANGES or count == len(keys):
                await self._delete(TASKS, to_delete)
                self._handle_commits(watch.drain())
                to_delete = []

    def _expired_in_slot(self, service_id: str, slot_id: SlotId) -> list[Task]:
        view = self._store.view()
        tasks = tasks_in_slot(view, service_id, slot_id)
        service = view.get(SERVICES, service_id)

        def get_node(node_id: str) -> Node | None:
            return view.get(NODES, node_id)

        if service is None:
            return [task for task in tasks if can_be_removed(task, get_node)]
        return expired_tasks(tasks, service, history_limit(view), get_node)

    async def _reap_versions(self, watch: Watch) -> None:
        service_ids, self._services = sorted(self._services), set()
        to_delete: list[str] = []
        for count, service_id in enumerate(service_ids, 1):
            to_delete += await self._unused_versions_of(service_id)
            if to_delete and (len(to_delete) >= MAX_CHANGES or count == len(service_ids)):
                await self._delete(SERVICE_VERSIONS, to_delete)
                to_delete = []
            self._handle_commits(watch.drain())
        if to_delete:
            await self._delete(SERVICE_VERSIONS, to_delete)

    async def _unused_versions_of(self, service_id: str) -> list[str]:
        view = self._store.view()
        versions = list(view.find(SERVICE_VERSIONS, "service_id", service_id))
        if len(versions) <= 1 and view.get(SERVICES, service_id) is not None:
            return []
        tasks = list(view.find(TASKS, "service_id", service_id))
        in_use: set[int] = set()
        for start in range(0, len(tasks), _YIELD_EVERY * 10):
            in_use.update(task.spec_version for task in tasks[start : start + _YIELD_EVERY * 10])
            await asyncio.sleep(0)
        service = self._store.view().get(SERVICES, service_id)
        return [version.id for version in unused_versions(service, versions, in_use)]

    async def _delete(self, table: Table[T], row_ids: Sequence[str]) -> None:
        """Delete the rows with these ids that are still there."""
        for start in range(0, len(row_ids), MAX_CHANGES):
            rows = await self._store.update(partial(_delete_existing, table, row_ids[start : start + MAX_CHANGES]))
            _log.debug("reaped", table=table.name, rows=rows)


def _delete_existing(table: Table[T], row_ids: Sequence[str], tx: Transaction) -> int:
    existing = [row_id for row_id in row_ids if tx.get(table, row_id) is not None]
    for row_id in existing:
        tx.delete(table, row_id)
    return len(existing)


def history_limit(view: StoreView) -> int:
    """Return the cluster's task history limit per slot."""
    return cluster_spec(view).task_history_limit


def _history_limit(cluster: Cluster | None) -> int:
    return ClusterSpec().task_history_limit if cluster is None else cluster.spec.task_history_limit
