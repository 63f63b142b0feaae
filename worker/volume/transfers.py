"""This node's part in volume transfers: filling staging volumes, reading volumes for other nodes, and the swap.

A transfer never writes to a volume that is in use. It fills a *staging* volume, and then two renames make that the
volume and keep the previous data as a *replaced* volume. All three are ordinary volumes, so whatever an interrupted
transfer leaves behind shows in `volume ls`. Writers of a staging volume and the swap hold its `exclusive_directory`.
"""

from __future__ import annotations

import asyncio
import contextlib
import shutil
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final

from swarmpy.errors import Code, SwarmError, invalid, not_found, precondition
from swarmpy.model.storage.volume import LOCAL, check_volume_name, owning_stack
from swarmpy.model.storage.volume_transfer import TRANSFER_LABEL, replaced_name, staging_labels, staging_name
from swarmpy.util.aio.cancellation import run_to_completion
from swarmpy.util.clock import Clock
from swarmpy.util.files import sync_file_system
from swarmpy.util.units import human_bytes
from swarmpy.worker.concurrency.fairness import run_tree_operation
from swarmpy.worker.concurrency.flushing import flushing
from swarmpy.worker.containerd.types import Process, ProcessStatus
from swarmpy.worker.volume import programs
from swarmpy.worker.volume.catalog import VolumeCatalog, format_containers
from swarmpy.worker.volume.changes import ChangeTracker, checkpoint, has_reliable_times
from swarmpy.worker.volume.directory_lock import exclusive_directory
from swarmpy.worker.volume.directory_swap import DirectorySwap
from swarmpy.worker.volume.inventory import is_plain_directory
from swarmpy.worker.volume.programs import Sink, read_program, run_program
from swarmpy.worker.volume.staging import StagingVolume
from swarmpy.worker.volume.store import Volume, copy_metadata

RESERVED_BYTES: Final = 64 * 1024 * 1024
"""The space that a move must leave free, for the node's own state."""


@dataclass(frozen=True, slots=True)
class SourceHeader:
    """The metadata that is sent to a volume's receiver before the files. See `RsyncHeader` in `transfers.proto`."""

    labels: Mapping[str, str]
    size_bytes: int
    checkpoint: float
    lists_all_changes: bool
    rsync_version: tuple[int, ...]
    has_no_holes: bool
    data_since: float


