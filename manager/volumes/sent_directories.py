"""The leader's record of sent directories; see `swarmpy/model/storage/sent_directories.py`."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterator, Mapping, Sequence
from functools import partial

from msgspec.structs import replace

from swarmpy.manager.store.commit import Commit
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, NODES, SECRETS, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.manager.store.watch import Watch, keep_watching
from swarmpy.manager.volumes.location import claims_by
from swarmpy.model.spec.backup_policy import BackupMode
from swarmpy.model.spec.payloads import ARCHIVE_LABEL, WRITABLE_ARCHIVE, archives, split_payload_id
from swarmpy.model.spec.service_spec import FileReference
from swarmpy.model.states import TaskState, VolumeAffinity
from swarmpy.model.storage.mounts import is_single_replica, local_mounts
from swarmpy.model.storage.sent_directories import ROOT_LABEL, SentDirectory, is_within, with_sent_volumes
from swarmpy.model.storage.unsaved_files import MAX_PATH_LENGTH
from swarmpy.model.storage.volume_copy import VolumeReport
from swarmpy.model.workload.service import Service, ServiceVersion, version_id
from swarmpy.model.workload.task import Task


def record_sent_directories(
    tx: Transaction, service: Service, reports: Mapping[str, VolumeReport] | None = None
) -> Service:
    """Update the sent directories of a service's versions in use, and return the service for the caller to store.

    Args:
        reports: the volumes of the connected nodes, by node id.
    """
    if not service.sent_directories and not archives(service.spec.task.container):
        return service
    tasks = [task for task in tx.find(TASKS, "service_id", service.id) if task.is_wanted]
    current_id = version_id(service.id, service.spec_version)
    known = {(directory.target, directory.root): directory for directory in service.sent_directories}
    recorded = service.sent_directories
    for key in (*sorted({task.service_version_id for task in tasks} - {current_id}), current_id):
        if (version := tx.get(SERVICE_VERSIONS, key)) is None:
            continue
        described = tuple(_describe(tx, service, version))
        recorded = tuple(
            _with_data(tx, service, tasks, directory, known.get((directory.target, directory.root)), reports or {})
            for directory in described
        )
        task = with_sent_volumes(version.task, service.stack, recorded)
        if (described, task) != (version.sent_directories, version.task):
            tx.update(SERVICE_VERSIONS, replace(version, sent_directories=described, task=task))
    return replace(service, sent_directories=recorded)


def _describe(view: StoreView, service: Service, version: ServiceVersion) -> Iterator[SentDirectory]:
    """Yield a version's sent directories. Their roots and modification times do not change once they are set."""
    known = {directory.target: directory for directory in version.sent_directories}
    for target, parts in archives(version.task.container).items():
        secret = view.get(SECRETS, split_payload_id(parts[0].payload)[0])
        labels = secret.spec.labels if secret is not None else {}
        directory = known.get(target) or SentDirectory(
            target,
            labels.get(ARCHIVE_LABEL, ""),
            read_only=parts[0].mode != WRITABLE_ARCHIVE,
            modified_at=_modification_time(view, service, version, parts),
        )
        if held := next((old for old in service.sent_directories if old.is_held and old.target == target), None):
            # The directory or the stack file may have moved. Another volume would hide the data.
            directory = directory if directory.root else replace(directory, path=held.path, root=held.root)
        if not directory.root and service.stack:
            directory = replace(directory, root=_choose_root(view, service, directory, labels.get(ROOT_LABEL, "")))
        yield directory


def _choose_root(view: StoreView, service: Service, directory: SentDirectory, outer: str) -> str:
    """Return the path whose volume keeps a directory. `outer` is the writable directory that the client found above it.

    A path stays in the volume in which the stack has it, since another one would lack its data.
    """
    others = (service, *view.find(SERVICES, "stack", service.stack))
    written = [known for other in others for known in other.sent_directories if known.root and not known.read_only]
    for path in (directory.path, outer) if is_within(directory.path, outer) else (directory.path,):
        if root := next((known.root for known in written if known.path == path), ""):
            return root
    return outer if is_within(directory.path, outer) else "" if directory.read_only else directory.path


def _modification_time(
    view: StoreView, service: Service, version: ServiceVersion, parts: Sequence[FileReference]
) -> int:
    """Return the time that the same files have in the stack's tasks, or else a new one, which HTTP caches notice."""
    payloads, earliest = [part.payload for part in parts], math.ceil(version.created_at)
    for other in (service, *(view.find(SERVICES, "stack", service.stack) if service.stack else ())):
        in_use = {task.spec_version for task in view.find(TASKS, "service_id", other.id) if task.is_wanted}
        in_use.add(version.number - 1 if other.id == service.id else other.spec_version)
        for known in filter(None, (view.get(SERVICE_VERSIONS, version_id(other.id, n)) for n in sorted(in_use))):
            sent = archives(known.task.container)
            for directory in known.sent_directories:
                if [part.payload for part in sent[directory.target]] == payloads:
                    return directory.modified_at
                if sent[directory.target][0].source == parts[0].source:
                    earliest = max(earliest, directory.modified_at + 1)
    return earliest


