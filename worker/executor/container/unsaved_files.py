"""Finds the data that service tasks write outside their volumes, reports it, and keeps it when they stop.

the task runs        a search now and then finds /app/notes.db     the node reports it, and the leader warns the user
it is released       a full search, also after a crash or reboot   the file is linked into a new named volume
it is removed        its layer and uploaded files are deleted      the volume stays, and is reported instead
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import math
import os
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from pathlib import Path
from typing import Final

import structlog
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError
from swarmpy.model.spec.payloads import writable_archives
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.states import VolumeAffinity
from swarmpy.model.storage.engines import is_scratch
from swarmpy.model.storage.unsaved_files import MAX_REPORTED, UnsavedFiles, with_path
from swarmpy.model.storage.volume import LOCAL
from swarmpy.model.workload.helper_services import helped_name, is_helper
from swarmpy.util.aio.cancellation import run_to_completion
from swarmpy.util.clock import Clock, until_tick_s
from swarmpy.util.trees import ignore_error, raise_error, walk
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.concurrency.fairness import run_tree_operation
from swarmpy.worker.executor.container.data_search import SearchRoot, find_data, with_journals
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.executor.container.full_disk import FullDiskRelief
from swarmpy.worker.executor.container.rescued_volumes import Rescue, choose_expired, fill_volume, read_rescues
from swarmpy.worker.executor.directories import TaskDirectories
from swarmpy.worker.volume.catalog import VolumeCatalog
from swarmpy.worker.volume.store import Volume

POLL_INTERVAL_S: Final = 5.0
SEARCH_INTERVAL_S: Final = 60.0
"""The minimum time between two searches of a running task."""
MAX_CPU_SHARE: Final = 0.005
"""The share of one core that the searches of running tasks may use."""
MAX_ENTRIES: Final = 100_000
"""The maximum number of files searched in a running task. A stopped task is searched in full before its deletion."""
_SETUP_COST_S: Final = 0.003  # estimated CPU time to query containerd for the layer and to list the volumes
_log: Final = structlog.get_logger()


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

    async def run(self, started_tasks: Callable[[], Iterable[Assignment]]) -> None:
        while True:
            await self._clock.sleep(await self._search_next(started_tasks()))

    async def _search_next(self, started: Iterable[Assignment]) -> float:
        """Search the most overdue task for data outside its named volumes. Return the seconds until the next call."""
        tasks = {task.id: task for task in started if task.keeps_files}
        now_s = self._clock.monotonic()
        self._due_s = {key: self._due_s.get(key, now_s + POLL_INTERVAL_S) for key in tasks}
        self.found = {key: files for key, files in self.found.items() if key in tasks}
        task = min(tasks.values(), key=lambda task: self._due_s[task.id], default=None)
        if task is None or self._due_s[task.id] > now_s:
            return until_tick_s(self._clock, POLL_INTERVAL_S) if task is None else POLL_INTERVAL_S
        self._due_s[task.id] = now_s + SEARCH_INTERVAL_S
        try:
            files, cost_s = await run_tree_operation(_timed_search, task, await self._roots(task))
        except (SwarmError, OSError) as error:
            _log.warning("task_files_not_searched", task=task.id, error=str(error))
            return POLL_INTERVAL_S
        self.found.pop(task.id, None)
        if files.paths:
            self.found[task.id] = files
        return (cost_s + _SETUP_COST_S) / MAX_CPU_SHARE


def _timed_search(task: Assignment, roots: Sequence[SearchRoot]) -> tuple[UnsavedFiles, float]:
    started_s = time.thread_time()
    files = summarize(helped_name(task.version.name), task.id, roots, MAX_ENTRIES)
    return files, time.thread_time() - started_s


class UnsavedFileTracker:
    """Tracks the unsaved files of running and stopped tasks: data that they wrote outside their named volumes."""

    def __init__(
        self, catalog: VolumeCatalog, relief: FullDiskRelief, directories: TaskDirectories, clock: Clock
    ) -> None:
        self._catalog, self._relief, self._directories, self._clock = catalog, relief, directories, clock
        self._running = RunningTaskSearch(self._roots, clock)
        self._rescues: Sequence[Rescue] | None = None
        self._is_outdated = True
        self._refresh_lock = asyncio.Lock()

    def report(self) -> tuple[UnsavedFiles, ...] | None:
        """Return the data files that running and stopped tasks have written outside their named volumes.

        Return None until the volumes that hold stopped tasks' files have been read. If there are more than
        `MAX_REPORTED` tasks, each service gets an equal share of the entries.
        """
        if self._rescues is None:
            return None
        kept = {
            rescue.files.task_id: rescue.files
            for rescue in sorted(self._rescues, key=lambda rescue: -rescue.lifetime_s)
        }
        counts, ranked = Counter[str](), []
        for files in (self._running.found | kept).values():
            counts[files.service] += 1
            ranked.append((counts[files.service], files))
        return tuple(files for _, files in sorted(ranked, key=lambda pair: pair[0])[:MAX_REPORTED])

    async def run(self, started_tasks: Callable[[], Iterable[Assignment]]) -> None:
        """Search the running tasks for unsaved files, and notice when volumes are removed, until cancelled."""
        with self._catalog.local.watched(self._on_volume_change):
            async with asyncio.TaskGroup() as group:
                group.create_task(self._follow_volumes())
                group.create_task(self._running.run(started_tasks))

    def _on_volume_change(self, _name: str) -> None:
        self._is_outdated = True

    async def _follow_volumes(self) -> None:
        while True:
            if self._is_outdated:
                await self._refresh()
            await self._clock.sleep(until_tick_s(self._clock, POLL_INTERVAL_S))

    async def _refresh(self) -> None:
        """Reload the list of volumes that hold stopped tasks' files, and delete the volumes beyond the limits.

        A failure is retried later.
        """
        async with self._refresh_lock:
            self._is_outdated = False
            try:
                rescues = await asyncio.to_thread(read_rescues, self._catalog.local)
                expired = [rescue.files.volume for rescue in choose_expired(rescues)]
                self._rescues = [rescue for rescue in rescues if rescue.files.volume not in expired]
                for name in expired:
                    _log.warning("rescued_files_expired", volume=name)
                    await self._catalog.remove(name, gives_up_data=False)
            except (SwarmError, OSError) as error:
                _log.warning("rescued_files_not_checked", error=str(error))
                self._is_outdated = True

    async def _roots(self, task: Assignment) -> Sequence[SearchRoot]:
        return await run_tree_operation(self._list_roots, task, await self._relief.layer(task.id))

    def _list_roots(self, task: Assignment, layer: Sequence[Path]) -> list[SearchRoot]:
        """Return the places to search: a task's uploaded files, its anonymous volumes and its writable layer."""
        files, volumes = self._files(task), self._catalog.local
        since_ns, roots = math.floor(files.prepared_at()) * 10**9, []
        if files.sent.root.exists():
            copies = files.sent.paths(writable_archives(task.version.task.container))
            unpacked_ns = files.sent.root.stat().st_mtime_ns
            roots += [SearchRoot(source, target, unpacked_ns, is_sent=True) for target, source in copies.items()]
        targets = {mount["source"]: mount["destination"] for mount in (files.spec() or {}).get("mounts", ())}
        for volume in volumes.list(f"{task.id}-*"):
            if volume.task_id == task.id and not volume.shared and not volume.options:
                source = volumes.data_dir(volume.name)
                target = targets.get(str(source), f"/{volume.name}")
                roots.append(SearchRoot(source, target, since_ns, is_for_data=_is_for_data(task, target)))
        return [*roots, *(SearchRoot(directory, "/", since_ns) for directory in layer)]

    def _files(self, task: Assignment) -> ContainerFiles:
        return ContainerFiles(self._directories.task_dir(task.id))

    def announce_rescue(self, task: Assignment) -> contextlib.AbstractContextManager[None]:
        """Return a context manager that delays listings of the stack's volumes while a task's files are being saved.

        Saving the files may add a volume to the stack.
        """
        return self._catalog.expecting_volume(task.version.labels.get(STACK_LABEL, ""))

    async def rescue(self, task: Assignment) -> None:
        """Save the data that a stopped task wrote outside its named volumes in a new volume, unless already done.

        Raises:
            SwarmError: UNAVAILABLE; the task's files must stay until a retry succeeds.
        """
        files = self._files(task)
        if not task.keeps_files or not files.root.exists() or files.searched_marker.exists():
            return
        try:
            roots = await self._roots(task)
            found = await run_tree_operation(summarize, helped_name(task.version.name), task.id, roots)
            if found.paths:
                await self._keep(task, found, roots)
        except OSError as error:
            raise SwarmError(
                Code.UNAVAILABLE, f"cannot keep the files of task {task.id} in a new volume: {error}"
            ) from error
        try:
            await run_tree_operation(files.searched_marker.touch)
        except OSError as error:  # without the marker, a restarted worker merely saves the files again
            _log.warning("task_search_not_recorded", task=task.id, error=error.strerror)

    async def _keep(self, task: Assignment, found: UnsavedFiles, roots: Sequence[SearchRoot]) -> None:
        name, now = f"{found.service}_rescued-{task.id}", self._clock.now()
        lifetime_s = now - self._files(task).prepared_at()
        rescue = Rescue(replace(found, volume=name), task.short_name, now, lifetime_s)
        labels = {STACK_LABEL: stack} if (stack := task.version.labels.get(STACK_LABEL)) else {}

        async def fill() -> None:
            await self._catalog.create(Volume(name=name, labels=labels, driver=LOCAL))
            await run_to_completion(run_tree_operation(fill_volume, self._catalog.local, rescue, find_data(roots)))

        try:
            await fill()
        except (SwarmError, OSError) as error:
            if not _is_disk_full(error):
                raise
            await run_tree_operation(_delete_all_but_data, roots)
            await self._relief.lend_space()
            await fill()
        _log.warning("task_files_rescued", task=task.id, volume=name)
        await self._refresh()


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


def _delete_all_but_data(roots: Sequence[SearchRoot]) -> None:
    """Delete all of a stopped task's files except its data, so that the data can be saved on a full disk.

    `FullDiskRelief` would delete these files next anyway.
    """
    kept: set[int] = set()
    for found in find_data(roots):
        for path in map(found.root.host_path, with_journals(found)):
            with contextlib.suppress(FileNotFoundError):
                kept.add(path.lstat().st_ino)
            if found.path.endswith("/"):
                walk(path, lambda _, entry: kept.add(entry.stat(follow_symlinks=False).st_ino), raise_error)

    def delete(parent: int, entry: os.DirEntry[str]) -> None:
        if entry.is_file(follow_symlinks=False) and entry.stat(follow_symlinks=False).st_ino not in kept:
            os.unlink(entry.name, dir_fd=parent)

    for root in roots:
        walk(root.source, delete, ignore_error)
