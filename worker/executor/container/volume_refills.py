"""Copies a new image's files into a task's named volumes (a refill), or warns that a volume hides them.

When a task is prepared, the image's files are listed at the path of each volume. When the task starts, the previous
task has stopped. A volume that was added automatically for a `VOLUME` path then gets the new files, if that is safe.
"""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from hashlib import sha256
from itertools import islice
from typing import Final

import structlog
from msgspec.structs import replace

from swarmpy.model.spec.service_spec import STACK_LABEL, Mount
from swarmpy.model.spec.swarm_image import is_swarm_image
from swarmpy.model.storage.image_volumes import is_image_volume, merges_new_files, volume_name
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.mounts import normalize_path
from swarmpy.model.workload.hook import is_hook_job, owner_name
from swarmpy.util.trees import iter_names, remove_tree
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.concurrency.fairness import run_disk_write, run_tree_operation
from swarmpy.worker.concurrency.subprocess_jobs import ForkServerClient
from swarmpy.worker.containerd import types
from swarmpy.worker.executor.container.files import ContainerFiles
from swarmpy.worker.executor.container.protocols import ContainerdClient
from swarmpy.worker.executor.container.rootfs import RootfsAccess
from swarmpy.worker.executor.directories import disk_error
from swarmpy.worker.machine.node import NodeInfoForTasks
from swarmpy.worker.templates import expand
from swarmpy.worker.volume import image_files
from swarmpy.worker.volume.catalog import VolumeCatalog
from swarmpy.worker.volume.image_files import Comparison, VolumeFiles
from swarmpy.worker.volume.inventory import is_plain_directory

_STAGING_DIR: Final = "_refill"
_MAX_NAMES: Final = 1000
_Root = Sequence[types.Mount]
_log: Final = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class _PopulatedVolume:
    """A task's named volume at a path where an image may have files.

    `is_refilled` means that the volume was added automatically, and so may be updated with a new image's files.
    """

    name: str
    mount: Mount
    files: VolumeFiles
    is_refilled: bool
    merges: bool


