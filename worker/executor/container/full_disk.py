"""Starting and removing containers on a full disk.

Rolling back a service that has filled the disk would deadlock: the new task needs space that the old task holds. These
steps prevent that:

    the new task cannot be prepared     it reports DISK_HELD_BY_SERVICE, and keeps trying
    the leader stops the old task       although its successor is not ready
    the old task is released            its layer is emptied; if the data is in a volume, reserved disk space is freed
    the new task starts

Only a task that an update replaces, or that is removed, loses its files. A crash never empties a container.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Final

import structlog

from swarmpy.daemon.full_disk import DiskReserve
from swarmpy.errors import Code, SwarmError
from swarmpy.model.states import FileFate, TaskState
from swarmpy.reasons import Reason
from swarmpy.util.trees import ignore_error, walk_status
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.concurrency.fairness import run_tree_operation
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.executor.container.protocols import ImageProvider
from swarmpy.worker.executor.directories import TaskDirectories
from swarmpy.worker.volume.user_files import OWNER_REMOVED, RemovalReason, remove_user_files

LARGE_BYTES: Final = 32 << 20
LARGE_FILES: Final = 1000
"""A task below both `LARGE_BYTES` and `LARGE_FILES` has not filled the disk, so it is not stopped or emptied."""
_log: Final = structlog.get_logger()


def is_out_of_space(error: SwarmError) -> bool:
    """Return whether an error's message reports a full disk. containerd and runc have no error code for that."""
    return "no space left" in error.message.lower()


class FullDiskRelief:
    """Frees space on a full disk as tasks stop, and restores the space that the node reserves for such emergencies.

    `tasks` returns the node's tasks.
    """

    def __init__(
        self,
        reserve: DiskReserve,
        images: ImageProvider,
        directories: TaskDirectories,
        tasks: Callable[[], Iterable[Assignment]],
    ) -> None:
        self._reserve, self._images, self._directories, self._tasks = reserve, images, directories, tasks
        self._in_the_way: set[str] = set()  # IDs of the running tasks whose service had no disk space for a new task

    async def refill(self) -> None:
        try:
            await asyncio.to_thread(self._reserve.refill)
        except OSError as error:
            _log.warning("disk_reserve_not_refilled", error=str(error))

    async def is_disk_full(self) -> bool:
        return await asyncio.to_thread(self._reserve.is_disk_full)

    async def explain(self, task: Assignment, error: SwarmError) -> SwarmError:
        """Return the retryable error for a service task that waits for disk space.

        Its reason is DISK_HELD_BY_SERVICE if the service's other tasks on this node hold large or many files.
        """
        paths: list[Path] = []
        for other in list(self._tasks()):
            if other.service_id == task.service_id and other.id != task.id and other.desired_state is TaskState.RUNNING:
                self._in_the_way.add(other.id)
                paths += await self.layer(other.id) + await run_tree_operation(self._writable_mounts, other.id)
        reason = Reason.DISK_HELD_BY_SERVICE if await run_tree_operation(_is_large, paths) else Reason.NONE
        return SwarmError(Code.RESOURCE_EXHAUSTED, error.message, retryable=True, reason=reason)

    def _lacks_space(self, task: Assignment) -> bool:
        # A task whose service lacked disk space for a new task is emptied even if the disk is no longer full. The first
        # replica that stopped may have freed only a little.
        return not task.local and (task.id in self._in_the_way or self._reserve.is_disk_full())

    def reason_to_empty(self, task: Assignment) -> RemovalReason:
        is_replaced = task.file_fate in (FileFate.NONE, FileFate.DISCARD)
        return RemovalReason("the disk is full, and no task gets them", lambda: is_replaced and self._lacks_space(task))

    async def after_release(self, task: Assignment, *, was_stopped: bool) -> None:
        """If the disk is full, empty the writable layer of a service task that was replaced or removed.

        Normally the layer is kept for the task history.

        Args:
            was_stopped: the task did not exit by itself. Only then is part of the disk reserve freed, so that a crash
                loop cannot use it up.
        """
        if not await asyncio.to_thread(self._lacks_space, task):
            return
        if await run_tree_operation(_is_large, await self.layer(task.id)):
            await self._empty_layer(task.id, self.reason_to_empty(task))
        self._in_the_way.discard(task.id)
        if was_stopped and task.desired_state >= TaskState.SHUTDOWN:
            await asyncio.to_thread(self._reserve.release, 1 / 4)

    async def unblock_removal(self, task_id: str) -> None:
        """Free the space that containerd needs to record the removal of a container."""
        await self._empty_layer(task_id, OWNER_REMOVED)
        await self.lend_space()

    async def lend_space(self) -> None:
        """Free a small part of the disk space held in reserve, enough to write a few metadata records."""
        await asyncio.to_thread(self._reserve.release, 1 / 16)

    async def _empty_layer(self, task_id: str, reason: RemovalReason) -> None:
        if await run_tree_operation(remove_user_files, reason, await self.layer(task_id), lambda _: True):
            _log.warning("layer_emptied_on_full_disk", task=task_id)

    async def layer(self, task_id: str) -> list[Path]:
        """Return the host directories of a container's writable layer; none with a block-device storage driver."""
        try:
            mounts = await self._images.mounts(task_id)
        except SwarmError as error:
            if error.code is not Code.NOT_FOUND:
                raise
            return []
        return [Path(directory) for mount in mounts if (directory := mount.writable_directory)]

    def _writable_mounts(self, task_id: str) -> list[Path]:
        mounts = (ContainerFiles(self._directories.task_dir(task_id)).spec() or {}).get("mounts", ())
        return [Path(mount["source"]) for mount in mounts if mount["type"] == "bind" and "ro" not in mount["options"]]


def _is_large(directories: Iterable[Path]) -> bool:
    """Return whether the directories together reach `LARGE_BYTES` or `LARGE_FILES`. The scan stops at either limit."""
    size_bytes = 0
    entries = (info for directory in directories for _, info in walk_status(f"{directory}/.", ignore_error))
    for files, info in enumerate(entries, 1):
        size_bytes += 512 * info.st_blocks
        if files >= LARGE_FILES or size_bytes >= LARGE_BYTES:
            return True
    return False
