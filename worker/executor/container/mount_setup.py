"""Sets up a container's mounts: creates, mounts and fills its volumes, and checks the sources of its bind mounts."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.spec.service_spec import ContainerSpec
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.mounts import normalize_path
from swarmpy.model.storage.volume import PROJECT_PATH_LABEL
from swarmpy.model.storage.volume_claim import slot_key
from swarmpy.model.workload.hook import owner_name
from swarmpy.reasons import Reason
from swarmpy.util.aio.dedicated_thread import run_in_dedicated_thread
from swarmpy.util.ids import new_id
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.containerd.types import Mount
from swarmpy.worker.executor.container.mounts import VolumeMount, bind_and_tmpfs_mounts, volume_mounts, with_host_flags
from swarmpy.worker.executor.container.rootfs import RootfsAccess
from swarmpy.worker.executor.container.volume_populator import VolumePopulator
from swarmpy.worker.executor.directories import disk_error
from swarmpy.worker.image.types import Image
from swarmpy.worker.machine.node import NodeInfoForTasks
from swarmpy.worker.oci.inputs import BindMountSpec, TmpfsMountSpec
from swarmpy.worker.oci.mounts import mount_depth
from swarmpy.worker.secrets.trees import shared_directory_mode
from swarmpy.worker.templates import expand
from swarmpy.worker.volume.catalog import VolumeCatalog
from swarmpy.worker.volume.inventory import find_local
from swarmpy.worker.volume.mounts import VolumeMounts
from swarmpy.worker.volume.plugins.mounts import PluginVolumeUse
from swarmpy.worker.volume.project_volumes import prepare_directory
from swarmpy.worker.volume.shared_storage import find_shared_mount
from swarmpy.worker.volume.users import written_paths, written_volumes

SOURCE_TIMEOUT_S: Final = 30.0
"""Timeout for accessing mount sources, which may be on a file server."""

_T = TypeVar("_T")


class ContainerMountPreparer:
    """Sets up containers' mounts. Every step can be repeated after an interruption."""

    def __init__(
        self, catalog: VolumeCatalog, mounts: VolumeMounts, rootfs: RootfsAccess, node: Callable[[], NodeInfoForTasks]
    ) -> None:
        self._catalog = catalog
        self._mounts = mounts
        self._node = node
        self._populator = VolumePopulator(catalog.local, rootfs)

    async def create_volumes(self, assignment: Assignment, image: Image, root: Sequence[Mount]) -> None:
        """Create the volumes of a new standalone container, and fill those on the node's disk; mount nothing."""
        for requested in volume_mounts(assignment, image.config.volumes, self._expander(assignment)):
            volume = await self._catalog.provide(requested.volume, update=True)
            if not (volume.driver or volume.options or requested.subpath or requested.nocopy):
                await self._populator.populate(volume.name, requested.target, root, again=True)

    async def prepare(
        self, assignment: Assignment, image: Image, root: Sequence[Mount], owner: tuple[int, int]
    ) -> tuple[BindMountSpec | TmpfsMountSpec, ...]:
        """Return the mounts of a container that is about to start with the user and group IDs in `owner`.

        Its volumes stay mounted until the container has stopped and is released (`ContainerTeardown.release`).

        Raises:
            SwarmError: FAILED_PRECONDITION, before any volume is created, if data that the task requires is missing.
        """
        for name, copy in assignment.required_copies.items():
            if not name.startswith("/"):
                await asyncio.to_thread(self._catalog.local.require_copy, name, copy)
        if paths := written_paths(assignment, self._node()):
            await _with_timeout(assignment.version.task.container, partial(self._use_directories, assignment, paths))
        await self._prepare_project_volumes(assignment, owner)
        mounts = await self._resolve(assignment, image, root, assignment.id, is_new=not assignment.local)
        self._catalog.local.announce_paths(paths)
        if written := written_volumes(assignment, self._node()):
            await asyncio.to_thread(self._record_uses, assignment, written)
        return mounts

    def _use_directories(self, assignment: Assignment, paths: Collection[str]) -> None:
        """Record the file systems of a replica's directories, or raise if one that it requires is not mounted."""
        log = self._catalog.local.directory_mounts
        for path in paths:
            if path in assignment.required_copies and (point := log.absent_mount(path)):
                raise SwarmError(
                    Code.FAILED_PRECONDITION,
                    f"the file system with the data of {path} is no longer mounted at {point}: mount it; to start "
                    f"without that data, run `swarmpy service abandon-data {assignment.short_name}`",
                    reason=Reason.DATA_MISSING,
                )
            log.record(path)
        self._catalog.local.directory_writers.record(paths, assignment.short_name, assignment.id)

    async def _prepare_project_volumes(self, assignment: Assignment, owner: tuple[int, int]) -> None:
        """Make the new volumes that stand for a project's directories writable, also for services that share them."""
        if not any(PROJECT_PATH_LABEL in mount.labels for mount in assignment.version.task.container.mounts):
            return
        for requested in volume_mounts(assignment, (), self._expander(assignment)):
            if PROJECT_PATH_LABEL not in requested.volume.labels:
                continue
            volume = await self._catalog.provide(requested.volume)
            if volume.driver or volume.options:
                continue
            path, mode = self._catalog.local.data_dir(volume.name), shared_directory_mode(requested.target)
            try:
                await asyncio.to_thread(
                    prepare_directory, path, requested.subpath, None if requested.read_only else owner, mode
                )
            except OSError as error:
                raise disk_error(path, error) from error

    async def find_shared_storage(self, assignment: Assignment, mounted: Iterable[Mapping[str, Any]]) -> str:
        """Return why a container may write to storage that other nodes share; empty if it does not.

        `mounted` lists the mounts in the container's OCI spec.
        """
        expand_source = self._expander(assignment)
        writable = mounts_of(assignment.version.task).written
        names = {expand_source(record.volume) for record in writable if record.volume}
        for use in self._mounts.plugin_mounts.uses(assignment.id):
            if use is None or use.volume in names:
                return "it writes to a plugin's volume, which other nodes may share"
        targets = {normalize_path(expand_source(record.mount.target)) for record in writable}
        sources = [mount["source"] for mount in mounted if normalize_path(mount["destination"]) in targets]
        return await find_shared_mount(sources) if len(sources) >= len(targets) else "its mounts are unknown"

    def _record_uses(self, assignment: Assignment, names: set[str]) -> None:
        replica = slot_key(owner_name(assignment.version.name).casefold(), assignment.slot)
        for volume in find_local(self._catalog.local, names):
            self._catalog.local.record_use(volume.name, replica)

    @asynccontextmanager
    async def temporary_mounts(
        self, assignment: Assignment, image: Image, root: Sequence[Mount]
    ) -> AsyncIterator[tuple[BindMountSpec | TmpfsMountSpec, ...]]:
        """Yield a stopped container's mounts, outermost first, and keep their volumes mounted inside the context."""
        temporary_id = new_id(os.urandom)  # a separate ID, since the container may start and stop meanwhile
        try:
            found = await self._resolve(assignment, image, root, temporary_id, is_new=False)
            yield tuple(sorted(found, key=lambda mount: mount_depth(mount.target)))
        finally:
            await self._mounts.release(temporary_id)

    async def _resolve(
        self, assignment: Assignment, image: Image, root: Sequence[Mount], holder_id: str, *, is_new: bool
    ) -> tuple[BindMountSpec | TmpfsMountSpec, ...]:
        """Mount the container's volumes and return all its mounts.

        Args:
            holder_id: the ID under which the volumes are recorded as in use.
            is_new: whether the container is being created, which is the case whenever a service task is prepared.
        """
        container = assignment.version.task.container
        if not container.mounts and not image.config.volumes:
            return ()
        expander = self._expander(assignment)
        mounts = await _with_timeout(
            container, partial(bind_and_tmpfs_mounts, container, self._catalog.local, expander)
        )
        for requested in volume_mounts(assignment, image.config.volumes, expander):
            path = await self._mount_volume(requested, root, holder_id, is_new=is_new)
            mounts.append(BindMountSpec(str(path), requested.target, read_only=requested.read_only))
        return await _with_timeout(container, lambda: tuple(map(with_host_flags, mounts)))

    async def _mount_volume(
        self, requested: VolumeMount, root: Sequence[Mount], holder_id: str, *, is_new: bool
    ) -> Path:
        volume = await self._catalog.provide(requested.volume, update=is_new)
        if volume.driver:
            path = await self._mounts.plugin_mounts.acquire(PluginVolumeUse(volume.driver, volume.name), holder_id)
        else:
            path = self._catalog.local.host_path(volume)
            if volume.options:
                await self._mounts.acquire(volume, holder_id)
        if requested.subpath:
            path = await self._mounts.subpaths.acquire(path, requested.subpath, holder_id, requested.target)
        if requested.nocopy:
            return path
        if volume.driver or volume.options or requested.subpath:
            await self._populator.populate_mounted(volume.name, path, requested.target, root)
        else:
            await self._populator.populate(volume.name, requested.target, root, again=is_new)
        return path

    def _expander(self, assignment: Assignment) -> Callable[[str], str]:
        node = self._node()
        return lambda text: expand(text, assignment, node)


async def _with_timeout(container: ContainerSpec, inspect: Callable[[], _T]) -> _T:
    """Run a function that accesses mount sources. Raise FAILED_PRECONDITION if a source does not respond in time."""
    try:
        return await run_in_dedicated_thread(inspect, SOURCE_TIMEOUT_S)
    except TimeoutError as error:
        sources = ", ".join(mount.source for mount in container.mounts if mount.source)
        raise precondition(f"mount sources did not respond within {SOURCE_TIMEOUT_S:g} s: {sources}") from error
