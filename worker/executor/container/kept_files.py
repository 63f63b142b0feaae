"""Passes a container's own files, which are its writable layer and anonymous volumes, to the replica's next task.

    task A exits       a search finds whether it has files to keep     its final status says so
    A is released      its temporary files, PID files and sockets go   the rest waits, as the leader asks
    task B starts      A's directories are renamed to B's              this takes no longer for a gigabyte

`manager/policy/kept_files.py` has the leader's part, and `unsaved_files.py` rescues the files that no task takes.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
import os
import posixpath
import stat
from collections.abc import Collection
from pathlib import Path
from typing import Final
from weakref import WeakValueDictionary

import structlog
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError
from swarmpy.model.states import FileFate, KeptFiles
from swarmpy.model.storage.written_files import MAX_FAILED_STARTS, RUNTIME_DIRECTORIES, is_process_file
from swarmpy.util.aio.cancellation import run_to_completion
from swarmpy.util.clock import Clock
from swarmpy.util.trees import is_empty_directory, remove_contents, remove_tree
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.concurrency.fairness import run_disk_write, run_tree_operation
from swarmpy.worker.containerd.types import Mount
from swarmpy.worker.executor.container.data_search import SearchRoot, is_within_limits, search_entries
from swarmpy.worker.executor.container.files import ContainerFiles, FileHistory
from swarmpy.worker.executor.container.protocols import ImageProvider
from swarmpy.worker.executor.container.tree_copy import copy_into
from swarmpy.worker.executor.directories import TaskDirectories
from swarmpy.worker.volume.store import VolumeStore, anonymous_name

MAX_ENTRIES: Final = 100_000
"""A container with more files than this is assumed to have data."""
SEARCH_TIMEOUT_S: Final = 10.0
_log: Final = structlog.get_logger()


class ContainerFileManager:
    """Searches, clears and hands over the own files of service containers. Every method can be repeated."""

    def __init__(self, volumes: VolumeStore, images: ImageProvider, directories: TaskDirectories, clock: Clock) -> None:
        self._volumes, self._images, self._directories, self._clock = volumes, images, directories, clock
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    def _files(self, task_id: str) -> ContainerFiles:
        return ContainerFiles(self._directories.task_dir(task_id))

    def _lock(self, task: Assignment) -> asyncio.Lock:
        """Return the lock with which a search waits until the end of the task's start is recorded."""
        return self._locks.setdefault(task.id, asyncio.Lock())

    async def _root(self, task_id: str) -> Mount | None:
        """Return a container's root mount; None if it has none, or if its storage driver uses block devices."""
        try:
            mounts = await self._images.mounts(task_id)
        except SwarmError as error:
            if error.code is not Code.NOT_FOUND:
                raise
            return None
        return next((mount for mount in mounts if mount.writable_directory), None)

    async def _history(self, task: Assignment) -> FileHistory:
        """Return a task's record. A task without one has not started, or was started by an earlier release."""
        if (history := await asyncio.to_thread(self._files(task.id).history)) is not None:
            return history
        return await self._new_history(task, predates_rules=True)

    async def _new_history(self, task: Assignment, *, predates_rules: bool) -> FileHistory:
        root, prepared_at = await self._root(task.id), await asyncio.to_thread(self._files(task.id).prepared_at)
        return FileHistory(
            layer=str(root.writable_directory) if root else "",
            is_overlay=root is not None and root.type == "overlay",
            created_ns=math.floor(prepared_at) * 10**9,
            began_ns=int(prepared_at * 1e9),
            predates_rules=predates_rules,
        )

    async def _save(self, task: Assignment, history: FileHistory) -> None:
        try:
            await run_disk_write(self._files(task.id).save_history, history)
        except SwarmError as error:  # the task must run even on a full disk
            _log.warning("task_start_not_recorded", task=task.id, error=error.message)

    async def before_start(self, task: Assignment, predecessor: Assignment | None, *, copies: bool = False) -> None:
        """Record that a start begins. Before a task's first start, give it the files of `predecessor`.

        Args:
            copies: the predecessor keeps running, so its files are copied. Otherwise it must have been released.

        Raises:
            SwarmError: UNAVAILABLE; the files are still the predecessor's.
        """
        now_ns = int(self._clock.now() * 1e9)
        if (history := await asyncio.to_thread(self._files(task.id).history)) is None:
            history = await self._new_history(task, predates_rules=task.file_fate is not FileFate.KEEP)
            history = replace(history, first_start_ns=now_ns)
            if predecessor is not None:
                history = await self._take_over(predecessor, task, history, copies=copies)
        await self._save(task, replace(history, began_ns=now_ns, ended_ns=None, has_failed=False, is_cleared=False))

    async def _take_over(self, old: Assignment, new: Assignment, history: FileHistory, *, copies: bool) -> FileHistory:
        """Give a task its predecessor's files, and return its history with theirs."""
        if not copies:
            await self.clear(old)
        earlier = await self._history(old)
        history = replace(
            history,
            created_ns=earlier.created_ns,
            first_start_ns=earlier.first_start_ns,
            predates_rules=earlier.predates_rules,
            failed_starts=earlier.failed_starts + 1 if earlier.has_failed else 0,
        )
        await run_to_completion(run_tree_operation(self._pass_on, old, earlier, new, history, copies=copies))
        if copies:
            await run_to_completion(run_tree_operation(self._clear_roots, new, history))
        return history

    def _pass_on(
        self, old: Assignment, earlier: FileHistory, new: Assignment, history: FileHistory, *, copies: bool
    ) -> None:
        old_files, new_files = self._files(old.id), self._files(new.id)
        if old_files.image_id() not in ("", new_files.image_id()):  # a layer is of use only on its own image
            _log.warning("task_files_not_passed_on", task=old.id, reason="the image has changed")
            return
        pairs = [(Path(earlier.layer), Path(history.layer))] if earlier.layer and history.layer else []
        targets = self._anonymous_volumes(new)
        pairs += [(source, targets[path]) for path, source in self._anonymous_volumes(old).items() if path in targets]
        for number, (source, target) in enumerate(pairs):
            try:
                (_copy_directory if copies else _move_directory)(source, target)
            except OSError as error:
                if copies or not number:
                    raise SwarmError(Code.UNAVAILABLE, f"cannot take the files of task {old.id}: {error}") from error
                # The new task has some of the files, so it must start. The others are rescued.
                _log.warning("task_files_not_passed_on", task=old.id, reason=str(error))
        _log.info("task_files_passed_on", task=old.id, to=new.id)

    def _anonymous_volumes(self, task: Assignment) -> dict[str, Path]:
        """Return the directories of a task's anonymous volumes, by their paths in the container."""
        found: dict[str, Path] = {}
        for mount in (self._files(task.id).spec() or {}).get("mounts", ()):
            source = self._volumes.data_dir(anonymous_name(task.id, mount["destination"]))
            if mount["source"] == str(source) and (volume := self._volumes.find(source.parent.name)):
                found |= {} if volume.shared else {mount["destination"]: source}
        return found

    async def record_start_end(self, task: Assignment, at: float, *, is_estimate: bool = False) -> None:
        """Record that a task's start ends at the Unix time `at`, unless it has ended before.

        An estimate counts only if nothing is recorded.
        """
        try:
            async with self._lock(task):
                history = await self._history(task)
                if history.ended_ns is None or (at * 1e9 < history.ended_ns and not is_estimate):
                    await self._save(task, replace(history, ended_ns=int(at * 1e9)))
        except SwarmError as error:
            _log.warning("task_start_not_recorded", task=task.id, error=error.message)

    async def search(self, task: Assignment, known: KeptFiles) -> KeptFiles:
        """Return what a task's container holds, given what it held earlier. Raises SwarmError."""
        if known is KeptFiles.DATA:
            return known
        async with self._lock(task):
            history = await self._history(task)
        try:
            return max(known, await run_tree_operation(self._search, task, history))
        except OSError as error:
            raise SwarmError(Code.UNAVAILABLE, f"cannot search the files of task {task.id}: {error}") from error

    def _search(self, task: Assignment, history: FileHistory) -> KeptFiles:
        kept, entries = KeptFiles.NONE, search_entries(self._list_roots(task, history))
        for found in filter(None, itertools.islice(entries, MAX_ENTRIES)):
            if found.is_database or history.start.precedes(found.changed_ns):
                return KeptFiles.DATA
            kept = KeptFiles.FROM_STARTS
        return KeptFiles.DATA if any(True for _ in entries) else kept

    async def after_exit(
        self, task: Assignment, known: KeptFiles, *, is_lost: bool, has_failed_start: bool
    ) -> KeptFiles:
        """Return what an exited task leaves to the replica's next task. If that is unknown, assume data.

        Args:
            is_lost: the task was killed or lost, so its exit says nothing about its files.
            has_failed_start: the start has failed even if the program has listened on a port.
        """
        try:
            async with asyncio.timeout(SEARCH_TIMEOUT_S):
                async with self._lock(task):
                    history = await self._history(task)
                if task.file_fate is FileFate.DISCARD and not history.predates_rules:
                    return KeptFiles.NONE
                kept = await self.search(task, known)
                has_failed = not is_lost and (has_failed_start or history.ended_ns is None)
                if kept is not KeptFiles.FROM_STARTS or not has_failed:
                    return kept
                await self._save(task, replace(history, has_failed=True))
        except (SwarmError, TimeoutError) as error:
            _log.warning("task_files_not_searched", task=task.id, error=str(error) or "the search takes too long")
            return KeptFiles.DATA
        return KeptFiles.NONE if history.failed_starts + 1 >= _max_failed_starts(task) else kept

    async def predates_rules(self, task: Assignment) -> bool:
        """Return whether a task's files began before the cluster's upgrade, so that an update must rescue them."""
        return (await self._history(task)).predates_rules

    async def roots(self, task: Assignment) -> list[SearchRoot]:
        """Return the places in which every file that a task has written is the replica's own."""
        return await run_tree_operation(self._list_roots, task, await self._history(task))

    def _list_roots(self, task: Assignment, history: FileHistory) -> list[SearchRoot]:
        names = frozenset(posixpath.basename(path) for path in self._mount_points(task))
        root = SearchRoot(
            Path(history.layer), "/", history.created_ns, changed_since_ns=history.first_start_ns, mount_points=names
        )
        roots = [root._replace(source=source, target=path) for path, source in self._anonymous_volumes(task).items()]
        # An overlay's layer has nothing but changes. With other drivers, the directory also has the image's files.
        return [*roots, *([root._replace(since_ns=0) if history.is_overlay else root] if history.layer else [])]

    def _mount_points(self, task: Assignment) -> list[str]:
        return [mount["destination"] for mount in (self._files(task.id).spec() or {}).get("mounts", ())]

    async def clear(self, task: Assignment) -> None:
        """Delete what a stopped task has created in `/tmp` and `/run`, and its PID files and sockets."""
        if (history := await self._history(task)).is_cleared:
            return
        await run_to_completion(run_tree_operation(self._clear_roots, task, history))
        await self._save(task, replace(history, is_cleared=True))

    def _clear_roots(self, task: Assignment, history: FileHistory) -> None:
        mount_points = self._mount_points(task)
        for root in self._list_roots(task, history):
            is_layer = history.is_overlay and root.target == "/"
            try:
                _clear(root, None, str(root.source), root.target, mount_points if is_layer else None)
            except OSError as error:  # the program may start all the same
                _log.warning("task_files_not_cleared", task=task.id, error=str(error))


