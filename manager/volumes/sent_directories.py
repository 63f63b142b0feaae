"""The leader's record of sent directories; see `swarmpy/model/storage/sent_directories.py`."""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Final, TypeAlias

from msgspec.structs import replace

from swarmpy.manager.store.commit import Commit
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import (
    CLUSTERS,
    NODES,
    PAYLOADS,
    SECRETS,
    SERVICE_VERSIONS,
    SERVICES,
    STACK_DEPLOYS,
    TASKS,
)
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView, cluster_level, get_cluster, services_in_stack
from swarmpy.manager.store.watch import Watch, keep_watching
from swarmpy.manager.volumes.location import claims_by
from swarmpy.model import features
from swarmpy.model.deploys.deploy_run import DeployPhase
from swarmpy.model.deploys.stack_deploy import DeployResult, StackDeploy
from swarmpy.model.spec.payloads import ARCHIVE_LABEL, WRITABLE_ARCHIVE, archives, split_payload_id
from swarmpy.model.spec.service_spec import FileReference, TaskSpec
from swarmpy.model.states import TaskState, VolumeAffinity
from swarmpy.model.storage.sent_directories import (
    ROOT_LABEL,
    SentDirectory,
    is_held_for_backups,
    merged_volumes,
    with_root,
    with_sent_volumes,
)
from swarmpy.model.storage.services.project_files import MountedFiles, mounted_files_of
from swarmpy.model.storage.unsaved_files import MAX_PATH_LENGTH
from swarmpy.model.storage.volume import PROJECT_PATH_LABEL
from swarmpy.model.storage.volume_copy import VolumeReport
from swarmpy.model.workload.helper_services import is_helper
from swarmpy.model.workload.service import Service, ServiceVersion, version_id
from swarmpy.model.workload.task import Task
from swarmpy.security.sealing import unseal
from swarmpy.util.archive.file_tree import is_directory_archive

_BATCH_SIZE: Final = 20
"""How many services share one scan of their stack. Each may change a few rows, and the event loop runs in between."""
StackFiles: TypeAlias = Sequence[tuple[Service, MountedFiles]]


def record_sent_directories(
    tx: Transaction,
    service: Service,
    reports: Mapping[str, VolumeReport] | None = None,
    *,
    is_rollback: bool = False,
    stack_files: StackFiles | None = None,
) -> Service:
    """Update the sent directories of a service's versions in use, and return the service for the caller to store.

    Args:
        reports: the volumes of the connected nodes, by node id.
        is_rollback: the current version is new, and restores an earlier one.
        stack_files: the result of `_stack_files`, if the caller has it.
    """
    if not service.sent_directories and not archives(service.spec.task.container):
        return service
    tasks = [task for task in tx.find(TASKS, "service_id", service.id) if task.is_wanted]
    earlier = {task.spec_version for task in tasks} | {service.release.stable_version}
    numbers = (service.spec_version, *sorted(earlier - {service.spec_version}))
    known = {(directory.target, directory.root): directory for directory in service.sent_directories}
    recorded, merged, returned = service.sent_directories, list[MountedFiles](), set[int]()
    for version in filter(None, (tx.get(SERVICE_VERSIONS, version_id(service.id, number)) for number in numbers)):
        described = tuple(_describe(tx, service, version, is_rollback=is_rollback))
        if version.number == service.spec_version:
            merged = _files_to_merge(tx, service, list(mounted_files_of(version.task, described)), stack_files)
        if cluster_level(tx) >= features.DATA_RULES:  # COMPAT(0.11.0)
            described = tuple(_with_outdated(version.task, directory, merged) for directory in described)
        were_outdated = {directory.target for directory in version.sent_directories if directory.is_outdated}
        with_data = tuple(
            _with_data(tx, service, version, directory, known.get((directory.target, directory.root)), reports or {})
            for directory in described
        )
        if any(found.is_held and not found.is_outdated and found.target in were_outdated for found in with_data):
            returned.add(version.number)
        recorded = with_data if version.number == service.spec_version else recorded
        task = with_sent_volumes(version.task, service.stack, with_data)
        if (described, task) != (version.sent_directories, version.task):
            tx.update(SERVICE_VERSIONS, replace(version, sent_directories=described, task=task))
    if returned and _has_merged_nothing(tx, service):
        returned.clear()
    stale = (task.id for task in tasks if task.spec_version in returned or task.id in service.stale_tasks)
    return replace(service, sent_directories=recorded, stale_tasks=tuple(sorted(stale)))