def _with_data(
    view: StoreView,
    service: Service,
    tasks: Sequence[Task],
    directory: SentDirectory,
    known: SentDirectory | None,
    reports: Mapping[str, VolumeReport],
) -> SentDirectory:
    """Return a directory with the nodes that have data in it, and with whether the service mounts its volume."""
    spec = service.spec
    if not directory.root or spec.task.placement.volume_affinity is VolumeAffinity.NONE:
        return directory
    volume, known = directory.volume(service.stack), known or directory
    written = {key: path for key, path in known.written.items() if key not in reports and view.get(NODES, key)}
    for node_id, report in reports.items():
        found = report.copies[volume].written if volume in report.copies else ()
        paths = (directory.path_in_task(path.removeprefix("/")) for path in found)
        if path := next((path for path in paths if path and path.isprintable()), ""):
            written[node_id] = known.written.get(node_id, path[: 2 * MAX_PATH_LENGTH])
    nodes = {task.node_id for task in tasks}
    is_with_data = len(nodes) == 1 and nodes <= written.keys()
    if not is_with_data and not known.is_held and directory.path == directory.root:
        # A new service, also after `stack rm`, starts where the data is.
        claimed = {claim.node_id for claim in claims_by(view, "volume", volume) if claim.has_data}
        is_with_data = bool(claimed) and not nodes and not service.sent_directories
    # A backup policy can have no other purpose, and a restore needs the mount before the volume has data.
    is_backed_up = spec.backup is not None and spec.backup.mode is not BackupMode.DUMP and not local_mounts(spec.task)
    is_with_data |= is_backed_up and is_single_replica(spec) and not directory.read_only
    is_held = known.is_held or (is_with_data and not spec.mode.kind.is_global)
    is_acknowledged = known.is_acknowledged and is_held == known.is_held
    return replace(directory, written=written, is_held=is_held, is_acknowledged=is_acknowledged)


def preferred_nodes(view: StoreView, version: ServiceVersion, task: Task) -> set[str]:
    """Return the nodes on which a task would see what other tasks have written in its sent directories.

    Its predecessor may be writing a file that no node has reported yet. A single replica's first task joins the other
    services that mount the directory.
    """
    service = view.get(SERVICES, version.service_id)
    roots = {directory.root for directory in version.sent_directories if directory.root}
    if service is None or not roots or task.pinned_to or version.task.placement.volume_affinity is VolumeAffinity.NONE:
        return set()
    earlier = [other for other in view.find(TASKS, "slot", task.slot_key) if other.node_id]
    if earlier and not service.spec.mode.kind.is_job:
        last = max(earlier, key=lambda other: other.created_at)
        # Of the replicas on one node, only the first stays, so that an update still spreads the others.
        neighbors = (other for other in view.find(TASKS, "service_id", service.id) if other.node_id == last.node_id)
        is_spare = any(other.is_wanted and other.slot < task.slot for other in neighbors)
        is_moved = any(move.slot == task.slot for move in service.moves)
        return set() if is_spare or is_moved or last.state is TaskState.REJECTED else {last.node_id}
    if not is_single_replica(service.spec):
        return set()
    with_data, with_tasks = set[str](), set[str]()
    for other in view.find(SERVICES, "stack", service.stack):
        for directory in (directory for directory in other.sent_directories if directory.root in roots):
            with_data.update(directory.written)
            with_tasks.update(peer.node_id for peer in view.find(TASKS, "service_id", other.id) if peer.is_wanted)
    return with_data or with_tasks - {""}


class SentDirectoryRecorder:
    """The control loop that keeps `Service.sent_directories` in step with the nodes' volume reports."""

    def __init__(self, store: Store, reports: Mapping[str, VolumeReport]) -> None:
        self._store, self._reports = store, reports
        self._service_ids: set[str] = set()
        self._has_work = asyncio.Event()

    def handle_report(self, before: VolumeReport | None, report: VolumeReport) -> None:
        if before is None or _written(before) != _written(report):
            self._queue_all()

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            tables = (CLUSTERS, NODES, SERVICES, TASKS)
            group.create_task(keep_watching("sent directories", self._store, self._handle_commits, *tables))
            while True:
                await self._has_work.wait()
                self._has_work.clear()
                while self._service_ids:
                    await self._store.update(partial(self._record, self._service_ids.pop()))

    async def _handle_commits(self, watch: Watch) -> None:
        self._queue_all()
        while True:
            self._handle_commit(await watch.next())

    def _handle_commit(self, commit: Commit) -> None:
        if any(commit.changes_to(CLUSTERS)) or any(change.after is None for change in commit.changes_to(NODES)):
            self._queue_all()
        view = self._store.view()
        for change in commit.changes_to(SERVICES):
            if change.after is not None and change.after.sent_directories:
                self._queue(change.id)
        for service_id in {change.after.service_id for change in commit.changes_to(TASKS) if change.after is not None}:
            service = view.get(SERVICES, service_id)
            if service and any(directory.written and not directory.is_held for directory in service.sent_directories):
                self._queue(service_id)

    def _queue_all(self) -> None:
        for service in self._store.view().all(SERVICES):
            if archives(service.spec.task.container):
                self._queue(service.id)

    def _queue(self, service_id: str) -> None:
        self._service_ids.add(service_id)
        self._has_work.set()

    def _record(self, service_id: str, tx: Transaction) -> None:
        service = tx.get(SERVICES, service_id)
        if service is not None and (recorded := record_sent_directories(tx, service, self._reports)) != service:
            tx.update(SERVICES, recorded)


def _written(report: VolumeReport) -> dict[str, tuple[str, ...]]:
    return {name: copy.written for name, copy in report.copies.items() if copy.written}
