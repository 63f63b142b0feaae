"""The node's part in naming image volumes, which `swarmpy/model/image_volumes.py` describes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import structlog

from swarmpy.aio.cancellation import run_to_completion
from swarmpy.errors import SwarmError
from swarmpy.files import write_atomic
from swarmpy.model.hook import is_hook_job
from swarmpy.model.image_volumes import is_image_volume, uncovering_paths, unnamed_data_paths
from swarmpy.model.mounts import PLACEHOLDER_FILES, normalize_path
from swarmpy.model.spec import Mount
from swarmpy.model.volume_transfer import replaced_name
from swarmpy.trees import iter_names
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.containerd import types
from swarmpy.worker.containerd.task_list import ListProcesses
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.executor.container.rootfs import RootfsAccess
from swarmpy.worker.executor.protocol import MissingImageVolumesError
from swarmpy.worker.image.types import Image
from swarmpy.worker.machine.node import NodeInfoForTasks
from swarmpy.worker.templates import expand
from swarmpy.worker.volume.catalog import VolumeCatalog
from swarmpy.worker.volume.store import anonymous_name

_Root = Sequence[types.Mount]
_log: Final = structlog.get_logger()


class ImageVolumes:
    """Finds the paths that need a named volume, and names anonymous ones. Every step can be repeated."""

    def __init__(
        self,
        catalog: VolumeCatalog,
        rootfs: RootfsAccess,
        node: Callable[[], NodeInfoForTasks],
        processes: ListProcesses,
    ) -> None:
        self._catalog, self._rootfs, self._node, self._processes = catalog, rootfs, node, processes

    async def unnamed_paths(self, task: Assignment, image_volumes: Iterable[str], root: _Root) -> tuple[str, ...]:
        """Return the paths at which a task would write data to an anonymous volume."""
        in_image = partial(self._rootfs.run_in_thread, self._rootfs.for_mounts(root))
        below = uncovering_paths(task.version.task)
        empty = [path for path in below if await in_image(partial(_has_only_placeholders, Path(path)))]
        return tuple(unnamed_data_paths(task.version.task, image_volumes, empty))

    async def require_names(self, task: Assignment, image: Image, root: _Root) -> None:
        """Raise MissingImageVolumesError if the leader must name some of a task's volumes first."""
        if task.reports_image_volumes and (paths := await self.unnamed_paths(task, image.config.volumes, root)):
            raise MissingImageVolumesError(paths)

    async def adopt_running(self, task: Assignment, files: ContainerFiles) -> list[str]:
        """Rename the anonymous volumes that a task has started with, if its version now has image volumes there.

        An earlier volume of that name is kept under another. If a successor is using it, the task's own volume is left
        to `adopt_stopped`. Return the new names, including those that an earlier call has given.
        """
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

    async def adopt_stopped(self, task: Assignment) -> None:
        """Rename a stopped task's anonymous volumes likewise. One whose name is taken is kept under another."""
        for mount, anonymous, name in self._renames(task):
            if await self._exists(anonymous):
                async with self._catalog.lock(name):
                    free_name = replaced_name(name, task.id) if await self._exists(name) else name
                    await self._rename(task, mount, anonymous, free_name)

    def _renames(self, task: Assignment) -> Iterator[tuple[Mount, str, str]]:
        """Yield each image volume of a task, with its anonymous name and its permanent one."""
        mounts = () if is_hook_job(task.version.name) else task.version.task.container.mounts
        for mount in filter(is_image_volume, mounts):
            yield mount, anonymous_name(task.id, normalize_path(mount.target)), expand(mount.source, task, self._node())

    async def _exists(self, name: str) -> bool:
        return await asyncio.to_thread(self._catalog.local.find, name) is not None

    async def _rename(self, task: Assignment, mount: Mount, anonymous: str, name: str) -> None:
        displaced = replaced_name(name, task.id)
        await run_to_completion(
            asyncio.to_thread(self._catalog.local.give_name, anonymous, name, mount.labels, displaced)
        )
        _log.info("anonymous_volume_named", task=task.id, volume=name)


def _mark(marker: Path) -> None:
    try:
        write_atomic(marker, b"", durable=False)
    except SwarmError as error:  # a full disk must not keep a volume from its name
        _log.warning("volume_rename_not_recorded", error=error.message)


def _has_only_placeholders(directory: Path) -> bool:
    """Return whether a directory in the current root is missing or empty, apart from files such as `.gitkeep`."""
    return not directory.is_dir() or all(name in PLACEHOLDER_FILES for name in iter_names(directory))
