"""Mounts a task's writable sent directories from their volumes, and reports the data in them.

`swarmpy/worker/volume/sent/volume.py` explains the volumes. A task gets its tree when it starts, not when it is
prepared, since its predecessor may still be running then.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import errno
import os
import time
from collections.abc import AsyncIterator, Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Final, TypeVar

import structlog

from swarmpy.errors import SwarmError, precondition
from swarmpy.linux.proc import boot_id
from swarmpy.model.cluster.activities import Activity
from swarmpy.model.spec.payloads import archives, writable_archives
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.storage.sent_directories import SENT_VOLUME_LABEL, SentDirectory
from swarmpy.model.storage.volume import LOCAL, OWNER_LABEL
from swarmpy.model.storage.written_files import StartPeriod
from swarmpy.model.workload.helper_services import helped_name
from swarmpy.util.aio.cancellation import race, run_to_completion
from swarmpy.util.archive.file_tree import TreeEntry
from swarmpy.util.clock import Clock, until_tick_s
from swarmpy.util.files import sync_file_system
from swarmpy.util.trees import remove_tree
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.concurrency.activities import attempt
from swarmpy.worker.concurrency.fairness import run_tree_operation
from swarmpy.worker.containerd.task_list import ListProcesses
from swarmpy.worker.containerd.types import ProcessStatus
from swarmpy.worker.executor.container.data_search import SearchRoot
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.executor.container.mount_points import create_mount_points
from swarmpy.worker.executor.container.rescued_volumes import link_tree
from swarmpy.worker.executor.container.unsaved_files import UnsavedFileTracker
from swarmpy.worker.executor.directories import TaskDirectories, disk_error
from swarmpy.worker.oci.inputs import BindMountSpec, TmpfsMountSpec
from swarmpy.worker.secrets.files import TaskSecretAndConfigFiles
from swarmpy.worker.secrets.trees import WritableTree
from swarmpy.worker.volume.catalog import VolumeCatalog
from swarmpy.worker.volume.sent.manifest import Access, Archive
from swarmpy.worker.volume.sent.tree import Tree
from swarmpy.worker.volume.sent.volume import REPLACED_DIR, SentVolume
from swarmpy.worker.volume.store import Volume
from swarmpy.worker.volume.subpaths import SubpathMounts
from swarmpy.worker.volume.users import sent_volumes

IDLE_INTERVAL_S: Final = 5.0
SEARCH_INTERVAL_S: Final = 1.0
"""How often a directory is searched until it has data. A drain within that time could leave the first file behind."""
SLOW_SEARCH_INTERVAL_S: Final = 30.0
SYNC_INTERVAL_S: Final = 0.25
FLUSH_DELAY_S: Final = 5.0
SEARCH_CPU_SHARE: Final = 0.01
SYNC_CPU_SHARE: Final = 0.05
UNUSED_TREE_S: Final = 300.0
"""How long the tree of a crashed task's version waits for the next task, while other versions run."""
_MAX_NAMES: Final = 3
_T = TypeVar("_T")
_log: Final = structlog.get_logger()


