"""Finds the data that service tasks write outside their volumes, reports it, and keeps it when they stop.

the task runs        a search now and then finds /app/notes.db     the node reports it, and the leader warns the user
it crashes           the replica's next task takes its files       see `kept_files.py`
it is replaced       a full search                                 the file is linked into a new named volume
it is left behind    its other files are set aside                 they expire, and are not reported
it is removed        its layer and uploaded files are deleted      the volume stays, and is reported instead
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import math
import os
import time
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final, Protocol

import structlog
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError
from swarmpy.model.cluster.activities import Activity
from swarmpy.model.spec.payloads import writable_archives
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.states import FileFate, KeptFiles, VolumeAffinity
from swarmpy.model.storage.engines import is_scratch
from swarmpy.model.storage.unsaved_files import MAX_REPORTED, UnsavedFiles, with_path
from swarmpy.model.storage.volume import LOCAL
from swarmpy.model.storage.written_files import TMP
from swarmpy.model.workload.helper_services import helped_name, is_helper
from swarmpy.util.aio.cancellation import run_to_completion
from swarmpy.util.clock import Clock, until_tick_s
from swarmpy.util.trees import raise_error, walk_status
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.concurrency.activities import attempt
from swarmpy.worker.concurrency.fairness import run_disk_write, run_tree_operation
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.executor.container.full_disk import FullDiskRelief
from swarmpy.worker.executor.container.kept_files import ContainerFileManager, remove_written
from swarmpy.worker.executor.container.rescued_volumes import (
    Rescue,
    choose_expired,
    fill_volume,
    link_files,
    read_rescues,
    save_rescue,
    with_digests,
)
from swarmpy.worker.executor.directories import TaskDirectories
from swarmpy.worker.volume.catalog import VolumeCatalog
from swarmpy.worker.volume.data_search import DataFile, SearchRoot, find_data, search_entries, with_journals
from swarmpy.worker.volume.store import Volume
from swarmpy.worker.volume.user_files import RemovalReason, remove_user_files

POLL_INTERVAL_S: Final = 5.0
SEARCH_INTERVAL_S: Final = 60.0
"""The minimum time between two searches of a running task."""
MAX_CPU_SHARE: Final = 0.005
"""The share of one core that the searches of running tasks may use."""
MAX_ENTRIES: Final = 100_000
"""The maximum number of files searched in a running task. A stopped task is searched in full before its deletion."""
FAILED_START_FILES_S: Final = 3600.0
"""How long files are set aside if only failed starts have written them. A crash loop would otherwise fill the disk."""
_SETUP_COST_S: Final = 0.003  # estimated CPU time to query containerd for the layer and to list the volumes
_log: Final = structlog.get_logger()


class TasksWithFiles(Protocol):
    """The node's tasks. `TaskRunner` documents the methods."""

    def all_tasks(self) -> Iterable[Assignment]: ...
    def tasks_with_files(self) -> Iterable[Assignment]: ...
    async def report_data(self, task_id: str) -> None: ...


def summarize(service: str, task_id: str, roots: Sequence[SearchRoot], max_entries: int | None = None) -> UnsavedFiles:
    """Return the databases and the changed files that a task has below `roots`. This blocks, and raises OSError."""
    databases: Collection[str] = ()
    changed: Collection[str] = ()
    for found in find_data(roots, max_entries):
        if found.is_database:
            databases = with_path(databases, found.path)
        else:
            changed = with_path(changed, found.path)
    return UnsavedFiles(service, task_id, tuple(databases), tuple(changed))


class RunningTaskSearch:
    """Searches the running tasks, one at a time, for data that they have written outside their named volumes.

    After each search it pauses in proportion to the CPU time that the search took.
    """

    def __init__(self, roots: Callable[[Assignment], Awaitable[Sequence[SearchRoot]]], clock: Clock) -> None:
        self._roots, self._clock = roots, clock
        self._due_s: dict[str, float] = {}
        self.found: dict[str, UnsavedFiles] = {}

    async def run(self, tasks: TasksWithFiles) -> None:
        while True:
            await self._clock.sleep(await self._search_next(tasks.tasks_with_files(), tasks.report_data))

    async def _search_next(self, started: Iterable[Assignment], report_data: Callable[[str], Awaitable[None]]) -> float:
        """Search the most overdue task for data outside its named volumes. Return the seconds until the next call."""
        tasks = {task.id: task for task in started if task.keeps_files}
        now_s = self._clock.monotonic()
        self._due_s = {key: self._due_s.get(key, now_s + POLL_INTERVAL_S) for key in tasks}
        self.found = {key: files for key, files in self.found.items() if key in tasks}
        task = min(tasks.values(), key=lambda task: self._due_s[task.id], default=None)
        if task is None or self._due_s[task.id] > now_s:
            return until_tick_s(self._clock, POLL_INTERVAL_S) if task is None else POLL_INTERVAL_S
        self._due_s[task.id] = now_s + SEARCH_INTERVAL_S
        await report_data(task.id)
        try:
            with attempt(Activity.UNSAVED_FILES, f"task {task.name}"):
                files, cost_s = await run_tree_operation(_timed_search, task, await self._roots(task))
        except (SwarmError, OSError) as error:
            _log.warning("task_files_not_searched", task=task.id, error=str(error))
            return POLL_INTERVAL_S
        self.found.pop(task.id, None)
        if files.paths:
            self.found[task.id] = files
        return (2 * cost_s + _SETUP_COST_S) / MAX_CPU_SHARE  # `report_data` may have read as many files


