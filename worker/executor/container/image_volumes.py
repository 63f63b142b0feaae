"""Turns a task's anonymous volumes into image volumes: named volumes at the `VOLUME` paths of its image.

`swarmpy/model/storage/image_volumes.py` explains image volumes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import structlog

from swarmpy.errors import SwarmError, precondition
from swarmpy.model.spec.service_spec import STACK_LABEL, Mount
from swarmpy.model.storage.data_directory import DataDirectory, find_data_directory, find_old_mount, find_unused_data
from swarmpy.model.storage.engines import (
    POSTGRES,
    POSTGRES_HOME,
    POSTGRES_OLD_DATA,
    UNDECLARED_PATHS,
    database_base,
    is_scratch,
)
from swarmpy.model.storage.image_volumes import is_replica_volume, uncovering_paths, unnamed_data_paths, volume_name
from swarmpy.model.storage.mount_records import describe_mount
from swarmpy.model.storage.mounts import PLACEHOLDER_FILES, normalize_path
from swarmpy.model.storage.volume_transfer import replaced_name
from swarmpy.model.workload.hook import is_hook_job
from swarmpy.util.aio.cancellation import run_to_completion
from swarmpy.util.files import sync_file_system, write_atomic
from swarmpy.util.trees import iter_names
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.concurrency.fairness import run_tree_operation
from swarmpy.worker.containerd import types
from swarmpy.worker.containerd.task_list import ListProcesses
from swarmpy.worker.containerd.types import ProcessStatus
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.executor.container.rootfs import RootfsAccess
from swarmpy.worker.executor.container.tree_copy import link_tree
from swarmpy.worker.executor.directories import disk_error
from swarmpy.worker.executor.protocol import MissingImageVolumesError
from swarmpy.worker.image.types import Image
from swarmpy.worker.machine.node import NodeInfoForTasks
from swarmpy.worker.templates import expand
from swarmpy.worker.volume.catalog import VolumeCatalog
from swarmpy.worker.volume.store import anonymous_name
from swarmpy.worker.volume.user_files import RemovalReason, remove_user_files

_Root = Sequence[types.Mount]
_log: Final = structlog.get_logger()


class ImageVolumes:
    """Helps to turn a service's anonymous volumes into named volumes, so that their data outlives each task.

    It finds the paths at which a task writes to an anonymous volume, and renames such volumes. Every method is
    idempotent.
    """

    def __init__(
        self,
        catalog: VolumeCatalog,
        rootfs: RootfsAccess,
        node: Callable[[], NodeInfoForTasks],
        processes: ListProcesses,
        tasks: Callable[[], Iterable[Assignment]],
        layer: Callable[[str], Awaitable[Sequence[Path]]],
    ) -> None:
        """`tasks` returns the node's tasks. `layer` returns the directories of a task's writable layer."""
        self._tasks, self._layer = tasks, layer
        self._catalog, self._rootfs, self._node, self._processes = catalog, rootfs, node, processes

    async def unnamed_paths(self, task: Assignment, image_volumes: Iterable[str], root: _Root) -> tuple[str, ...]:
        """Return the paths at which a task would write data to an anonymous volume."""
        in_image = partial(self._rootfs.run_in_thread, self._rootfs.for_mounts(root))
        below = uncovering_paths(task.version.task)
        empty = [path for path in below if await in_image(partial(_has_only_placeholders, Path(path)))]
        paths = unnamed_data_paths(task.version.task, image_volumes, empty)
        return tuple(path for path in paths if task.keeps_logs_and_caches or not is_scratch(path))  # COMPAT(0.11.0)

    async def require_names(self, task: Assignment, image: Image, root: _Root) -> None:
        """Raise MissingImageVolumesError if the leader must first give names to a task's anonymous volumes."""
        await self._check_data_directory(task, image, root)  # first, so that no volume is added for a rejected task
        if task.reports_image_volumes and (paths := await self.unnamed_paths(task, image.config.volumes, root)):
            raise MissingImageVolumesError(paths)

    async def _check_data_directory(self, task: Assignment, image: Image, root: _Root) -> None:
        """Reject a service task if its PostgreSQL would not find its data, or would exit because of a misplaced mount.

        PostgreSQL 18 has a new data path, and exits if only the old path is mounted. That mount is still allowed if the
        old path is a symlink, as in early images of version 18, since the server may then work. The check runs while
        the task's predecessor still serves.
        """
        directory = find_data_directory(task.version.task, database_base(image.config.env, image.config.cmd or ()))
        if task.local or directory is None:
            return
        if POSTGRES_HOME in directory.mounts:
            if problem := await asyncio.to_thread(self._find_unused_data, task, directory):
                raise precondition(problem)
        elif (problem := find_old_mount(directory)) and not await self._rootfs.run_in_thread(
            self._rootfs.for_mounts(root), Path(POSTGRES_OLD_DATA).is_symlink
        ):
            raise precondition(problem)

    def _find_unused_data(self, task: Assignment, directory: DataDirectory) -> str:
        """Return an error message if PostgreSQL's data directory is empty, but its volume has a database elsewhere.

        This method blocks. It reads the volume, because after `stack rm` no earlier spec shows where the data was. A
        service that sets PGDATA is not checked, since it has chosen its directory.
        """
        mounts = (mount for target, mount in directory.mounts.items() if target.startswith(POSTGRES_HOME))
        is_plain = all(describe_mount(mount).is_plain_volume for mount in mounts)
        if not is_plain or any(entry.startswith("PGDATA=") for entry in task.version.task.container.env):
            return ""

        def host_path(source: str) -> Path:
            return self._catalog.local.data_dir(expand(source, task, self._node())).resolve()

        # A new service has no named volume for the image's VOLUME path yet. Use the name that the volume will get,
        # since a removed service may have left its data under that name.
        (source, part), stack = directory.location, task.version.labels.get(STACK_LABEL, task.service_id)
        source = source or volume_name(stack, task.version.name, directory.path)
        mount = directory.mounts[POSTGRES_HOME]
        if "subpath" in mount.options or (host_path(source) / part / POSTGRES.marker).exists():
            return ""
        home = host_path(mount.source)
        markers = (marker for depth in range(3) for marker in sorted(home.glob("*/" * depth + POSTGRES.marker)))
        found = next((marker.parent for marker in markers if marker.resolve() == marker), None)
        return find_unused_data(directory, str(found.relative_to(home))) if found else ""

    async def rename_for_running_task(self, task: Assignment, files: ContainerFiles) -> list[str]:
        """Rename a running task's anonymous volumes, if its spec now mounts named volumes at their paths.

        If another volume already has the new name, that volume is kept under a different name. But if another task is
        using it, the anonymous volume is renamed only when this task stops.

        Return the new names, including those from earlier calls.
        """
        # Create the volumes that the container has not mounted, since a replica can claim only an existing volume.
        for mount, name in self._unmounted(task, files):
            await asyncio.to_thread(self._catalog.local.ensure, name, labels=mount.labels)
        names = []
        for mount, anonymous, name in self._renames(task):
            marker = files.renamed_marker(anonymous)
            if not await self._exists(anonymous):
                if marker.exists():
                    names.append(name)
                continue
            async with self._catalog.lock(name):
                if await self._exists(name) and await self._catalog.running_users(name, self._processes) - {task.id}:
                    continue
                await asyncio.to_thread(_mark, marker)
                await self._rename(task, mount, anonymous, name)
            names.append(name)
        return names

    async def rename_for_stopped_task(self, task: Assignment) -> None:
        """Give a stopped task's anonymous volumes their permanent names, or a fallback name if that name is taken."""
        for mount, anonymous, name in self._renames(task):
            if await self._exists(anonymous):
                async with self._catalog.lock(name):
                    free_name = replaced_name(name, task.id) if await self._exists(name) else name
                    await self._rename(task, mount, anonymous, free_name)

    async def take_over(self, task: Assignment, files: ContainerFiles) -> None:
        """Before a task starts, move its stopped predecessors' files into its volumes (see `carry_over`).

        The cleanup of those predecessors may not have run yet.
        """
        if not any(mount.target in UNDECLARED_PATHS for mount, _, _ in self._renames(task)):
            return
        for old in list(self._tasks()):
            is_predecessor = (old.service_id, old.slot) == (task.service_id, task.slot) and old.id != task.id
            if is_predecessor and self._unmounted(old, files.for_task(old.id)):
                running = {
                    row.container_id for row in await self._processes() if row.status is not ProcessStatus.STOPPED
                }
                if old.must_stop and old.id not in running:
                    await self.carry_over(old, files.for_task(old.id))

    async def carry_over(self, task: Assignment, files: ContainerFiles) -> None:
        """Move files from a stopped task's writable layer into named volumes that were added after the task started.

        A volume that has other files or is in use stays as it is. The task's files are then saved in a separate volume.
        """
        store = self._catalog.local
        for mount, name in self._unmounted(task, files):
            async with self._catalog.lock(name):
                volume = await asyncio.to_thread(store.ensure, name, labels=mount.labels)
                if not (marker := files.renamed_marker(name)).exists():
                    if not store.is_empty(name) or await self._catalog.running_users(name, self._processes):
                        continue
                    await asyncio.to_thread(_mark, marker)
                for layer in await self._layer(task.id):
                    source = layer / mount.target.lstrip("/")
                    await run_to_completion(run_tree_operation(_move_files, source, store.data_dir(name)))
                # These files come from the old task. Clear the record of a first start, so that a failure of the next
                # task does not mark the volume as half initialized.
                await asyncio.to_thread(store.replace_first_start, name, volume.first_start, None)

    def _unmounted(self, task: Assignment, files: ContainerFiles) -> list[tuple[Mount, str]]:
        """Return the mount and name of each automatically added database volume that the task's container lacks."""
        volumes = [(mount, name) for mount, _, name in self._renames(task) if mount.target in UNDECLARED_PATHS]
        if not volumes or (spec := files.spec()) is None:
            return []
        mounted = {mount["destination"] for mount in spec.get("mounts", ())}
        return [(mount, name) for mount, name in volumes if mount.target not in mounted]

    def _renames(self, task: Assignment) -> Iterator[tuple[Mount, str, str]]:
        """Yield the mount, anonymous name and permanent name of each of a task's image volumes.

        The manager adds such a volume to a service for a data path of its image, such as a `VOLUME`. A task that
        started before that keeps the path's data in an anonymous volume.
        """
        mounts = () if is_hook_job(task.version.name) else task.version.task.container.mounts
        for mount in filter(is_replica_volume, mounts):
            yield mount, anonymous_name(task.id, normalize_path(mount.target)), expand(mount.source, task, self._node())

    async def _exists(self, name: str) -> bool:
        return await asyncio.to_thread(self._catalog.local.find, name) is not None

    async def _rename(self, task: Assignment, mount: Mount, anonymous: str, name: str) -> None:
        displaced = replaced_name(name, task.id)
        await run_to_completion(
            asyncio.to_thread(self._catalog.local.give_name, anonymous, name, mount.labels, displaced)
        )
        _log.info("anonymous_volume_named", task=task.id, volume=name)


def _move_files(source: Path, data_dir: Path) -> None:
    if source.is_symlink() or not source.is_dir():
        return
    try:
        link_tree(source, data_dir.resolve())
        sync_file_system(data_dir)
        remove_user_files(RemovalReason("a volume has them now", data_dir.is_dir), [source])
    except OSError as error:
        raise disk_error(data_dir, error) from error


def _mark(marker: Path) -> None:
    try:
        write_atomic(marker, b"", durable=False)
    except SwarmError as error:  # the rename must go ahead even on a full disk
        _log.warning("volume_rename_not_recorded", error=error.message)


def _has_only_placeholders(directory: Path) -> bool:
    """Return whether a directory in the current root is missing or empty, apart from files such as `.gitkeep`."""
    return not directory.is_dir() or all(name in PLACEHOLDER_FILES for name in iter_names(directory))