@dataclass
class _OpenVolume:
    """A volume's loaded state, which is valid for the copy of `created_at`, and when its next work is due."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    trees: SentVolume | None = None
    created_at: float = 0.0
    search_at_s: float = 0.0
    sync_at_s: float = 0.0
    retire_at_s: float = 0.0

    def close(self) -> None:
        if self.trees is not None:
            self.trees.close()
        self.trees = None


class SentFiles:
    """The sent directories that the node keeps in volumes. `tasks` returns the node's tasks, also the stopped ones."""

    def __init__(
        self,
        catalog: VolumeCatalog,
        subpaths: SubpathMounts,
        payloads: TaskSecretAndConfigFiles,
        unsaved: UnsavedFileTracker,
        directories: TaskDirectories,
        tasks: Callable[[], Iterable[Assignment]],
        processes: ListProcesses,
        clock: Clock,
    ) -> None:
        self._catalog, self._subpaths, self._payloads, self._unsaved = catalog, subpaths, payloads, unsaved
        self._directories, self._tasks, self._processes, self._clock = directories, tasks, processes, clock
        self._volumes: dict[str, _OpenVolume] = {}
        self._has_attached, self._has_merged = asyncio.Event(), asyncio.Event()

    def mounts(self, task: Assignment) -> tuple[BindMountSpec, ...]:
        """Return the mounts of a task's directories. Their sources exist only after `attach`."""
        return tuple(
            BindMountSpec(str(self._subpaths.path(task.id, found.target)), found.target, read_only=found.read_only)
            for _, found in sent_volumes(task)
        )

    async def attach(self, task: Assignment) -> str:
        """Mount the directories of a task that is about to start. Return a warning if files were rescued.

        Raises:
            SwarmError: the disk is full or failing, or an archive is invalid.
        """
        spec = self._files(task.id).spec() if sent_volumes(task) else None
        if spec is None:
            return ""
        sources, warnings = {mount["destination"]: mount["source"] for mount in spec["mounts"]}, []
        for name, directory in sent_volumes(task):
            if sources.get(directory.target) != str(self._subpaths.path(task.id, directory.target)):
                continue  # it was prepared before the directory had a volume
            async with self._open(task, name, directory) as trees:
                await self._adopt_copies(name, trees)
                live, data_dir = await self._live_tasks(trees) | {task.id}, self._catalog.local.data_dir(name)
                subpath = await _run(trees.attach, task.id, self._archive(task, directory), live)
                await self._subpaths.acquire(data_dir, subpath, task.id, directory.target)
                warnings += await self._rescue(task, name, directory)
                self._volumes[name].search_at_s = self._clock.monotonic() + SEARCH_INTERVAL_S
            self._has_attached.set()
            self._has_merged.set()
        mounts = [
            TmpfsMountSpec(mount["destination"], ())
            if mount["type"] == "tmpfs"
            else BindMountSpec(mount["source"], mount["destination"], read_only="ro" in mount["options"])
            for mount in spec["mounts"]
        ]
        sent = archives(task.version.task.container)
        binds = (mount for mount in mounts if isinstance(mount, BindMountSpec))
        await create_mount_points([mount for mount in binds if mount.target in sent and mount.read_only], mounts)
        return "; ".join(warnings)

    async def take_copies(self, task: Assignment) -> None:
        """Move a stopped task's private copies into their volumes, while the node still has their archives.

        COMPAT(0.10.0): a task that started before the upgrade was finalized has such copies.
        """
        for name, directory in sent_volumes(task):
            if self._private_copy(task, directory) is not None:
                async with self._open(task, name, directory) as trees:
                    await self._adopt(task, name, directory, trees, is_stopped=True)

    async def detach(self, task: Assignment, *, will_return: bool) -> None:
        """Pass on what a released task has written. `will_return` means that the task has ended by itself."""
        for name, directory in sent_volumes(task):
            if await asyncio.to_thread(self._catalog.local.find, name) is None:
                continue
            try:
                async with self._open(task, name, directory) as trees:
                    if task.id in trees.task_ids:
                        live = await self._live_tasks(trees) - {task.id}
                        await _run(partial(trees.detach, task.id, live, will_return=will_return))
                        self._volumes[name].retire_at_s = self._clock.monotonic() + UNUSED_TREE_S
                    await self._rescue(task, name, directory)
            except SwarmError as error:  # the files stay where they are, and a full disk needs the release
                _log.warning("sent_directory_not_updated", volume=name, error=error.message)

    async def run(self) -> None:
        """Search and synchronize the directories in use, and remove needless volumes, until cancelled."""
        listed = await asyncio.to_thread(self._catalog.local.list)
        for name in (volume.name for volume in listed if SENT_VOLUME_LABEL in volume.labels):
            self._volumes.setdefault(name, _OpenVolume())
        async with asyncio.TaskGroup() as group:
            group.create_task(self._flush_merges())
            while True:
                self._has_attached.clear()
                interval_s = await self.maintain()
                await race(self._has_attached.wait(), self._clock.sleep(interval_s))

    async def maintain(self) -> float:
        """Do the work that is due. Return the seconds until the next call."""
        interval_s, named = IDLE_INTERVAL_S, set[str]()
        active: dict[str, tuple[Assignment, SentDirectory]] = {}
        for task in self._tasks():
            for name, directory in sent_volumes(task):
                named.add(name)
                if self._subpaths.path(task.id, directory.target).exists() or self._private_copy(task, directory):
                    active[name] = task, directory
        for name in sorted(active.keys() | self._volumes.keys() - named):
            try:
                if name in active:
                    interval_s = min(interval_s, await self._maintain(name, *active[name]))
                else:
                    await self._forget(name)
            except SwarmError as error:
                _log.warning("sent_directory_not_updated", volume=name, error=error.message)
        return until_tick_s(self._clock, interval_s)

    async def _maintain(self, name: str, task: Assignment, directory: SentDirectory) -> float:
        state, now_s = self._volumes.setdefault(name, _OpenVolume()), self._clock.monotonic()
        is_forked = state.trees is not None and state.trees.is_forked
        if now_s >= state.search_at_s or (is_forked and now_s >= state.sync_at_s):
            with attempt(Activity.SENT_DIRECTORIES, f"volume {name}"):
                async with self._open(task, name, directory) as trees:
                    if now_s < state.search_at_s:
                        state.sync_at_s = now_s + await _run(_cpu_s, trees.synchronize) / SYNC_CPU_SHARE
                        return SYNC_INTERVAL_S
                    state.search_at_s = now_s + SLOW_SEARCH_INTERVAL_S  # stays if this fails
                    await self._adopt_copies(name, trees)
                    pause_s = await _run(_cpu_s, trees.refresh) / SEARCH_CPU_SHARE
                    state.search_at_s = now_s + max(pause_s, SLOW_SEARCH_INTERVAL_S if trees.written.data else 0.0)
                    if trees.is_forked and now_s >= state.retire_at_s and (live := await self._live_tasks(trees)):
                        await _run(trees.retire_unused, live)
                        await self._rescue(task, name, directory)
        return SYNC_INTERVAL_S if is_forked else SEARCH_INTERVAL_S

    async def _flush_merges(self) -> None:
        """Record when merged files are on disk. That can take seconds, so neither a start nor a search waits for it."""
        while True:
            await self._has_merged.wait()
            self._has_merged.clear()
            await self._clock.sleep(FLUSH_DELAY_S)
            for name, state in list(self._volumes.items()):
                async with state.lock:
                    unflushed = state.trees.unflushed() if state.trees is not None else []
                try:
                    if unflushed:
                        await run_tree_operation(sync_file_system, self._catalog.local.data_dir(name))
                        async with state.lock:
                            if state.trees is not None:
                                await _run(state.trees.mark_flushed, unflushed)
                except OSError as error:  # the next boot checks the files instead
                    _log.warning("sent_directory_not_flushed", volume=name, error=error.strerror)

    async def _forget(self, name: str) -> None:
        """Close a volume that no task names, and remove it if it has only the project's files and no claim."""
        state = self._volumes[name]
        async with state.lock:
            state.close()
            volume = await asyncio.to_thread(self._catalog.local.find, name)
            directory = self._catalog.local.data_dir(name).parent
            if not any(name == other for task in self._tasks() for other, _ in sent_volumes(task)):
                del self._volumes[name]
                if volume and not volume.used_at and await _run(_has_only_project_files, directory):
                    await self._catalog.remove(name)

    @contextlib.asynccontextmanager
    async def _open(self, task: Assignment, name: str, directory: SentDirectory) -> AsyncIterator[SentVolume]:
        """Lock a volume, creating it if needed, and report its data afterwards."""
        state, store = self._volumes.setdefault(name, _OpenVolume()), self._catalog.local
        stack = task.version.labels[STACK_LABEL]
        labels = {STACK_LABEL: stack, OWNER_LABEL: stack, SENT_VOLUME_LABEL: directory.root}
        async with state.lock:
            volume = await self._catalog.provide(Volume(name=name, labels=labels, driver=LOCAL))
            if volume.options:
                raise precondition(f"volume {name} has driver options, so it cannot keep {directory.root}: remove it")
            try:
                if state.trees is None or state.created_at != volume.created_at:
                    state.close()
                    state.trees = SentVolume(store.data_dir(name).parent, boot_id(), self._start_period)
                    state.created_at = volume.created_at
                    await _run(state.trees.load)
                yield state.trees
            except OSError as error:
                state.close()
                raise disk_error(store.data_dir(name), error) from error
            if state.trees.written.data != volume.written:
                await asyncio.to_thread(store.record_written, name, state.trees.written.data)

    async def _live_tasks(self, trees: SentVolume) -> set[str]:
        """Return the users of a volume that may run. A stopped predecessor may not have been released yet."""
        live = {key for key in trees.task_ids if await asyncio.to_thread(self._subpaths.has_mounts, key)}
        if stopping := {task.id for task in self._tasks() if task.id in live and task.must_stop}:
            running = {row.container_id for row in await self._processes() if row.status is not ProcessStatus.STOPPED}
            live -= stopping - running
        return live

    async def _rescue(self, task: Assignment, name: str, directory: SentDirectory) -> list[str]:
        """Put the files that merges have replaced into rescued volumes, and return a warning for each volume."""
        warnings = []
        for replaced in sorted((self._catalog.local.data_dir(name).parent / REPLACED_DIR).glob("*")):
            with Tree(replaced) as tree:
                found: list[str] = await _run(list, tree.files_below(""))
            paths, root = (
                [directory.path_in_task(path) for path in found],
                (replaced / directory.location, directory.target),
            )
            if not all(paths):  # some are from another service's part of the directory
                paths, root = [f"/{path}" for path in found], (replaced, "/")
            roots = [SearchRoot(*root, 0, is_for_data=True, is_exhaustive=True)]
            if volume := await self._unsaved.rescue_files(task, roots, replaced.name[-8:]):
                names = ", ".join(paths[:_MAX_NAMES]) + " and more" * (len(paths) > _MAX_NAMES)
                warnings.append(
                    f"the project's files replace what a task wrote in {names}, which is in volume {volume}"
                )
            await _run(remove_tree, replaced)
        return warnings

    def _archive(self, task: Assignment, directory: SentDirectory) -> Archive:
        parts = archives(task.version.task.container)[directory.target]
        user = (self._files(task.id).spec() or {})["process"]["user"]
        mode = 0 if directory.read_only else WritableTree(directory.target, 0).directory_mode(user["uid"])
        return Archive(
            name=parts[0].source.rpartition(".")[0],
            version=" ".join(part.payload for part in parts),
            service=helped_name(task.version.name),
            location=directory.location,
            modified_at=directory.modified_at,
            access=Access(user["uid"], user["gid"], mode),
            read=partial(self._payloads.read_archive, task, directory.target),
        )

    async def _adopt_copies(self, name: str, trees: SentVolume) -> None:
        """COMPAT(0.10.0): see `take_copies`. A running task's mount follows its copy into the volume."""
        for task in list(self._tasks()):
            for directory in (found for volume, found in sent_volumes(task) if volume == name):
                await self._adopt(task, name, directory, trees, is_stopped=False)

    async def _adopt(
        self, task: Assignment, name: str, directory: SentDirectory, trees: SentVolume, *, is_stopped: bool
    ) -> None:
        data_dir = self._catalog.local.data_dir(name)
        if (copy := self._private_copy(task, directory)) is None:
            return
        if not is_stopped and copy.stat().st_dev != data_dir.stat().st_dev:
            return
        archive = self._archive(task, directory)

        def read() -> list[TreeEntry]:
            try:
                return list(archive.read())
            except SwarmError as error:  # after a reboot; the next merge then rescues each file that differs
                _log.warning("sent_archive_missing", task=task.id, error=error.message)
                return []

        unpacked = dataclasses.replace(archive, modified_at=int(copy.parent.stat().st_mtime), read=read)
        if not await _run(lambda: unpacked.entries):
            unpacked = dataclasses.replace(unpacked, version="", read=list)
        subpath = await _run(trees.adopt, task.id, unpacked, partial(_move_copy, copy, data_dir.parent / "copy"))
        if not is_stopped:
            mounted = await self._subpaths.acquire(data_dir, subpath, task.id, directory.target)
            await _run(_keeping_time, copy.parent, partial(copy.symlink_to, mounted))  # for a restart in place

    def _private_copy(self, task: Assignment, directory: SentDirectory) -> Path | None:
        """Return the private copy of a directory that the task's container mounts, if it has one."""
        files = self._files(task.id)
        copy = files.sent.paths(writable_archives(task.version.task.container)).get(directory.target)
        if copy is None or not copy.exists() or copy.is_symlink():
            return None
        return copy if any(mount["source"] == str(copy) for mount in (files.spec() or {}).get("mounts", ())) else None

    def _start_period(self, task_id: str) -> StartPeriod | None:
        is_known = task_id.replace("-", "").isalnum() and self._files(task_id).root.is_dir()
        return self._files(task_id).start_period() if is_known else None

    def _files(self, task_id: str) -> ContainerFiles:
        return ContainerFiles(self._directories.task_dir(task_id))


