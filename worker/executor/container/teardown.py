"""Container teardown, ordered so that an interruption leaves no untracked resources."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import Awaitable, Callable
from typing import Final
from weakref import WeakValueDictionary

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.util.suppress import suppress_code
from swarmpy.worker.concurrency.fairness import ExpiringSemaphore, run_tree_operation
from swarmpy.worker.executor.cgroup_manager import CgroupManager
from swarmpy.worker.executor.container.protocols import (
    ContainerdClient,
    ContainerOutputRetainer,
    ImageProvider,
    TaskNetworking,
)
from swarmpy.worker.executor.directories import TaskDirectories
from swarmpy.worker.logs.store import LogStore
from swarmpy.worker.secrets.files import TaskSecretAndConfigFiles
from swarmpy.worker.volume.catalog import VolumeCatalog
from swarmpy.worker.volume.mounts import VolumeMounts

MAX_CONCURRENT_TEARDOWNS: Final = 8
PERMIT_EXPIRY_S: Final = 5.0
_KILL_TIMEOUT_S: Final = 10.0
_log = structlog.get_logger()


class ContainerTeardown:
    """Releases and removes containers. Every step is idempotent and can be repeated after an interruption."""

    def __init__(
        self,
        *,
        client: ContainerdClient,
        images: ImageProvider,
        networks: TaskNetworking,
        volumes: VolumeCatalog,
        volume_mounts: VolumeMounts,
        files: TaskSecretAndConfigFiles,
        directories: TaskDirectories,
        logs: LogStore,
        outputs: ContainerOutputRetainer,
        cgroups: CgroupManager,
    ) -> None:
        self._client = client
        self._images = images
        self._networks = networks
        self._volumes = volumes
        self._volume_mounts = volume_mounts
        self._files = files
        self._directories = directories
        self._logs = logs
        self._outputs = outputs
        self._cgroups = cgroups
        self._semaphore = ExpiringSemaphore(MAX_CONCURRENT_TEARDOWNS, PERMIT_EXPIRY_S)
        self._task_locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def release(self, task_id: str) -> None:
        """Release a stopped container's processes, network, log readers and mounts. Its files remain.

        Raises:
            SwarmError: UNAVAILABLE if a resource is busy or containerd is down; retry later.
        """
        async with self._semaphore.acquire():
            self._logs.disable_backpressure(task_id)
            await self._delete_task(task_id)
            await self._logs.finish(task_id)  # only now has the shim flushed all output
            await self._networks.detach(task_id)
            await self._cgroups.remove(task_id)
        await self._outputs.release(task_id)
        await self._volume_mounts.release(task_id)
        await self._files.delete_unpacked(task_id)
        self._files.release(task_id)

    async def reset(self, task_id: str) -> None:
        """Delete a stopped container's processes and cgroups. It keeps its network, mounts, files and log.

        Raises:
            SwarmError: UNAVAILABLE if a resource is busy or containerd is down; retry later.
        """
        async with self._semaphore.acquire():
            with self._logs.without_backpressure(task_id):
                await self._delete_task(task_id)
            await self._cgroups.remove(task_id)

    async def remove(self, task_id: str) -> None:
        """Release a container and delete its record, snapshot, anonymous volumes and directory.

        Raises:
            SwarmError: UNAVAILABLE if a resource is busy or containerd is down; retry later.
        """
        await self.release(task_id)
        await ignore_not_found(self._client.containers.delete(task_id))
        await self._images.remove_snapshot(task_id)
        await self._volumes.remove_task_volumes(task_id)
        # Delete the directory last. As long as it exists, `sweep` finds the task and can finish an interrupted removal.
        await run_tree_operation(self._directories.remove, task_id)

    def task_lock(self, task_id: str) -> asyncio.Lock:
        """Return the lock that keeps a task from being prepared while its leftover resources are being deleted."""
        lock = self._task_locks.get(task_id)
        if lock is None:
            lock = self._task_locks[task_id] = asyncio.Lock()
        return lock

    async def sweep(self, is_known: Callable[[str], bool]) -> None:
        """Delete the leftover resources of unknown tasks. Failures are logged and retried by the next call."""
        try:
            task_ids = await self._list_task_ids()
        except SwarmError as error:
            _log.warning("leftover_container_listing_failed", error=error.message)
            task_ids = set()
        for task_id in sorted(task_ids):
            try:
                async with self.task_lock(task_id):
                    if not is_known(task_id):  # checked per task, since new ones may be assigned meanwhile
                        await self.remove(task_id)
            except (SwarmError, OSError) as error:
                _log.warning("leftover_container_removal_failed", task=task_id, error=str(error))
        await self._networks.sweep(is_known)
        await self._cgroups.sweep(is_known)
        await self._volume_mounts.sweep(is_known)
        self._files.sweep(is_known)
        await run_tree_operation(self._volumes.local.sweep)  # can be slow

    async def _list_task_ids(self) -> set[str]:
        """Return the IDs of all tasks that have a containerd record, process, snapshot or volume."""
        records = {container.id for container in await self._client.containers.list()}
        processes = {process.container_id for process in await self._client.tasks.list()}
        return records | processes | await self._volumes.owners() | set(await self._images.snapshots())

    async def _delete_task(self, task_id: str) -> None:
        """Delete the containerd task with its shim, mounts and cgroups, killing it first if it still runs."""
        try:
            await self._client.tasks.delete(task_id)
        except SwarmError as error:
            if error.code is Code.NOT_FOUND:
                return
            if error.code is not Code.FAILED_PRECONDITION:
                raise
        else:
            return
        if await self._client.tasks.kill(task_id, signal.SIGKILL):
            try:
                async with asyncio.timeout(_KILL_TIMEOUT_S):
                    await self._client.tasks.wait(task_id)
            except TimeoutError as error:
                message = f"container {task_id} has not exited after SIGKILL; will retry later"
                raise SwarmError(Code.UNAVAILABLE, message) from error
        await ignore_not_found(self._client.tasks.delete(task_id))


async def ignore_not_found(call: Awaitable[object]) -> None:
    """Await a call and ignore a NOT_FOUND error."""
    with suppress_code(Code.NOT_FOUND):
        await call
