"""Passes a container's own files, which are its writable layer and anonymous volumes, to the replica's next task.

    task A exits       a search finds whether it has files to keep     its final status says so
    A is released      its PID files, sockets and `/run` go            the rest waits, as the leader asks
    task B starts      A's directories are renamed to B's              this takes no longer for a gigabyte

If starts keep failing or one hangs, the files that may be the cause are set aside: all of them if none is data, and
otherwise `/tmp`. Nothing is set aside once a task has written to `/tmp` after its start, as a broker does.

`manager/volumes/kept_files.py` has the leader's part, and `unsaved_files.py` rescues the files that no task takes.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import math
import os
import posixpath
import stat
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Final
from weakref import WeakValueDictionary

import structlog
from msgspec.structs import replace

from swarmpy.errors import Code, SwarmError
from swarmpy.model.states import FileFate, KeptFiles
from swarmpy.model.storage.written_files import MAX_FAILED_STARTS, RUNTIME_DIRECTORIES, TMP, FileKind, is_process_file
from swarmpy.util.aio.cancellation import run_to_completion
from swarmpy.util.clock import Clock
from swarmpy.util.trees import is_empty_directory, remove_contents
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.concurrency.fairness import run_disk_write, run_tree_operation
from swarmpy.worker.containerd.types import Mount
from swarmpy.worker.executor.container.files import ContainerFiles, FileHistory
from swarmpy.worker.executor.container.protocols import ImageProvider
from swarmpy.worker.executor.container.tree_copy import copy_into
from swarmpy.worker.executor.directories import TaskDirectories
from swarmpy.worker.volume.data_search import SearchRoot, search_entries
from swarmpy.worker.volume.store import VolumeStore, anonymous_name
from swarmpy.worker.volume.user_files import RemovalReason, remove_user_files

MAX_ENTRIES: Final = 100_000
"""A container with more files than this is assumed to have data."""
SEARCH_TIMEOUT_S: Final = 10.0
HANG_FACTOR: Final = 5
"""A start hangs if it has not listened on a port after this many times as long as the last one took."""
MIN_HANG_S: Final = 60.0
MAX_LISTEN_S: Final = 120.0
"""A program that takes longer to listen may do so only on demand, so its next start has no deadline."""
_log: Final = structlog.get_logger()


class ContainerFileManager:
    """Searches, clears and hands over the own files of service containers. Every method can be repeated."""

    def __init__(self, volumes: VolumeStore, images: ImageProvider, directories: TaskDirectories, clock: Clock) -> None:
        self._volumes, self._images, self._directories, self._clock = volumes, images, directories, clock
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._unsaved: dict[str, FileHistory] = {}  # the histories that a full disk has refused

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
        if history := self._unsaved.get(task.id) or await asyncio.to_thread(self._files(task.id).history):
            return history
        return replace(await self._new_history(task), predates_rules=True, uses_tmp=True)

    async def _new_history(self, task: Assignment) -> FileHistory:
        root, prepared_at = await self._root(task.id), await asyncio.to_thread(self._files(task.id).prepared_at)
        return FileHistory(
            layer=str(root.writable_directory) if root else "",
            is_overlay=root is not None and root.type == "overlay",
            created_ns=math.floor(prepared_at) * 10**9,
            began_ns=int(prepared_at * 1e9),
        )

    async def _save(self, task: Assignment, history: FileHistory) -> None:
        try:
            await run_disk_write(self._files(task.id).save_history, history)
            self._unsaved.pop(task.id, None)
        except SwarmError as error:  # the task must run even on a full disk
            self._unsaved[task.id] = history
            _log.warning("task_start_not_recorded", task=task.id, error=error.message)

    async def before_start(self, task: Assignment, predecessor: Assignment | None, *, copies: bool = False) -> None:
        """Record that a start begins. Before a task's first start, give it the files of `predecessor`.

        Args:
            copies: the predecessor keeps running, so its files are copied. Otherwise it must have been released.

        Raises:
            SwarmError: UNAVAILABLE; the files are still the predecessor's.
        """
        now_ns = int(self._clock.now() * 1e9)
        if not (history := self._unsaved.get(task.id) or await asyncio.to_thread(self._files(task.id).history)):
            history = replace(await self._new_history(task), first_start_ns=now_ns)
            if predecessor is not None:
                history = await self._take_over(predecessor, task, history, copies=copies)
        history = replace(history, has_failed=False, has_listened=False, is_cleared=False, resets_tmp=False)
        await self._save(task, replace(history, began_ns=now_ns, ended_ns=None))

    async def _take_over(self, old: Assignment, new: Assignment, history: FileHistory, *, copies: bool) -> FileHistory:
        """Give a task its predecessor's files, and return its history with theirs."""
        earlier = await (self._history(old) if copies else self.clear(old))
        history = replace(
            history,
            created_ns=earlier.created_ns,
            first_start_ns=earlier.first_start_ns,
            predates_rules=earlier.predates_rules,
            uses_tmp=earlier.uses_tmp,
        )
        if not earlier.resets_tmp:
            history = replace(
                history,
                failed_starts=earlier.failed_starts + 1 if earlier.has_failed else 0,
                has_worked=earlier.has_worked or not earlier.has_failed,
                listen_s=earlier.listen_s,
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

    async def record_start_end(
        self, task: Assignment, at: float, *, is_estimate: bool = False, listens: bool = False
    ) -> None:
        """Record that a task's start ends at the Unix time `at`, unless it has ended before.

        An estimate counts only if nothing is recorded.
        """
        try:
            async with self._lock(task):
                history = before = await self._history(task)
                if history.ended_ns is None or (at * 1e9 < history.ended_ns and not is_estimate):
                    history = replace(history, ended_ns=int(at * 1e9))
                if listens and not history.has_listened:
                    listen_s = history.listen_s if is_estimate else max(1.0, at - history.began_ns / 1e9)
                    history = replace(history, has_listened=True, listen_s=listen_s)
                if history != before:
                    await self._save(task, history)
        except SwarmError as error:
            _log.warning("task_start_not_recorded", task=task.id, error=error.message)

    async def start_timeout_s(self, task: Assignment) -> float:
        """Return the time after which a task's start hangs; 0 if no task with its files has listened on a port."""
        listen_s = (await self._history(task)).listen_s
        return max(HANG_FACTOR * listen_s, MIN_HANG_S) if 0 < listen_s <= MAX_LISTEN_S else 0.0

    async def give_up_start(self, task: Assignment, known: KeptFiles) -> bool:
        """Return whether a task has not listened yet, and has files to set aside. If so, count its starts as failed."""
        async with self._lock(task):
            history = await self._history(task)
            if history.has_listened or not await self._find_suspects(task, history, known):
                return False
            await self._save(task, replace(history, has_failed=True, failed_starts=MAX_FAILED_STARTS, listen_s=0.0))
            return True

    async def _find_suspects(self, task: Assignment, history: FileHistory, known: KeptFiles) -> str:
        """Return the directory that is safe to set aside for a start that fails; empty if there is none."""
        if (in_tmp := await self._search(task, history, TMP)) is KeptFiles.DATA:
            return ""
        if known is not KeptFiles.DATA and await self._search(task, history) is not KeptFiles.DATA:
            return "/"
        return TMP if in_tmp else ""

    async def search(self, task: Assignment, known: KeptFiles) -> KeptFiles:
        """Return what a task's container holds, given what it held earlier. Raises SwarmError."""
        if known is KeptFiles.DATA:
            return known
        async with self._lock(task):
            history = await self._history(task)
        return max(known, await self._search(task, history))

    async def uses_tmp(self, task: Assignment) -> bool:
        """Return whether a task with these files has written to `/tmp` after its start. Raises SwarmError."""
        return await self._search(task, await self._history(task), TMP) is KeptFiles.DATA

    async def _search(self, task: Assignment, history: FileHistory, directory: str = "/") -> KeptFiles:
        def search() -> KeptFiles:
            ignored = (FileKind.DISPOSABLE,) if directory == TMP else (FileKind.DISPOSABLE, FileKind.TEMPORARY)
            kept, entries = KeptFiles.NONE, search_entries(_below(self._list_roots(task, history), directory))
            for found in filter(None, itertools.islice(entries, MAX_ENTRIES)):
                if found.is_database or (found.kind not in ignored and history.start.precedes(found.changed_ns)):
                    return KeptFiles.DATA
                kept = KeptFiles.FROM_STARTS
            return KeptFiles.DATA if any(True for _ in entries) else kept

        try:
            return KeptFiles.DATA if directory == TMP and history.uses_tmp else await run_tree_operation(search)
        except OSError as error:
            raise SwarmError(Code.UNAVAILABLE, f"cannot search the files of task {task.id}: {error}") from error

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
                if not kept or not (has_failed or history.has_failed):
                    return kept
                is_due = history.failed_starts + 1 >= _max_failed_starts(task)
                suspects = await self._find_suspects(task, history, kept) if is_due else ""
                await self._save(task, replace(history, has_failed=True, resets_tmp=suspects == TMP))
        except (SwarmError, TimeoutError) as error:
            _log.warning("task_files_not_searched", task=task.id, error=str(error) or "the search takes too long")
            return KeptFiles.DATA
        return KeptFiles.NONE if suspects == "/" else kept

    async def roots(self, task: Assignment, directory: str = "/") -> list[SearchRoot]:
        """Return the places below `directory` in which every file that a task has written is the replica's own."""
        history = await self._history(task)
        return await run_tree_operation(lambda: list(_below(self._list_roots(task, history), directory)))

    def _list_roots(self, task: Assignment, history: FileHistory) -> list[SearchRoot]:
        mounts = (self._files(task.id).spec() or {}).get("mounts", ())
        names = frozenset(posixpath.basename(mount["destination"]) for mount in mounts)
        root = SearchRoot(
            Path(history.layer), "/", history.created_ns, changed_since_ns=history.first_start_ns, mount_points=names
        )
        roots = [root._replace(source=source, target=path) for path, source in self._anonymous_volumes(task).items()]
        # An overlay's layer has nothing but changes. With other drivers, the directory also has the image's files.
        return [*roots, *([root._replace(since_ns=0) if history.is_overlay else root] if history.layer else [])]

    async def clear(self, task: Assignment) -> FileHistory:
        """Delete a stopped task's PID files and sockets, and what it has created in `/run`. Return its history."""
        if not (history := await self._history(task)).is_cleared:
            await run_to_completion(run_tree_operation(self._clear_roots, task, history))
            history = replace(history, is_cleared=True, uses_tmp=await self.uses_tmp(task))
            await self._save(task, history)
        return history

    def _clear_roots(self, task: Assignment, history: FileHistory) -> None:
        reason = RemovalReason("they belong to a process that has exited", self._files(task.id).root.exists)
        roots = self._list_roots(task, history)
        for root in roots:
            remove_user_files(reason, [root.source], partial(_is_process_file, root))
        for directory in RUNTIME_DIRECTORIES:
            remove_written(reason, _below(roots, directory))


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


def _below(roots: Iterable[SearchRoot], directory: str) -> Iterator[SearchRoot]:
    """Yield the parts of `roots` that are in a directory of the container, unless a link leads to that."""
    for root in roots:
        if (target := f"{root.target.rstrip('/')}/").startswith(directory):
            yield root
        elif directory.startswith(target):
            source = root.source.resolve() / directory.removeprefix(target)
            if os.path.realpath(source) == str(source) and source.is_dir():
                yield root._replace(source=source, target=directory.rstrip("/"))


def remove_written(reason: RemovalReason, roots: Iterable[SearchRoot]) -> None:
    """Delete what a stopped container has written. Directories go only from an overlay, where the image's reappear."""

    def is_written(root: SearchRoot, entry: os.DirEntry[str]) -> bool:
        if entry.is_dir(follow_symlinks=False):
            return root.since_ns == 0 and entry.name not in (root.mount_points or ())
        return root.is_changed(entry.stat(follow_symlinks=False))

    for root in roots:
        remove_user_files(reason, [root.source], partial(is_written, root))


def _is_process_file(root: SearchRoot, entry: os.DirEntry[str]) -> bool:
    if entry.is_file(follow_symlinks=False) and not is_process_file(entry.name, stat.S_IFREG, 0):
        return False  # which spares most files a system call
    info = entry.stat(follow_symlinks=False)
    return root.is_changed(info) and is_process_file(entry.name, info.st_mode, info.st_size)
