"""The control loop that records which node holds each replica's volume data (its volume claims).

A claim is deleted when a user has removed its volume.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Sequence, Set
from functools import partial
from typing import Final

import msgspec
import structlog

from swarmpy.manager.store.commit import Commit
from swarmpy.manager.store.limits import MAX_CHANGES
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NODES, SERVICE_VERSIONS, SERVICES, TASKS, VOLUME_CLAIMS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.store.watch import Watch, keep_watching
from swarmpy.manager.volumes import transitions
from swarmpy.manager.volumes.affinity import affinity_of
from swarmpy.manager.volumes.groups import volume_group
from swarmpy.manager.volumes.location import claims_by, implied_claims, is_orphaned, sibling_claims
from swarmpy.manager.volumes.reports import depends_on_other_nodes, rejoined_host, with_reports
from swarmpy.manager.volumes.sent_directories import SentDirectoryRecorder
from swarmpy.manager.volumes.single_writers import mark_remote_databases
from swarmpy.manager.volumes.users import active_transfer
from swarmpy.model.cluster.node import is_reachable
from swarmpy.model.states import TaskState
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.volume_claim import VolumeClaim, claim_id
from swarmpy.model.storage.volume_copy import VolumeCopy, VolumeReport
from swarmpy.model.workload.service import DataLeftBehind
from swarmpy.model.workload.task import Task

MAX_ORPHANS_PER_NODE: Final = 1000
"""The maximum number of claims per node that belong to removed services or to deleted tasks' non-local paths.