def _has_root(service: Service) -> bool:
    return any(directory.root for directory in service.sent_directories)


def _stack_files(view: StoreView, stack: str) -> StackFiles:
    """Return a stack's services with the files that they keep in its volumes."""
    return [
        (service, _ranked(view, service, files))
        for service in services_in_stack(view, stack)
        if _has_root(service) and not is_helper(service.name)
        for files in mounted_files_of(service.spec.task, service.sent_directories)
    ]


def other_files(view: StoreView, service: Service, stack_files: StackFiles | None = None) -> StackFiles:
    """Return the `_stack_files` of the other services in a service's stack."""
    stack_files = _stack_files(view, service.stack) if stack_files is None else stack_files
    return [(other, files) for other, files in stack_files if other.id != service.id]


def _ranked(view: StoreView, service: Service, files: MountedFiles) -> MountedFiles:
    """Rank a failed deploy's files last if their service is new or a job, which no rollback changes."""
    if service.spec_version > 1 and not service.spec.mode.is_one_off:
        return files
    for deploy in view.find(STACK_DEPLOYS, "stack", service.stack):
        is_applying = deploy.is_active and deploy.run is not None and deploy.run.phase is DeployPhase.APPLYING
        is_kept = (is_applying or deploy.result is DeployResult.SUCCEEDED) and not deploy.is_undone
        if is_kept and deploy.number >= files.directory.deploy:
            return files
    return files._replace(directory=replace(files.directory, deploy=0, is_undone=True))


def _files_to_merge(
    view: StoreView, service: Service, current: Sequence[MountedFiles], stack_files: StackFiles | None
) -> list[MountedFiles]:
    """Return those files of a service's current version that its volumes are meant to have."""
    others = [files for _, files in other_files(view, service, stack_files)] if current else []
    return [files for files in current if not any(map(_ranked(view, service, files).yields_to, others))]


def _with_outdated(task: TaskSpec, directory: SentDirectory, merged: Sequence[MountedFiles]) -> SentDirectory:
    wanted = {files.payloads for files in merged}
    is_outdated = any(files.payloads not in wanted for files in mounted_files_of(task, [directory]))
    return replace(directory, is_outdated=is_outdated)


def _has_merged_nothing(view: StoreView, service: Service) -> bool:
    """Return whether the stack's latest deploy is known to have failed before any task could merge its files."""
    latest = _deploy_number(view, service)
    tasks = [
        task
        for other in services_in_stack(view, service.stack)
        for task in view.find(TASKS, "service_id", other.id)
        if (version := view.get(SERVICE_VERSIONS, task.service_version_id))
        and any(found.deploy == latest and not found.is_undone for found in version.sent_directories)
    ]
    return bool(tasks) and not any(task.may_have_run for task in tasks)


def _deploy_number(view: StoreView, service: Service) -> int:
    deploys = view.find(STACK_DEPLOYS, "stack", service.stack)
    return max((deploy.number for deploy in deploys if not deploy.is_staging), default=0)


