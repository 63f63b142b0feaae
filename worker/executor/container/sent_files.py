"""Mounts a task's writable sent directories from their volumes, and reports whether tasks have written there.

`swarmpy/worker/volume/sent/volume.py` explains the volumes. A task's files are merged when it starts, not when it is
prepared, since its predecessor may still be running then.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import operator
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import Final, TypeVar
from weakref import WeakValueDictionary

import structlog

from swarmpy.errors import SwarmError, precondition
from swarmpy.model.cluster.activities import Activity
from swarmpy.model.spec.payloads import archives, writable_archives
from swarmpy.model.spec.service_spec import STACK_LABEL
from swarmpy.model.storage.image_volumes import is_image_volume
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.sent_directories import CURRENT_TREE, SENT_VOLUME_LABEL, SentDirectory, common_part_name
from swarmpy.model.storage.unsaved_files import with_path
from swarmpy.model.storage.volume import LOCAL, OWNER_LABEL
from swarmpy.model.workload.helper_services import helped_name, is_helper
from swarmpy.util.aio.cancellation import race, run_to_completion
from swarmpy.util.clock import Clock, until_tick_s
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.concurrency.activities import attempt
from swarmpy.worker.concurrency.fairness import run_tree_operation
from swarmpy.worker.containerd.task_list import ListProcesses
from swarmpy.worker.containerd.types import ProcessStatus
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.executor.container.mount_points import create_mount_points
from swarmpy.worker.executor.container.unsaved_files import UnsavedFileTracker
from swarmpy.worker.executor.directories import TaskDirectories, disk_error
from swarmpy.worker.oci.inputs import BindMountSpec, TmpfsMountSpec
from swarmpy.worker.secrets.files import TaskSecretAndConfigFiles
from swarmpy.worker.secrets.trees import WritableTree
from swarmpy.worker.volume.catalog import VolumeCatalog
from swarmpy.worker.volume.data_search import SearchRoot
from swarmpy.worker.volume.sent.manifest import Access, Archive
from swarmpy.worker.volume.sent.tree import Tree
from swarmpy.worker.volume.sent.volume import REPLACED_DIR, SentVolume
from swarmpy.worker.volume.store import Volume
from swarmpy.worker.volume.subpaths import SubpathMounts
from swarmpy.worker.volume.user_files import RemovalReason, remove_user_files
from swarmpy.worker.volume.users import sent_volumes

IDLE_INTERVAL_S: Final = 5.0
FILE_INTERVAL_S: Final = 1.0
"""How often a single file is compared with the project's. A drain within that time could leave its change behind."""
DIRECTORY_INTERVAL_S: Final = 30.0
"""The same for a directory, which is data in any case."""
_MAX_NAMES: Final = 3
_T = TypeVar("_T")
_log: Final = structlog.get_logger()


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
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._check_at_s: dict[str, float] = {}
        self._has_attached = asyncio.Event()

    def mounts(self, task: Assignment) -> tuple[BindMountSpec, ...]:
        """Return the mounts of a task's directories. Their sources exist only after `attach`."""
        return tuple(
            BindMountSpec(str(self._subpaths.path(task.id, found.target)), found.target, read_only=found.read_only)
            for _, found in sent_volumes(task)
            if not found.data_volume
        )

    async def attach(self, task: Assignment) -> str:
        """Merge and mount the directories of a task that is about to start. Return a warning if files were rescued.

        Raises:
            SwarmError: the disk is full or failing, or an archive is invalid.
        """
        spec = self._files(task.id).spec() if sent_volumes(task) else None
        if spec is None:
            return ""
        sources, warnings = {mount["destination"]: mount["source"] for mount in spec["mounts"]}, []
        for name, directory in sent_volumes(task):
            # A task that was prepared before its directory had a volume keeps its own copy.
            if directory.data_volume or sources.get(directory.target) == str(self._mount_point(task, directory)):
                async with self._provide_locked(task, name, directory):
                    await self._merge(task, name, directory, sources)
                    warnings += await self._rescue(task, name, directory)
                self._has_attached.set()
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

    async def _merge(self, task: Assignment, name: str, directory: SentDirectory, sources: Mapping[str, str]) -> None:
        for other, found in self._users(name):
            await self._seed(other, name, found)
        archive, mounted = self._archive(task, directory), await self._mounted(name)
        declared = (record for record in mounts_of(task.version.task).written if not is_image_volume(record.mount))
        covering = {
            directory.location + target.removeprefix(directory.target): Path(sources[target])
            for target in (record.target for record in declared)
            if target.startswith(f"{directory.target}/") and target in sources
        }

        def merge(volume: SentVolume) -> None:
            volume.fill_covering_mounts(archive, covering, is_final=not is_helper(task.version.name))
            volume.attach(archive, is_shared=bool(mounted.keys() - {task.id}))
            volume.sweep(directory.location, mounted)

        await self._use(name, merge, is_flat=bool(directory.data_volume))
        if not directory.data_volume:
            data_dir, subpath = self._catalog.local.data_dir(name), f"{CURRENT_TREE}/{directory.location}"
            await self._subpaths.acquire(data_dir, subpath, task.id, directory.target)

    async def take_copies(self, task: Assignment) -> None:
        """Start new volumes with a stopped task's private copies, while the node still has their archives."""
        for name, directory in sent_volumes(task):
            if self._private_copy(task, directory) is not None:
                async with self._provide_locked(task, name, directory):
                    await self._seed(task, name, directory)

    async def detach(self, task: Assignment, *, will_return: bool) -> None:
        """Report what a released task has written. `will_return` means that the task has ended by itself."""
        for name, directory in sent_volumes(task):
            if directory.data_volume or await asyncio.to_thread(self._catalog.local.find, name) is None:
                continue
            try:
                async with self._lock(name):
                    await self._report_written(name)
                    if not will_return:
                        await self._use(name, partial(_sweep, directory.location, await self._mounted(name)))
                    await self._rescue(task, name, directory)
            except SwarmError as error:  # the files stay where they are, and a full disk needs the release
                _log.warning("sent_directory_not_updated", volume=name, error=error.message)

    async def run(self) -> None:
        """Check the directories in use for their first change, and remove needless volumes, until cancelled."""
        listed = await asyncio.to_thread(self._catalog.local.list)
        at_s = self._clock.monotonic() + DIRECTORY_INTERVAL_S
        self._check_at_s |= {volume.name: at_s for volume in listed if SENT_VOLUME_LABEL in volume.labels}
        while True:
            self._has_attached.clear()
            interval_s = await self.maintain()
            await race(self._has_attached.wait(), self._clock.sleep(until_tick_s(self._clock, interval_s)))

    async def maintain(self) -> float:
        """Do the work that is due. Return the seconds until the next call."""
        points = defaultdict[str, list[Path]](list)
        for task in self._tasks():
            for name, directory in sent_volumes(task):
                points[name] += [] if directory.data_volume else [self._mount_point(task, directory)]
        files = {name for name, found in points.items() if any(map(Path.is_file, found))}
        now_s = self._clock.monotonic()
        for name in sorted(points.keys() | self._check_at_s.keys()):
            if name not in files and now_s < self._check_at_s.get(name, 0.0):
                continue
            self._check_at_s[name] = now_s + DIRECTORY_INTERVAL_S
            try:
                with attempt(Activity.SENT_DIRECTORIES, f"volume {name}"):
                    async with self._lock(name):
                        if name not in points:
                            await self._forget(name)
                        elif any(map(Path.exists, points[name])):
                            await self._report_written(name)
            except SwarmError as error:
                _log.warning("sent_directory_not_checked", volume=name, error=error.message)
        return FILE_INTERVAL_S if files else IDLE_INTERVAL_S

    async def _report_written(self, name: str) -> None:
        store = self._catalog.local
        volume = await asyncio.to_thread(store.find, name)
        if volume is not None and not volume.written and (path := await self._use(name, SentVolume.find_written)):
            await asyncio.to_thread(store.record_written, name, tuple(with_path((), f"/{path}")))

    async def _forget(self, name: str) -> None:
        """Remove a volume that no task names, if it has only the project's files and no claim."""
        volume = await asyncio.to_thread(self._catalog.local.find, name)
        del self._check_at_s[name]
        is_unclaimed = volume is not None and SENT_VOLUME_LABEL in volume.labels and not volume.used_at
        if is_unclaimed and await self._use(name, SentVolume.has_only_project_files) and not self._users(name):
            await self._catalog.remove(name)

    def _lock(self, name: str) -> asyncio.Lock:
        return self._locks.setdefault(name, asyncio.Lock())

    @contextlib.asynccontextmanager
    async def _provide_locked(self, task: Assignment, name: str, directory: SentDirectory) -> AsyncIterator[None]:
        """Lock a volume, creating it if needed."""
        stack = task.version.labels[STACK_LABEL]
        labels = {STACK_LABEL: stack, OWNER_LABEL: stack, SENT_VOLUME_LABEL: directory.root}
        async with self._lock(name):
            volume = await self._catalog.provide(Volume(name=name, labels=labels, driver=LOCAL))
            if volume.options:
                raise precondition(f"volume {name} has driver options, so it cannot keep {directory.root}: remove it")
            yield

    async def _use(self, name: str, work: Callable[[SentVolume], _T], *, is_flat: bool = False) -> _T:
        data_dir = self._catalog.local.data_dir(name)

        def run() -> _T:
            with SentVolume(data_dir.parent, is_flat=is_flat) as volume:
                return work(volume)

        try:
            return await _run(run)
        except OSError as error:
            raise disk_error(data_dir, error) from error

    def _users(self, name: str) -> list[tuple[Assignment, SentDirectory]]:
        return [(task, found) for task in self._tasks() for volume, found in sent_volumes(task) if volume == name]

    async def _mounted(self, name: str) -> dict[str, int]:
        """Return the inode that each of a volume's tasks mounts, unless the task is known not to be running."""
        users = self._users(name)
        stopped = {task.id for task, _ in users if task.must_stop}
        if stopped:  # a stopped predecessor may not have been released yet
            stopped -= {row.container_id for row in await self._processes() if row.status is not ProcessStatus.STOPPED}
        points = {task.id: self._mount_point(task, found) for task, found in users if task.id not in stopped}
        return await asyncio.to_thread(self._subpaths.mounted_inodes, points)

    def _mount_point(self, task: Assignment, directory: SentDirectory) -> Path:
        return self._subpaths.path(task.id, directory.target)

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
            is_rescued = self._catalog.local.data_dir(volume).is_dir if volume else partial(operator.not_, found)
            await _run(remove_user_files, RemovalReason("a rescued volume has them", is_rescued), [replaced])
        return warnings

    def _archive(self, task: Assignment, directory: SentDirectory) -> Archive:
        parts = archives(task.version.task.container)[directory.target]
        user = (self._files(task.id).spec() or {})["process"]["user"]
        mode = 0 if directory.read_only else WritableTree(directory.target, 0).directory_mode(user["uid"])
        return Archive(
            name=common_part_name(parts),
            version=" ".join(part.payload for part in parts),
            service=helped_name(task.version.name),
            location=directory.location,
            modified_at=directory.modified_at,
            access=Access(user["uid"], user["gid"], mode),
            read=partial(self._payloads.read_archive, task, directory.target),
            is_outdated=directory.is_outdated,
        )

    async def _seed(self, task: Assignment, name: str, directory: SentDirectory) -> None:
        """Start a new volume with the private copy of a task that has been running since before 0.9.0.

        The task's release also rescues what it has written in the copy, so that its later writes are not lost.
        """
        if (copy := self._private_copy(task, directory)) is None:
            return
        archive = dataclasses.replace(self._archive(task, directory), modified_at=int(copy.parent.stat().st_mtime))
        try:
            await _run(lambda: archive.entries)
        except SwarmError as error:  # after a reboot; the next merge then rescues each file that differs
            _log.warning("sent_archive_missing", task=task.id, error=error.message)
            archive = dataclasses.replace(archive, read=list)
        await self._use(name, lambda volume: volume.seed(archive, copy))

    def _private_copy(self, task: Assignment, directory: SentDirectory) -> Path | None:
        """Return the private copy of a directory that the task's container mounts, if it has one."""
        files = self._files(task.id)
        copy = files.sent.paths(writable_archives(task.version.task.container)).get(directory.target)
        if copy is None or not copy.exists() or copy.is_symlink():
            return None
        return copy if any(mount["source"] == str(copy) for mount in (files.spec() or {}).get("mounts", ())) else None

    def _files(self, task_id: str) -> ContainerFiles:
        return ContainerFiles(self._directories.task_dir(task_id))


async def _run(work: Callable[..., _T], *args: object) -> _T:
    """Run blocking work to its end even if the caller is cancelled, so that the volume's lock covers all of it."""
    return await run_to_completion(run_tree_operation(work, *args))


def _sweep(location: str, mounted: Mapping[str, int], volume: SentVolume) -> None:
    """Sweep only while the present files are in use. Otherwise the next task may be of an earlier version."""
    if volume.is_mounted(location, mounted.values()):
        volume.sweep(location, mounted)