Above the limit, the claims on non-local paths are deleted first, and then the oldest claims.
"""


_log = structlog.get_logger()


class VolumeClaimRecorder:
    """The control loop that records where each replica's data is, from tasks that ran and workers' volume reports.

    A worker reports a new volume before the status of the task that uses it. Without a report, as from a node that is
    down, volumes are assumed to be local and to exist.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._volumes: dict[str, VolumeReport] = {}
        self._sent_directories = SentDirectoryRecorder(store, self._volumes)
        self._running_tasks: dict[str, Set[str]] = {}
        self._dependent_nodes: set[str] = set()  # the nodes whose claims depend on other nodes' reports
        self._tasks: set[str] = set()
        self._nodes: set[str] = set()
        self._has_work = asyncio.Event()

    def set_volumes(self, node_id: str, report: VolumeReport | None) -> None:
        """Set the local volumes of a node; None if they are unknown."""
        if report is None:
            self._volumes.pop(node_id, None)
            self._running_tasks.pop(node_id, None)
            return
        before, self._volumes[node_id] = self._volumes.get(node_id), report
        self._sent_directories.handle_report(before, report)
        if report.copies.keys() - (before.copies.keys() if before else ()):
            # The node may have turned a running task's anonymous volume into a named one. That does not change the
            # stored task, so check the running tasks again.
            view = self._store.view()
            running = (task for task in view.find(TASKS, "node_id", node_id) if task.state is TaskState.RUNNING)
            self._tasks.update(task.id for task in running if task.is_wanted and _has_local_mounts(view, task))
        self._nodes.update((node_id, *self._dependent_nodes))
        self._has_work.set()

    def set_running_tasks(self, node_id: str, task_ids: Set[str]) -> None:
        """Set the tasks that a node runs as it connects. In a restored swarm, the stored statuses may be outdated."""
        self._running_tasks[node_id] = task_ids

    def reported_copy(self, node_id: str, name: str, transfer_id: str = "") -> VolumeCopy | None:
        """Return a volume from its node's latest report. With `transfer_id`, only if that transfer has filled it."""
        report = self._volumes.get(node_id)
        if report is None or (copy := report.copies.get(name)) is None:
            return None
        return copy if transfer_id in ("", copy.transfer_id) else None

    def nodes_with(self, name: str) -> set[str]:
        """Return the ids of the nodes that have files in the volume `name`.

        If the volume is empty everywhere, return all nodes that have it.
        """
        copies = {node_id: report.copies[name] for node_id, report in self._volumes.items() if name in report.copies}
        return {node_id for node_id, copy in copies.items() if not copy.is_empty} or set(copies)

    async def run(self) -> None:
        """Record claims until cancelled."""
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._watch_store())
                group.create_task(self._write())
                group.create_task(self._sent_directories.run())
                mark = partial(mark_remote_databases, self._store)
                group.create_task(keep_watching("databases", self._store, mark, SERVICES, VOLUME_CLAIMS))
        finally:
            self._volumes.clear()
            self._running_tasks.clear()

    async def _watch_store(self) -> None:
        await keep_watching("volume claims", self._store, self._handle_commits, NODES, SERVICES, TASKS, VOLUME_CLAIMS)

    async def _handle_commits(self, watch: Watch) -> None:
        self._queue_all()
        while True:
            self._handle_commit(await watch.next())
            if self._tasks or self._nodes:
                self._has_work.set()

    def _queue_all(self) -> None:
        view = self._store.view()
        services = {version.service_id for version in view.all(SERVICE_VERSIONS) if mounts_of(version.task).local}
        self._tasks.update(task.id for service_id in services for task in view.find(TASKS, "service_id", service_id))
        self._nodes.update(claim.node_id for claim in view.all(VOLUME_CLAIMS))
        self._has_work.set()

    def _handle_commit(self, commit: Commit) -> None:
        view = self._store.view()
        for task_change in commit.changes_to(TASKS):
            before, task = task_change.before, task_change.after
            if task is None:
                if before is not None and _has_local_mounts(view, before):
                    self._nodes.add(before.node_id)
            elif task.state >= TaskState.STARTING and _has_local_mounts(view, task):
                self._tasks.add(task.id)
        for node_change in commit.changes_to(NODES):
            if not is_reachable(node_change.after):
                self._nodes.update((node_change.id, *self._dependent_nodes))
        for claim_change in commit.changes_to(VOLUME_CLAIMS):
            if claim_change.before is not None and claim_change.before.is_left_behind:
                self._nodes.add(claim_change.before.node_id)
            if (claim := claim_change.after) is not None and self._with_volume_state(claim) != claim:
                self._nodes.add(claim.node_id)  # a transfer or a user changed the claim, so check it again
        for service_change in commit.changes_to(SERVICES):
            old, new = service_change.before, service_change.after
            if old and new and new.has_added_volumes and old.sent_directories != new.sent_directories:
                # Its running tasks may have gained the volume of a sent directory, which changes no stored task.
                self._tasks.update(task.id for task in view.find(TASKS, "service_id", new.id) if task.is_wanted)
            if service_change.before is not None and service_change.after is None:
                claims = claims_by(view, "service", service_change.before.name.casefold())
                self._nodes.update(claim.node_id for claim in claims)

    async def _write(self) -> None:
        while True:
            await self._has_work.wait()
            self._has_work.clear()
            while self._tasks:
                await self._record([self._tasks.pop() for _ in range(min(len(self._tasks), MAX_CHANGES))])
                await asyncio.sleep(0)
            while self._nodes and not self._tasks:
                await self._check_node(self._nodes.pop())
                await asyncio.sleep(0)

    async def _record(self, task_ids: Iterable[str]) -> None:
        """Store the claims of tasks, and report each task that started without its slot's data."""
        view = self._store.view()
        claims: list[VolumeClaim] = []
        moves: list[tuple[str, DataLeftBehind]] = []
        left: list[VolumeClaim] = []
        displaced: list[VolumeClaim] = []
        without_image: list[VolumeClaim] = []
        tasks = (task for task_id in task_ids if (task := view.get(TASKS, task_id)) is not None)
        for task in sorted(tasks, key=lambda task: task.created_at):
            implied = list(implied_claims(view, task))
            new = [claim for claim in implied if transitions.is_unrecorded(view, claim)]
            without_image += (claim for claim in implied if transitions.lacks_image(view, claim))
            claims += (self._with_copy(view, task, claim) for claim in new)
            if new and task.volume_warning and (lacking := _lacking_data(view, task, new[0].service)):
                left += map(self._with_volume_state, lacking)
                displaced += map(self._with_volume_state, _displaced_claims(view, task, lacking))
                moves.append((task.service_id, _move(task, lacking[0], new[0].node_name)))
        # Mark the old claims before storing the new claims. After a leader change in between, the opposite order would
        # leave the next leader unable to tell that the task has moved.
        await self._store.update_each(displaced, transitions.supersede)
        await self._store.update_each(left, transitions.leave_behind)
        await self._store.update_each(claims, transitions.record)
        await self._store.update_each(without_image, transitions.record_image)
        for service_id, move in moves:  # one transaction each, so that each is an event
            _log.warning("data_left_behind", service=service_id, **msgspec.structs.asdict(move))
            await self._store.update(partial(_report, service_id, move))
        view = self._store.view()
        for claim in claims:
            self._nodes.update(
                other.node_id for other in sibling_claims(view, claim) if view.get(NODES, other.node_id) is None
            )

    async def _check_node(self, node_id: str) -> None:
        """Update a node's claims to match its volumes, and delete obsolete claims."""
        view = self._store.view()
        claims = claims_by(view, "node_id", node_id)
        outdated = [claim for claim in claims if self._with_volume_state(claim) != claim]
        running = self._running_tasks.get(node_id, ())
        await self._store.update_each(
            outdated, partial(transitions.apply_reports, self._volumes, running_tasks=running)
        )
        view = self._store.view()
        claims = claims_by(view, "node_id", node_id)
        await self._store.update_each(
            [claim for claim in claims if rejoined_host(view, claim, self._volumes)], self._follow
        )
        await self._store.update_each(_obsolete_claims(self._store.view(), node_id), transitions.forget)
        view = self._store.view()
        if any(depends_on_other_nodes(view, claim) for claim in claims_by(view, "node_id", node_id)):
            self._dependent_nodes.add(node_id)
        else:
            self._dependent_nodes.discard(node_id)

    def _follow(self, tx: Transaction, claim: VolumeClaim) -> None:
        stored = tx.get(VOLUME_CLAIMS, claim.id)
        if stored is not None and (host := rejoined_host(tx, stored, self._volumes)) is not None:
            transitions.hand_over(tx, claim.source, claim.node_id, host, stored.copy)
            # A directory has no identity, but the volume proves that this is the same machine.
            directories = {
                other.source
                for other in claims_by(tx, "node_id", claim.node_id)
                if other.is_node_data and other.has_data and other.owner == claim.owner
            }
            for directory in sorted(directories):
                transitions.hand_over(tx, directory, claim.node_id, host)

    def _with_volume_state(self, claim: VolumeClaim) -> VolumeClaim:
        return with_reports(self._store.view(), claim, self._volumes)

    def _with_copy(self, view: StoreView, task: Task, claim: VolumeClaim) -> VolumeClaim:
        """Return a new task's claim, with the identity of the volume copy that the task has run on.

        If the node reports no copy, use the copy of the slot's previous task, since the disk may have failed after the
        task started. This applies even if that copy is already marked as missing, because a node's volumes may be
        checked before its tasks.
        """
        reported, stored = self._with_volume_state(claim), view.get(VOLUME_CLAIMS, claim.id)
        if reported.copy is not None or stored is None or stored.is_superseded or _ran_without(view, task, stored):
            return reported
        return self._with_volume_state(msgspec.structs.replace(claim, copy=stored.copy))