def _describe(
    view: StoreView, service: Service, version: ServiceVersion, *, is_rollback: bool
) -> Iterator[SentDirectory]:
    """Yield a version's sent directories. Their roots, deploys and times do not change once they are set."""
    known = {directory.target: directory for directory in version.sent_directories}
    volumes = merged_volumes(version.task.container)
    for target, parts in archives(version.task.container).items():
        secret = view.get(SECRETS, split_payload_id(parts[0].payload)[0])
        labels = secret.spec.labels if secret is not None else {}
        directory = known.get(target) or SentDirectory(
            target,
            labels.get(ARCHIVE_LABEL, ""),
            read_only=parts[0].mode != WRITABLE_ARCHIVE,
            modified_at=_modification_time(view, service, version, parts),
        )
        if mount := volumes.get(target):
            root = mount.labels[PROJECT_PATH_LABEL]
            path = "/".join(filter(None, (root, mount.options.get("subpath"))))
            directory = replace(directory, path=path, root=root, data_volume=mount.source)
        elif not directory.root and service.stack:
            stack = (found for other in services_in_stack(view, service.stack) for found in other.sent_directories)
            directory = with_root(directory, labels.get(ROOT_LABEL, ""), service.sent_directories, stack)
        if target not in known and directory.root and cluster_level(view) >= features.DATA_RULES:  # COMPAT(0.11.0)
            directory = _with_deploy(view, service, version, directory, is_rollback=is_rollback)
        yield directory


def _with_deploy(
    view: StoreView, service: Service, version: ServiceVersion, directory: SentDirectory, *, is_rollback: bool
) -> SentDirectory:
    """Return the directory of a new version, with the deploy that has last changed its files."""
    (files,) = mounted_files_of(version.task, [directory])
    previous = view.get(SERVICE_VERSIONS, version_id(service.id, version.number - 1))
    if previous is None:  # such as the job of `service run`, which has the files of another service
        earlier = [other for _, other in other_files(view, service) if other.payloads == files.payloads]
    else:
        earlier = [old for old in mounted_files_of(previous.task, previous.sent_directories) if old.overlaps(files)]
    if same := next((old.directory for old in earlier if old.payloads == files.payloads), None):
        return replace(directory, deploy=same.deploy, is_undone=same.is_undone)
    if is_rollback and earlier:
        return replace(directory, deploy=max(old.directory.deploy for old in earlier), is_undone=True)
    return replace(directory, deploy=_deploy_number(view, service))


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
    version: ServiceVersion,
    directory: SentDirectory,
    known: SentDirectory | None,
    reports: Mapping[str, VolumeReport],
) -> SentDirectory:
    """Return a directory with the nodes on which tasks have written there, and with whether it is data."""
    if not directory.root:
        return directory
    spec, volume, known = service.spec, directory.volume(service.stack), known or directory
    written = {key: path for key, path in known.written.items() if key not in reports and view.get(NODES, key)}
    for node_id, report in reports.items():
        found = report.copies[volume].written if volume in report.copies else ()
        paths = (directory.path_in_task(path.removeprefix("/")) for path in found)
        if path := next((path for path in paths if path and path.isprintable()), ""):
            written[node_id] = known.written.get(node_id, path[: 2 * MAX_PATH_LENGTH])
    is_held = (
        known.is_held
        or bool(written)
        or is_held_for_backups(spec, directory)
        or (not service.sent_directories and any(claim.has_data for claim in claims_by(view, "volume", volume)))
        or _is_directory(view, archives(version.task.container)[directory.target][0].payload)
    )
    return replace(directory, written=written, is_held=is_held, is_acknowledged=known.is_acknowledged)


def _is_directory(view: StoreView, payload: str) -> bool:
    row, former = view.get(SECRETS, split_payload_id(payload)[0]), view.get(PAYLOADS, payload)
    sealed = row.spec.data if row is not None and row.payload == payload else former.data if former else b""
    return bool(sealed) and is_directory_archive(unseal(get_cluster(view).data_key, payload, sealed) or b"")


def preferred_nodes(view: StoreView, version: ServiceVersion, task: Task) -> set[str]:
    """Return the node of a task's predecessor, which may have changed a project file since the node's last report."""
    service = view.get(SERVICES, version.service_id)
    if service is None or task.pinned_to or version.task.placement.volume_affinity is VolumeAffinity.NONE:
        return set()
    if service.spec.mode.kind.is_job or not any(directory.root for directory in version.sent_directories):
        return set()
    earlier = (other for other in view.find(TASKS, "slot", task.slot_key) if other.node_id)
    if (last := max(earlier, key=lambda other: other.created_at, default=None)) is None:
        return set()
    # Of the replicas on one node, only the first stays, so that an update still spreads the others.
    neighbors = (other for other in view.find(TASKS, "service_id", service.id) if other.node_id == last.node_id)
    is_spare = any(other.is_wanted and other.slot < task.slot for other in neighbors)
    is_moved = any(move.slot == task.slot for move in service.moves)
    return set() if is_spare or is_moved or last.state is TaskState.REJECTED else {last.node_id}