class VolumeRefiller:
    """Copies a new image's files into the volumes that were added automatically for a task's `VOLUME` paths.

    Every method is safe to repeat after a crash.
    """

    def __init__(
        self,
        catalog: VolumeCatalog,
        client: ContainerdClient,
        rootfs: RootfsAccess,
        processes: ForkServerClient,
        node: Callable[[], NodeInfoForTasks],
    ) -> None:
        self._catalog, self._client, self._rootfs = catalog, client, rootfs
        self._processes, self._node = processes, node

    async def before_mounting(self, task: Assignment, files: ContainerFiles, root: _Root) -> Assignment:
        """Return the task unchanged or, for a hook job, without the volumes that still have the old image's files.

        A hook runs while the old task still uses those volumes, so they cannot be updated yet. The hook gets anonymous
        volumes instead, or it would run the old code.
        """
        if not is_hook_job(task.version.name):
            return task
        outdated = []
        for volume in (volume for volume in await self._volumes(task, files) if volume.is_refilled):
            await self._list_image(volume, root)
            if (await self._compare(volume)).can_refill:
                outdated.append(volume.mount)
        spec = task.version.task
        container = replace(
            spec.container, mounts=tuple(mount for mount in spec.container.mounts if mount not in outdated)
        )
        return replace(task, version=replace(task.version, task=replace(spec, container=container)))

    async def after_mounting(self, task: Assignment, files: ContainerFiles, root: _Root) -> None:
        """List the image's files at each volume's path, and record which image has populated a new volume.

        This is done early, while the previous task still serves.
        """
        for volume in await self._volumes(task, files):
            if await asyncio.to_thread(volume.files.is_current):
                continue
            await self._list_image(volume, root)
            if not volume.files.origin.exists():
                await self._compare(volume)

    async def refill(self, task: Assignment, files: ContainerFiles, root: _Root) -> str:
        """Copy the files of a task's image into its automatically added volumes, where that is safe.

        Return a warning about any of the image's files that a volume still hides.
        """
        warnings, volumes = [], [] if is_hook_job(task.version.name) else await self._volumes(task, files)
        for volume in volumes:
            async with self._catalog.lock(volume.name):
                if not await asyncio.to_thread(volume.files.is_current):
                    if not volume.files.listing.exists():
                        await self._list_image(volume, root)
                    warnings.append(await self._refill(volume, root))
                if volume.is_refilled and is_swarm_image(task.version.task.container.image):
                    warnings.append(await self._check_copied_files(volume, root))
        mounts = task.version.task.container.mounts
        targets = [normalize_path(mount.target) for mount in mounts if mount.source]
        if volumes and len(targets) > 1:
            warnings += await asyncio.to_thread(lambda: list(_covered_files(volumes, targets)))
        return "; ".join(filter(None, warnings))

    async def record_origins(
        self, task: Assignment, names: Collection[str], files: ContainerFiles, root: _Root
    ) -> None:
        """Record that a running task's image has populated these volumes, so a later image can update them."""
        for volume in await self._volumes(task, files):
            if volume.name in names and not volume.files.origin.exists():
                await self._list_image(volume, root)
                await self._processes.run(partial(image_files.record_origin, volume.files))

    async def _refill(self, volume: _PopulatedVolume, root: _Root) -> str:
        found = await self._compare(volume)
        if not found.files:
            return ""
        if not volume.is_refilled:
            cause = "a named volume is populated only once: have the entrypoint copy them, or mount it elsewhere"
        elif not volume.files.origin.exists():
            cause = (
                "it is unknown what the replica has written there: copy them in, or remove the service and the volume"
            )
        elif not found.can_refill:
            cause = "the replica has written to it: save that data elsewhere, and remove the service and the volume"
        elif await self._catalog.running_users(volume.name, self._client.tasks.list):
            cause = "another container is using it: update stop-first"
        else:
            await self._replace_files(volume, root)
            _log.info("image_volume_refilled", volume=volume.name, files=found.files)
            return ""
        others = f" and {found.files - 1} more" if found.files > 1 else ""
        path = normalize_path(f"{volume.mount.target}/{found.example}")
        return f"volume {volume.name} hides the new image's {path}{others}, because {cause}"

    async def _check_copied_files(self, volume: _PopulatedVolume, root: _Root) -> str:
        """Return a warning if a build has changed files that an entrypoint once copied into the volume.

        The files are not replaced, since such an entrypoint may rely on the outdated files to detect that it must
        upgrade the data.
        """
        data, origin, listing, image_id = volume.files
        files = VolumeFiles(data, origin.with_stem(f"{origin.stem}-copy"), listing.with_suffix(".copy"), image_id)
        target = normalize_path(volume.mount.target)
        if await asyncio.to_thread(files.is_current):
            return ""
        names = await asyncio.to_thread(lambda: frozenset(islice(iter_names(data), _MAX_NAMES)))
        if not names or await self._has_files(root, target):
            return ""
        find = partial(image_files.find_copied_directory, target, names)
        if not (source := await self._rootfs.run_in_subprocess(self._rootfs.for_mounts(root), find)):
            await asyncio.to_thread(image_files.mark_current, files)
            return ""
        copy = dataclasses.replace(volume, mount=replace(volume.mount, target=source), files=files)
        await self._list_image(copy, root)
        if not (found := await self._compare(copy)).files:
            return ""
        return (
            f"volume {volume.name} has an earlier copy of the new image's {source}/{found.example}: have the "
            f"entrypoint copy it to {target} at every start or, if the volume has no data, set `volume_affinity: none`"
        )

    async def _replace_files(self, volume: _PopulatedVolume, root: _Root) -> None:
        staged = volume.files.data.with_name(_STAGING_DIR)
        await run_tree_operation(remove_tree, staged)
        try:
            await run_disk_write(staged.mkdir)
            await self._rootfs.copy(root, volume.mount.target, staged)
            await self._processes.run(partial(image_files.refill, volume.files, staged))
        except OSError as error:
            raise disk_error(staged, error) from error
        finally:
            await run_tree_operation(remove_tree, staged)

    async def _compare(self, volume: _PopulatedVolume) -> Comparison:
        compare = partial(image_files.compare, volume.files, merges=volume.merges)
        # Most database images have no files here, and comparing empty listings needs no subprocess.
        if volume.files.are_listings_empty():
            return await asyncio.to_thread(compare)
        return await self._processes.run(compare)

    async def _list_image(self, volume: _PopulatedVolume, root: _Root) -> None:
        target, listing = volume.mount.target, volume.files.listing
        try:
            if await self._has_files(root, target):
                work = partial(image_files.list_directory, target)
                output = await run_disk_write(lambda: listing.open("wb"))
                await self._rootfs.run_in_subprocess(self._rootfs.for_mounts(root), work, output)
            else:
                await run_disk_write(listing.write_bytes, image_files.EMPTY_LISTING)
        except OSError as error:
            raise disk_error(listing, error) from error

    async def _has_files(self, root: _Root, path: str) -> bool:
        found = await self._rootfs.find_directory(root, path)
        return found is not None and not found.is_empty

    async def _volumes(self, task: Assignment, files: ContainerFiles) -> list[_PopulatedVolume]:
        """Return a service task's existing volumes that are on the node's disk and are populated from its image."""
        written = () if task.local else mounts_of(task.version.task).written
        mounts = (record.mount for record in written if record.is_plain_volume)
        populated = [
            mount for mount in mounts if mount.options.get("nocopy") != "true" and "subpath" not in mount.options
        ]
        found = [await asyncio.to_thread(self._find, task, files, mount) for mount in populated]
        return [volume for volume in found if volume is not None]

    def _find(self, task: Assignment, files: ContainerFiles, mount: Mount) -> _PopulatedVolume | None:
        store, version = self._catalog.local, task.version
        name, path = expand(mount.source, task, self._node()), normalize_path(expand(mount.target, task, self._node()))
        if (volume := store.find(name)) is None or not is_plain_directory(store, volume):
            return None
        service, data = owner_name(version.name), store.data_dir(name)
        # Services that share a volume may use different images. So the record of which image populated the volume is
        # kept per service and path.
        key = sha256(f"{service}\0{path}".encode()).hexdigest()[:16]
        return _PopulatedVolume(
            name,
            mount,
            VolumeFiles(
                data, data.with_name(f"origin-{key}.json"), files.root / f"listing-{key}.json", files.image_id()
            ),
            is_refilled=is_image_volume(mount)
            or name.startswith(volume_name(version.labels.get(STACK_LABEL, version.service_id), service, path)),
            merges=merges_new_files(mount) or is_swarm_image(version.task.container.image),
        )


def _covered_files(volumes: Sequence[_PopulatedVolume], targets: Collection[str]) -> Iterator[str]:
    """Yield a warning for each mount that hides files which a replica has written to an automatically added volume."""
    for volume in (volume for volume in volumes if volume.is_refilled):
        top = normalize_path(volume.mount.target)
        for target in (target for target in targets if target.startswith(f"{top}/")):
            if image_files.has_own_files(volume.files, target.removeprefix(f"{top}/")):
                yield (
                    f"the mount at {target} covers files that the replica has written to volume {volume.name}: remove "
                    "the mount, or move the files into it"
                )
