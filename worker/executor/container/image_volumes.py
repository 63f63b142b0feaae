"""The node's part in naming image volumes, which `swarmpy/model/image_volumes.py` describes."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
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

    async def adopt(self, task: Assignment, files: ContainerFiles, *, is_running: bool) -> list[str]:
        """Rename the anonymous volumes that a task has started with, if its version now has image volumes there.

        An earlier volume of that name is kept under another. It wins against that of a stopped task, which is kept too.
        Return the new names, including those that an earlier call has given.
        """
        store = self._catalog.local
        mounts = () if is_hook_job(task.version.name) else task.version.task.container.mounts
        names = []
        for mount in filter(is_image_volume, mounts):
            anonymous = anonymous_name(task.id, normalize_path(mount.target))
            name, marker = expand(mount.source, task, self._node()), files.renamed_marker(anonymous)
            if await asyncio.to_thread(store.find, anonymous) is None:
                if marker.exists():
                    names.append(name)
                continue
            async with self._catalog.lock(name):
                other, exists = replaced_name(name, task.id), await asyncio.to_thread(store.find, name) is not None
                if not is_running:
                    name = other if exists else name
                elif exists and await self._catalog.running_users(name, self._processes) - {task.id}:
                    continue  # a successor writes to it, so this task's volume is named at its release
                else:
                    await asyncio.to_thread(_mark, marker)
                await run_to_completion(asyncio.to_thread(store.give_name, anonymous, name, mount.labels, other))
            _log.info("anonymous_volume_named", task=task.id, volume=name)
            names.append(name)
        return names


def _mark(marker: Path) -> None:
    try:
        write_atomic(marker, b"", durable=False)
    except SwarmError as error:  # a full disk must not keep a volume from its name
        _log.warning("volume_rename_not_recorded", error=error.message)


def _has_only_placeholders(directory: Path) -> bool:
    """Return whether a directory in the current root is missing or empty, apart from files such as `.gitkeep`."""
    return not directory.is_dir() or all(name in PLACEHOLDER_FILES for name in iter_names(directory))