async def _run(work: Callable[..., _T], *args: object) -> _T:
    """Run blocking work to its end even if the caller is cancelled, so that the volume's lock covers all of it."""
    return await run_to_completion(run_tree_operation(work, *args))


def _cpu_s(work: Callable[[], None]) -> float:
    started_s = time.thread_time()
    work()
    return time.thread_time() - started_s


def _has_only_project_files(directory: Path) -> bool:
    try:
        return SentVolume(directory, boot_id(), lambda _: None).has_only_project_files()
    except OSError as error:
        raise disk_error(directory, error) from error


def _move_copy(copy: Path, scratch: Path, tree: Tree, location: str) -> None:
    """Move a private copy into a tree; through `scratch` if the volume is on another file system."""
    try:
        _keeping_time(copy.parent, partial(tree.move_in, copy, location))
    except OSError as error:
        if error.errno != errno.EXDEV:
            raise
        remove_tree(scratch)
        scratch.mkdir(mode=0o700)
        link_tree(copy, scratch / copy.name)
        tree.move_in(scratch / copy.name, location)
        _keeping_time(copy.parent, partial(copy.rename, copy.with_suffix(".moved")))


def _keeping_time(directory: Path, change: Callable[[], object]) -> None:
    """Change the directory of a task's copies but not its modification time, which is that of the unchanged files."""
    modified_ns = directory.stat().st_mtime_ns
    change()
    os.utime(directory, ns=(modified_ns, modified_ns))