def _has_local_mounts(view: StoreView, task: Task) -> bool:
    version = view.get(SERVICE_VERSIONS, task.service_version_id) if task.slot and task.node_id else None
    return version is not None and bool(mounts_of(version.task).local)


def _ran_without(view: StoreView, task: Task, claim: VolumeClaim) -> bool:
    """Return whether a task was allowed to start, with a warning, although the claim's data was missing."""
    is_warned = claim.is_missing and bool(task.volume_warning)
    return is_warned and claim not in affinity_of(view, task, as_of=task.created_at).binding


def _lacking_data(view: StoreView, task: Task, service: str) -> list[VolumeClaim]:
    """Return claims on the data that a task has started without, because that data is on another node.

    Each claim is marked as left behind. It is also assigned to the task's slot, since the data may have been inherited
    from a removed service or from another slot.
    """
    return [
        msgspec.structs.replace(
            claim,
            id=claim_id(service, task.slot, claim.node_id, claim.source),
            service=service,
            slot=task.slot,
            left_at=task.created_at,
        )
        for claim in affinity_of(view, task, as_of=task.created_at).left_behind(task.node_id)
    ]


def _displaced_claims(view: StoreView, task: Task, lacking: Iterable[VolumeClaim]) -> list[VolumeClaim]:
    """Return other slots' claims on the shared data that `task` has left, if those slots should follow the task."""
    version = view.get(SERVICE_VERSIONS, task.service_version_id)
    group = None if version is None else volume_group(view, version)
    return [] if group is None else [other for claim in lacking for other in group.displaced_with(claim)]


def _move(task: Task, left: VolumeClaim, node_name: str) -> DataLeftBehind:
    return DataLeftBehind(
        task_id=task.id, slot=task.slot, source=left.source, old_node=left.node_name, new_node=node_name
    )


def _obsolete_claims(view: StoreView, node_id: str) -> Sequence[VolumeClaim]:
    """Return a node's volume claims that can be deleted.

    A claim on a deleted volume is kept while its task is still stored, since the claim would be derived from that task
    again. A pinned claim is also kept while a transfer of its volume is in progress. A claim on a removed node is kept
    until a user has acknowledged that the data was left behind.
    """
    claims = claims_by(view, "node_id", node_id)
    if view.get(NODES, node_id) is None:
        superseded = (c for c in claims if any(other.used_at > c.used_at for other in sibling_claims(view, c)))
        return [*(c for c in claims if is_orphaned(view, c)), *(c for c in superseded if not c.is_left_behind)]
    void = [claim for claim in claims if claim.is_void and view.get(TASKS, claim.task_id) is None]
    void = [claim for claim in void if not (claim.is_pinned and active_transfer(view, claim.source))]
    if len(claims) <= MAX_ORPHANS_PER_NODE:
        return void
    orphans = [
        claim
        for claim in claims
        if not claim.is_void
        and (
            is_orphaned(view, claim)
            or (claim.is_directory and not claim.is_node_data and view.get(TASKS, claim.task_id) is None)
        )
    ]
    orphans.sort(key=lambda claim: (claim.is_node_data or not claim.is_directory, claim.used_at))
    return void + orphans[:-MAX_ORPHANS_PER_NODE]


def _report(service_id: str, move: DataLeftBehind, tx: Transaction) -> None:
    service = tx.get(SERVICES, service_id)
    if service is not None:
        tx.update(SERVICES, msgspec.structs.replace(service, data_left_behind=move))