def _max_failed_starts(task: Assignment) -> int:
    """Return how many starts may fail, so that the restart policy has an attempt left for the fresh one."""
    attempts = task.restart.policy.max_attempts if task.restart else 0
    return min(MAX_FAILED_STARTS, attempts - 1) if attempts else MAX_FAILED_STARTS


def _move_directory(source: Path, target: Path) -> None:
    """Replace `target` with `source`, and leave `source` empty. An empty or missing `source` was already moved."""
    if source.is_dir() and not is_empty_directory(source):
        remove_contents(target)
        source.rename(target)
    with contextlib.suppress(OSError):  # only `service cp` on the old task would miss it
        source.mkdir(exist_ok=True)


def _copy_directory(source: Path, target: Path) -> None:
    """Replace the contents of `target` with a copy of those of `source`. The image's deleted files reappear."""
    remove_contents(target)
    descriptor = os.open(target, os.O_RDONLY | os.O_DIRECTORY)
    try:
        copy_into(str(source), descriptor)
    finally:
        os.close(descriptor)


def _clear(root: SearchRoot, parent: int | None, name: str, path: str, mount_points: Collection[str] | None) -> None:
    """Delete the runtime files below a directory of a stopped container, without following a link.

    Args:
        mount_points: the container's mount points if `root` is an overlay's layer. Only then do directories go too,
            since those of the image reappear.
    """
    directory = f"{path.rstrip('/')}/"
    is_temporary = directory.startswith(RUNTIME_DIRECTORIES)
    with contextlib.ExitStack() as stack:
        descriptor = os.open(name, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
        stack.callback(os.close, descriptor)
        for entry in stack.enter_context(os.scandir(descriptor)):
            below = directory + entry.name
            if entry.is_dir(follow_symlinks=False):
                if is_temporary and mount_points is not None and not _has_mount_point(below, mount_points):
                    remove_tree(root.host_path(below))
                elif is_within_limits(below):
                    _clear(root, descriptor, entry.name, below, mount_points)
            elif is_temporary or _may_be_process_file(entry):
                info = entry.stat(follow_symlinks=False)
                if root.is_changed(info) and (is_temporary or is_process_file(entry.name, info.st_mode, info.st_size)):
                    os.unlink(entry.name, dir_fd=descriptor)


def _has_mount_point(directory: str, mount_points: Collection[str]) -> bool:
    return any(f"{path}/".startswith(f"{directory}/") for path in mount_points)


def _may_be_process_file(entry: os.DirEntry[str]) -> bool:
    """Return False for most files without a system call."""
    return not entry.is_file(follow_symlinks=False) or is_process_file(entry.name, stat.S_IFREG, 0)