def _timed_search(task: Assignment, roots: Sequence[SearchRoot]) -> tuple[UnsavedFiles, float]:
    started_s = time.thread_time()
    files = summarize(helped_name(task.version.name), task.id, roots, MAX_ENTRIES)
    return files, time.thread_time() - started_s


class UnsavedFileTracker:
    """Tracks the unsaved files of running and stopped tasks: data that they wrote outside their named volumes."""

    def __init__(
        self,
        catalog: VolumeCatalog,
        relief: FullDiskRelief,
        own_files: ContainerFileManager,
        directories: TaskDirectories,
        clock: Clock,
    ) -> None:
        self._own_files = own_files
        self._catalog, self._relief, self._directories, self._clock = catalog, relief, directories, clock
        self._running = RunningTaskSearch(self._roots, clock)
        self._rescues: Sequence[Rescue] | None = None
        self._is_outdated = self._is_expiry_due = True
        self._refresh_lock = asyncio.Lock()

    def report(self) -> tuple[UnsavedFiles, ...] | None:
        """Return the data files that running and stopped tasks have written outside their named volumes.

        Return None until the volumes that hold stopped tasks' files have been read. If there are more than
        `MAX_REPORTED` tasks, each service gets an equal share of the entries.
        """
        if self._rescues is None:
            return None
        kept = {
            rescue.files.rescue_id: replace(rescue.files, size_bytes=rescue.size_bytes)
            for rescue in sorted(self._rescues, key=lambda rescue: (rescue.files.is_acknowledged, -rescue.size_bytes))
        }
        counts, ranked = Counter[str](), []
        for files in (self._running.found | kept).values():
            counts[files.service] += 1
            ranked.append((counts[files.service], files))
        return tuple(files for _, files in sorted(ranked, key=lambda pair: pair[0])[:MAX_REPORTED])

    async def run(self, tasks: TasksWithFiles) -> None:
        """Search the running tasks for unsaved files, and notice when volumes are removed, until cancelled."""
        with self._catalog.local.watched(self._on_volume_change):
            async with asyncio.TaskGroup() as group:
                group.create_task(self._follow_volumes(tasks))
                group.create_task(self._running.run(tasks))

    def _on_volume_change(self, _name: str) -> None:
        self._is_outdated = True

    async def _follow_volumes(self, tasks: TasksWithFiles) -> None:
        while True:
            try:
                if self._is_outdated:
                    await self._refresh()
                if self._rescues:
                    await self.expire(tasks.all_tasks())
            except (SwarmError, OSError) as error:
                _log.warning("rescued_files_not_checked", error=str(error))
                self._is_outdated = True
            await self._clock.sleep(until_tick_s(self._clock, POLL_INTERVAL_S))

    async def _refresh(self) -> None:
        """Reload the list of volumes that hold stopped tasks' files."""
        async with self._refresh_lock:
            self._is_outdated = False
            self._rescues = await asyncio.to_thread(read_rescues, self._catalog.local)
            self._is_expiry_due = True

    async def expire(self, tasks: Iterable[Assignment]) -> None:
        """Record the acknowledgements that came with these tasks, and delete the rescues that may go."""
        acknowledged = defaultdict[str, set[str]](set)
        for task in (task for task in tasks if task.acknowledged):
            acknowledged[helped_name(task.version.name)].update(task.acknowledged)
        for rescue in self._rescues or ():
            files = rescue.files
            if not files.is_acknowledged and files.is_covered_by(acknowledged[files.service]):
                marked = replace(rescue, files=replace(files, is_acknowledged=True))
                await run_disk_write(save_rescue, self._catalog.local, marked)
                self._is_outdated = True
        if self._is_outdated:
            await self._refresh()
        if not self._is_expiry_due:
            return
        self._is_expiry_due = False
        expired = choose_expired(await run_tree_operation(with_digests, self._catalog.local, self._rescues or ()))
        for rescue in expired:
            _log.warning("rescued_files_expired", volume=rescue.files.volume)
            if rescue.files.is_acknowledged:  # which a deployer can do, so it is set aside first
                await self._catalog.discard(rescue.files.volume, gives_up_data=False)
            else:
                reason = RemovalReason("a later rescue repeats it", partial(self._is_expired, rescue))
                await self._catalog.remove(rescue.files.volume, gives_up_data=False, reason=reason)
        if expired:
            await self._refresh()

    def _is_expired(self, rescue: Rescue) -> bool:
        return rescue in choose_expired(read_rescues(self._catalog.local))

    async def _roots(self, task: Assignment) -> Sequence[SearchRoot]:
        return await run_tree_operation(self._list_roots, task, await self._relief.layer(task.id))

    def _list_roots(self, task: Assignment, layer: Sequence[Path]) -> list[SearchRoot]:
        """Return the places to search: a task's uploaded files, its anonymous volumes and its writable layer."""
        files, volumes = self._files(task), self._catalog.local
        since_ns, roots = math.floor(self._created_at(task)) * 10**9, []
        if files.sent.root.exists():
            copies = files.sent.paths(writable_archives(task.version.task.container))
            unpacked_ns = files.sent.root.stat().st_mtime_ns
            private = {
                target: source for target, source in copies.items() if not source.is_symlink()
            }  # not in a volume
            roots += [SearchRoot(source, target, unpacked_ns, is_sent=True) for target, source in private.items()]
        targets = {mount["source"]: mount["destination"] for mount in (files.spec() or {}).get("mounts", ())}
        for volume in volumes.list(f"{task.id}-*"):
            if volume.task_id == task.id and not volume.shared and not volume.options:
                source = volumes.data_dir(volume.name)
                target = targets.get(str(source), f"/{volume.name}")
                roots.append(SearchRoot(source, target, since_ns, is_for_data=_is_for_data(task, target)))
        return [*roots, *(SearchRoot(directory, "/", since_ns) for directory in layer)]

    def _created_at(self, task: Assignment) -> float:
        """Return when the first task with this container's files was prepared."""
        history = self._files(task).history()
        return history.created_ns / 1e9 if history else self._files(task).prepared_at()

    def _files(self, task: Assignment) -> ContainerFiles:
        return ContainerFiles(self._directories.task_dir(task.id))

    def announce_rescue(self, task: Assignment) -> contextlib.AbstractContextManager[None]:
        """Return a context manager that delays listings of the stack's volumes while a task's files are being saved.

        Saving the files may add a volume to the stack.
        """
        return self._catalog.expecting_volume(task.version.labels.get(STACK_LABEL, ""))

    async def rescue(self, task: Assignment) -> None:
        """Save what a stopped task wrote outside its named volumes, as its `file_fate` asks, unless already done.

        Raises:
            SwarmError: UNAVAILABLE; the task's files must stay until a retry succeeds.
        """
        files, fate = self._files(task), task.file_fate
        if not task.keeps_files or not files.root.exists() or files.searched_marker.exists():
            return
        roots, history = await self._roots(task), await asyncio.to_thread(files.history)
        sent, has_data = [root for root in roots if root.is_sent], task.kept_files is KeptFiles.DATA
        if fate is FileFate.KEEP:
            await self._save(task, sent, f"{task.id}-sent", is_displaced=False)
            if (await self._own_files.clear(task)).resets_tmp:
                roots = await self._own_files.roots(task, TMP)
                kept = await self._set_aside(task, roots, "tmp", with_data=True)
                reason = RemovalReason("they are set aside", lambda: not kept or bool(self._catalog.local.find(kept)))
                await run_to_completion(run_tree_operation(remove_written, reason, roots))
            return
        # A task can run through many upgrades. If it began under 0.8.0, its first update loses nothing either.
        is_spared = fate is FileFate.DISCARD and has_data and (history is None or history.predates_rules)
        if fate is FileFate.RESCUE or (is_spared and not await self._relief.is_disk_full()):
            own = await self._own_files.roots(task)
            await self._save(task, [*sent, *own] if has_data else sent, task.id, is_displaced=True)
            if not is_spared:
                await self._set_aside(task, own, "files", with_data=not has_data)
        else:
            await self._save(task, roots, task.id, is_displaced=False, may_delete_others=True)
        try:
            await run_tree_operation(files.searched_marker.touch)
        except OSError as error:  # without the marker, a restarted worker merely saves the files again
            _log.warning("task_search_not_recorded", task=task.id, error=error.strerror)

    async def _set_aside(self, task: Assignment, roots: Sequence[SearchRoot], tag: str, *, with_data: bool) -> str:
        """Keep files in a removed volume, which raises no issue and expires. Return its name; empty without files."""
        name, history = f"{helped_name(task.version.name)}_rescued-{task.id}-{tag}", self._files(task).history()
        has_never_worked = history is not None and history.has_failed and not history.has_worked

        def find() -> Iterator[DataFile]:
            files = filter(None, search_entries(roots))
            return (file for file in files if file.has_content and (with_data or not file.is_data))

        with _as_unavailable(task):
            if not await run_tree_operation(lambda: any(find())):
                return ""
            since = self._clock.now() - FAILED_START_FILES_S if has_never_worked else 0.0
            await self._create(task, name, since, lambda: link_files(self._catalog.local.data_dir(name), "/", find()))
        return await self._catalog.discard(name, gives_up_data=False)

    async def rescue_files(self, task: Assignment, roots: Sequence[SearchRoot], tag: str) -> str:
        """Hard-link files that are about to be replaced into a new volume, and return its name; empty without files.

        A second call with the same `tag` adds to that volume. Raises like `rescue`.
        """
        return await self._save(task, roots, f"{task.id}-{tag}", is_displaced=True)

    async def _save(
        self,
        task: Assignment,
        roots: Sequence[SearchRoot],
        rescue_id: str,
        *,
        is_displaced: bool,
        may_delete_others: bool = False,
    ) -> str:
        service, now = helped_name(task.version.name), self._clock.now()
        with _as_unavailable(task):
            found = await run_tree_operation(summarize, service, task.id, roots)
            if not found.paths:
                return ""
            found = replace(found, volume=f"{service}_rescued-{rescue_id}", is_displaced=is_displaced)
            created_at = await asyncio.to_thread(self._created_at, task)
            rescue = Rescue(found, task.short_name, now, now - created_at)
            if may_delete_others and await self._relief.is_disk_full():
                await run_tree_operation(_delete_all_but_data, self._relief.reason_to_empty(task), roots)
            await self._create(
                task, found.volume, created_at, lambda: fill_volume(self._catalog.local, rescue, find_data(roots))
            )
            await self._refresh()
        _log.warning("task_files_rescued", task=task.id, volume=found.volume)
        return found.volume

    async def _create(self, task: Assignment, name: str, data_since: float, fill: Callable[[], None]) -> None:
        """Create and fill a volume. On a full disk, try again with some of the reserved space."""
        labels = {STACK_LABEL: stack} if (stack := task.version.labels.get(STACK_LABEL)) else {}

        async def create() -> None:
            await self._catalog.create(Volume(name=name, labels=labels, driver=LOCAL))
            await run_disk_write(self._catalog.local.amend, name, data_since=data_since)
            await run_to_completion(run_tree_operation(fill))

        try:
            await create()
        except (SwarmError, OSError) as error:
            if not _is_disk_full(error):
                raise
            await self._relief.lend_space()
            await create()