class SentDirectoryRecorder:
    """The control loop that keeps `Service.sent_directories` in step with volume reports and the stack's changes."""

    def __init__(self, store: Store, reports: Mapping[str, VolumeReport]) -> None:
        self._store, self._reports = store, reports
        self._queued: dict[str, set[str]] = {}  # the ids of the services to record, by stack
        self._ranks: dict[str, object] = {}  # by stack, the `_ranks` with which its services were last queued
        self._has_work = asyncio.Event()

    def handle_report(self, before: VolumeReport | None, report: VolumeReport) -> None:
        if before is None or _written(before) != _written(report):
            self._queue_all()

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            tables = (CLUSTERS, NODES, SERVICES, STACK_DEPLOYS)
            group.create_task(keep_watching("sent directories", self._store, self._handle_commits, *tables))
            while True:
                await self._has_work.wait()
                self._has_work.clear()
                while self._queued:
                    await self._store.update(self._record_batch)
                    await asyncio.sleep(0)  # a transaction without changes does not yield

    async def _handle_commits(self, watch: Watch) -> None:
        self._queue_all()
        while True:
            self._handle_commit(await watch.next())

    def _handle_commit(self, commit: Commit) -> None:
        if any(commit.changes_to(CLUSTERS)) or any(change.after is None for change in commit.changes_to(NODES)):
            self._queue_all()
        for change in commit.changes_to(SERVICES):
            for service in (change.before, change.after):
                if service is not None and service.sent_directories:
                    self._queue(service.stack, service.id)
        for deploy in commit.changes_to(STACK_DEPLOYS):
            if deploy.after is None or (deploy.before is not None and _fate(deploy.before) == _fate(deploy.after)):
                continue
            if self._ranks.pop(deploy.after.stack, None):  # so that all its services are queued, its jobs too
                self._queue(deploy.after.stack)

    def _queue_all(self) -> None:
        for service in self._store.view().all(SERVICES):
            if archives(service.spec.task.container):
                self._queue(service.stack, service.id)

    def _queue(self, stack: str, *service_ids: str) -> None:
        self._queued.setdefault(stack, set()).update(service_ids)
        self._has_work.set()

    def _record_batch(self, tx: Transaction) -> None:
        """Record some services of the stack that has waited longest. If its `_ranks` have changed, queue them all."""
        stack = next(iter(self._queued))
        service_ids, stack_files = self._queued.pop(stack), _stack_files(tx, stack)
        ranks = _ranks(stack_files)
        if ranks != self._ranks.pop(stack, {}):
            service_ids.update(service.id for service in services_in_stack(tx, stack) if _has_root(service))
        if ranks:
            self._ranks[stack] = ranks
        for _ in range(min(len(service_ids), _BATCH_SIZE)):
            if not tx.is_full and (service := tx.get(SERVICES, service_ids.pop())) is not None:
                recorded = record_sent_directories(tx, service, self._reports, stack_files=stack_files)
                if recorded != service:
                    tx.update(SERVICES, recorded)
        if service_ids:
            self._queued[stack] = service_ids


def _ranks(stack_files: StackFiles) -> dict[object, bool]:
    """Return all that one service's record depends on in the others: each set of files, and whether several have it."""
    counts = Counter(
        (archive, payloads, found.path, found.root, found.read_only, found.deploy, found.is_undone)
        for _, (found, archive, payloads) in stack_files
    )
    return {files: count > 1 for files, count in counts.items()}


def _fate(deploy: StackDeploy) -> object:
    return deploy.run and deploy.run.phase, deploy.result, deploy.is_undone


def _written(report: VolumeReport) -> dict[str, tuple[str, ...]]:
    return {name: copy.written for name, copy in report.copies.items() if copy.written}