class VolumeTransfers:
    """This node's side of moving, importing and exporting volumes.

    Args:
        processes: returns the main process of each container.
    """

    def __init__(
        self, catalog: VolumeCatalog, processes: Callable[[], Awaitable[Sequence[Process]]], clock: Clock
    ) -> None:
        self._catalog, self._store, self._processes, self._clock = catalog, catalog.local, processes, clock
        self._changes = ChangeTracker()

    async def check_replaceable(self, transfer_id: str, name: str) -> None:
        """Raise if something other than running service tasks prevents replacing a volume with its transferred copy."""
        existing = await self._find_plain(name)
        staged = await asyncio.to_thread(self._store.find, staging_name(name, transfer_id))
        old, new = (owning_stack(volume.labels) if volume else "" for volume in (existing, staged))
        if old and new and old != new:
            raise precondition(
                f"volume {name} on this node belongs to the stack {old}, not to {new}: remove the volume, or "
                "use another node"
            )
        _refuse_users(name, await self._running_users(name) & await self._standalone_users(name))

    @asynccontextmanager
    async def open_source(self, name: str, *, measure: bool, is_final: bool) -> AsyncIterator[SourceHeader]:
        """Check that a volume can be moved to another node, and yield its details for the receiver.

        If this is the final rsync pass (`is_final`), no container can start on the volume during the block.
        """
        version = await programs.rsync_version()
        async with self._catalog.lock(name) if is_final else contextlib.nullcontext():
            volume = await self._get_plain(name)
            _refuse_users(name, await self._standalone_users(name))
            if is_final:
                _refuse_users(name, await self._running_users(name))
            lists_all_changes = await has_reliable_times(name, self._store.data_dir(name))
            size_bytes = await self._size_bytes(name) if measure else 0
            has_no_holes = measure and not await self._has_holes(name)
            started_at = checkpoint(self._clock)
            yield SourceHeader(
                volume.labels, size_bytes, started_at, lists_all_changes, version, has_no_holes, volume.data_since
            )

    async def list_changed(self, name: str, since: float, until: float, sink: Sink, *, is_final: bool) -> None:
        """Send the NUL-terminated paths of the files that changed between two rsync passes, at `since` and `until`."""
        if not is_final:
            await self._sync(name)  # from now on, a write through a memory map changes the file's times again
        await self._changes.send(name, self._store.data_dir(name), since, until, sink, is_final=is_final)

    async def send(
        self, name: str, source: AsyncIterator[bytes], sink: Sink, chunk_bytes: int = programs.CHUNK_BYTES
    ) -> None:
        """Run the sending rsync. Its exit status is ignored, because it reports its errors to the receiving rsync."""
        directory, action, command = self._store.data_dir(name), f"send volume {name}", programs.RSYNC_SENDER
        await run_program(
            action, command, directory, source=source, sink=sink, accepted=range(256), chunk_bytes=chunk_bytes
        )

    @asynccontextmanager
    async def open_staging(
        self, transfer_id: str, name: str, labels: Mapping[str, str], size_bytes: int = 0, data_since: float = 0.0
    ) -> AsyncIterator[StagingVolume]:
        """Create and lock a staging volume, which receives the new data for the volume `name`.

        Check that the disk has space for `size_bytes`, and sync the data to disk if the `with` block succeeds.
        """
        check_volume_name(name)
        staged = staging_name(name, transfer_id)
        wanted = Volume(name=staged, labels=staging_labels(labels, transfer_id), driver=LOCAL)
        if (await self._catalog.create(wanted)).data_since != data_since:
            await asyncio.to_thread(self._store.amend, staged, data_since=data_since)
        await self.check_replaceable(transfer_id, name)
        directory = self._store.data_dir(staged)
        async with exclusive_directory(directory) as lock:
            if size_bytes:
                _check_space(name, directory, size_bytes - await self._size_bytes(staged))
            async with flushing(self._clock, partial(self._sync, staged)) if size_bytes else contextlib.nullcontext():
                yield StagingVolume(name, directory, lock, self._clock)
            await self._sync(staged)

    @asynccontextmanager
    async def open_staged(self, transfer_id: str, name: str) -> AsyncIterator[StagingVolume]:
        """Lock a staging volume that has been filled. Raises NOT_FOUND if it is gone."""
        check_volume_name(name)
        staged = staging_name(name, transfer_id)
        volume = await asyncio.to_thread(self._store.find, staged)
        if volume is None or volume.labels.get(TRANSFER_LABEL) != transfer_id:
            raise not_found(f"the staging volume {staged} has been removed: run the command again")
        directory = self._store.data_dir(staged)
        async with exclusive_directory(directory) as lock:
            yield StagingVolume(name, directory, lock, self._clock)

    async def export(self, name: str, sink: Sink) -> None:
        """Send a tar archive of a volume. It fails if a file changes while it is read."""
        await self._get_plain(name)
        await run_program(f"export volume {name}", programs.TAR_PACK, self._store.data_dir(name), sink=sink)

    async def import_(
        self, transfer_id: str, name: str, archive: AsyncIterator[bytes], labels: Mapping[str, str] | None = None
    ) -> None:
        """Unpack a tar archive into a new staging volume, which will replace the volume `name`.

        If the volume `name` exists, the staging volume gets its labels instead of `labels`.
        """
        existing, staged = await self._find_plain(name), staging_name(name, transfer_id)
        if await asyncio.to_thread(self._store.find, staged) is not None:  # tar would follow symlinks
            raise precondition(f"staging volume {staged} exists already: run the command again")
        try:
            async with self.open_staging(transfer_id, name, existing.labels if existing else labels or {}) as staging:
                if existing is not None:  # the archive may have no entry for its root
                    await asyncio.to_thread(copy_metadata, self._store.data_dir(staged), self._store.data_dir(name))
                packed = await staging.unpack(archive)
                if packed and not await asyncio.to_thread((self._store.data_dir(name) / packed).is_dir):
                    raise invalid(
                        f"cannot import volume {name}: all files of the archive are below {packed!r}, where the "
                        "service would not find them: import that directory itself, or pack its contents with `tar -C "
                        "DIRECTORY -c .`; to keep that directory inside the volume, run that command on its parent"
                    )
        except BaseException:
            with contextlib.suppress(SwarmError):  # the first error is the one to report
                await run_to_completion(self._catalog.remove(staged))
            raise

    async def stage_recovery(self, transfer_id: str, name: str, kept: str) -> None:
        """Prepare to replace the volume `name` with `kept`, which was set aside.

        The staging volume stays empty and only points to `kept`, because a failed transfer deletes it.
        """
        source = await asyncio.to_thread(self._store.get, kept)
        async with self.open_staging(transfer_id, name, source.labels):
            await asyncio.to_thread(self._store.amend, staging_name(name, transfer_id), recovers=kept)

    async def swap(self, transfer_id: str, names: Sequence[str]) -> list[str]:
        """Replace volumes with their staging volumes, and return the names under which the old volumes are kept.

        Raises:
            SwarmError: NOT_FOUND, before any change, if a staging volume is missing; FAILED_PRECONDITION if a container
                is running on one of the volumes.
        """
        async with AsyncExitStack() as locks:
            pending = []
            for name in sorted(set(names)):
                await locks.enter_async_context(self._catalog.lock(name))
                existing = await self._find_plain(name)
                if existing is None or existing.labels.get(TRANSFER_LABEL) != transfer_id:
                    await locks.enter_async_context(self._lock_for_swap(transfer_id, name))
                    pending.append(name)
            for name in pending:
                await run_to_completion(asyncio.to_thread(self._swap, transfer_id, name))
        kept = [replaced_name(name, transfer_id) for name in names]
        return await asyncio.to_thread(lambda: [name for name in kept if self._store.find(name) is not None])

    async def check_directory(self, transfer_id: str, path: str) -> None:
        """Raise if a restore could not replace a directory of the node."""
        if point := await run_tree_operation(self._store.directory_mounts.absent_mount, path):
            raise precondition(f"{path} was on the file system at {point}, which is not mounted: mount it first")
        swap = await run_tree_operation(DirectorySwap, path, transfer_id)
        swap.check(self._store.state_dir)
        usage = await self._catalog.users.usage()
        users = {user for source, ids in usage.by_path.items() if Path(source).is_relative_to(path) for user in ids}
        running = {p.container_id for p in await self._processes() if p.status is not ProcessStatus.STOPPED}
        if users := users & running & set(usage.standalone_ids):
            raise precondition(f"{path} is in use by {format_containers(users)}: stop what uses it first")

    async def swap_directory(self, transfer_id: str, path: str, staged: str) -> str:
        """Replace a directory's files, and return where the old ones are kept. `staged` is the volume with a dump."""
        swap = await run_tree_operation(DirectorySwap, path, transfer_id)
        async with self._catalog.lock(staged or staging_name(path, transfer_id)):
            has_dump = bool(staged) and await asyncio.to_thread(self._store.find, staged) is not None
            dumped = self._store.data_dir(staged) if has_dump else None
            kept = await run_to_completion(run_tree_operation(swap.swap, dumped))
        if has_dump:
            with contextlib.suppress(SwarmError):  # the swap has succeeded, and `volume ls` shows what is left
                await self._catalog.remove(staged)
        return kept

    def _swap(self, transfer_id: str, name: str) -> None:
        staged = self._store.get(staging_name(name, transfer_id))
        if staged.recovers:
            # The managers know the old `created_at` as that of a removed or outdated copy, so take a new identity.
            identity = {"created_at": staged.created_at, "used_at": 0.0, "used_by": "", "directories": ()}
            self._store.amend(staged.recovers, labels=staged.labels, **identity)
        self._store.swap(name, staged.recovers or staged.name, replaced_name(name, transfer_id))
        if staged.recovers:
            self._store.remove(staged.name, gives_up_data=False)

    @asynccontextmanager
    async def _lock_for_swap(self, transfer_id: str, name: str) -> AsyncIterator[None]:
        staged = staging_name(name, transfer_id)
        async with self._catalog.lock(staged), self.open_staged(transfer_id, name), AsyncExitStack() as locks:
            if kept := (await asyncio.to_thread(self._store.get, staged)).recovers:
                await locks.enter_async_context(self._catalog.lock(kept))
                await asyncio.to_thread(self._store.get, kept)
            for volume in filter(None, (name, staged, kept)):
                _refuse_users(volume, await self._running_users(volume))
            await self._sync(staged)
            yield

    async def set_aside(self, transfer_id: str, name: str) -> None:
        """Rename a volume that was moved to another node, so that its old data stays as a backup. Idempotent."""
        check_volume_name(name)
        self._changes.forget(name)
        replaced = replaced_name(name, transfer_id)
        async with self._catalog.lock(name):
            if await asyncio.to_thread(self._store.find, replaced) is None:
                await self._get_plain(name)
                _refuse_users(name, await self._running_users(name) | await self._standalone_users(name))
                await run_to_completion(asyncio.to_thread(self._store.rename, name, replaced))

    async def _find_plain(self, name: str) -> Volume | None:
        """Return a volume, or None if it does not exist.

        Raises FAILED_PRECONDITION if the volume is anonymous, or if its data is not in a plain directory on this node's
        disk. A missing volume is checked at the path where it would be created.
        """
        check_volume_name(name)
        found = await self._catalog.find(name)
        volume = Volume(name=name, named=True) if found is None else found.volume
        if volume.is_anonymous:
            raise precondition(f"volume {name} is anonymous: only named volumes can be moved, exported or replaced")
        if not await asyncio.to_thread(is_plain_directory, self._store, volume):
            location = f"the driver {volume.driver}" if volume.driver else volume.options.get("device", "another mount")
            raise precondition(
                f"volume {name} has its data on {location}, not on this node's disk: copy the data with "
                "that storage's own tools"
            )
        return None if found is None else volume

    async def _get_plain(self, name: str) -> Volume:
        if (volume := await self._find_plain(name)) is None:
            raise not_found(f"there is no volume {name!r} on this node")
        return volume

    async def _running_users(self, name: str) -> set[str]:
        return await self._catalog.running_users(name, self._processes)

    async def _standalone_users(self, name: str) -> set[str]:
        usage = await self._catalog.users.usage()
        return usage.containers_using(Volume(name=name), str(self._store.data_dir(name))) & set(usage.standalone_ids)

    async def _size_bytes(self, name: str) -> int:
        directory = self._store.data_dir(name)
        output = await read_program(f"measure volume {name}", programs.DISK_USAGE, directory, accepted=(0, 1))
        return int(output.split()[0])

    async def _has_holes(self, name: str) -> bool:
        directory = self._store.data_dir(name)
        return bool(await read_program(f"measure volume {name}", programs.FIND_HOLE, directory, accepted=(0, 1)))

    async def _sync(self, name: str) -> None:
        try:
            await run_tree_operation(sync_file_system, self._store.data_dir(name))
        except OSError as error:
            raise precondition(f"cannot flush volume {name} to the disk: {error.strerror}") from error


def _check_space(name: str, directory: Path, needed_bytes: int) -> None:
    free_bytes = shutil.disk_usage(directory).free
    if needed_bytes > 0 and needed_bytes + RESERVED_BYTES > free_bytes:
        raise SwarmError(
            Code.RESOURCE_EXHAUSTED,
            f"volume {name} needs {human_bytes(needed_bytes + RESERVED_BYTES)} on this node, which has "
            f"{human_bytes(free_bytes)} free: free some space, or choose another node",
        )


def _refuse_users(name: str, users: set[str]) -> None:
    if users:
        raise precondition(f"volume {name} is in use by {format_containers(users)}: remove what uses it first")