@contextlib.contextmanager
def _as_unavailable(task: Assignment) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        message = f"cannot keep the files of task {task.id} in a new volume: {error}"
        raise SwarmError(Code.UNAVAILABLE, message) from error


def _is_for_data(task: Assignment, target: str) -> bool:
    """Return whether every file written to this anonymous volume counts as data, because Compose would keep it.

    A stack's service still has anonymous volumes if they lie below its mounted project files, or if its old and new
    tasks overlap during updates. The user can opt out with `volume_affinity: none`.
    """
    version = task.version
    is_replica = STACK_LABEL in version.labels and not is_helper(version.name)
    return is_replica and version.task.placement.volume_affinity is not VolumeAffinity.NONE and not is_scratch(target)


def _is_disk_full(error: SwarmError | OSError) -> bool:
    return error.errno == errno.ENOSPC if isinstance(error, OSError) else error.code is Code.RESOURCE_EXHAUSTED


def _delete_all_but_data(reason: RemovalReason, roots: Sequence[SearchRoot]) -> None:
    """Delete all of a stopped task's files except its data, so that the data can be saved on a full disk.

    `FullDiskRelief` would delete these files next anyway.
    """
    kept: set[int] = set()
    for found in find_data(roots):
        for path in map(found.root.host_path, with_journals(found)):
            with contextlib.suppress(FileNotFoundError):
                kept.add(path.lstat().st_ino)
            if found.path.endswith("/"):
                kept.update(info.st_ino for _, info in walk_status(path, raise_error))

    def is_other(entry: os.DirEntry[str]) -> bool:
        return entry.is_file(follow_symlinks=False) and entry.stat(follow_symlinks=False).st_ino not in kept

    remove_user_files(reason, (root.source for root in roots if root.source.is_dir()), is_other)
