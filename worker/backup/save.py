"""Backups of this node's volumes, in the three modes of a backup policy."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Final

from swarmpy.backup.restic.repository import Repository
from swarmpy.errors import SwarmError, precondition
from swarmpy.model.spec.backup_policy import BackupMode, BackupPolicy
from swarmpy.model.spec.container import Container
from swarmpy.model.storage.backup import SavedBackup
from swarmpy.util.aio.exception_groups import unwrap_exception_group
from swarmpy.util.units import format_duration
from swarmpy.worker.backup.commands import run_dump
from swarmpy.worker.backup.confine import confined_to
from swarmpy.worker.standalone.api import ContainerApi
from swarmpy.worker.standalone.commit import paused
from swarmpy.worker.volume.api import VolumeApi

MANY_INDEX_FILES: Final = 1000
"""A restic repository with more index files than this makes backups slow.

Hourly backups add about 500 index files between weekly prunes.
"""
_SHORTER_PAUSE: Final = (
    "use --backup-dump for a database, --backup-mode live for files that are written once, or a longer "
    "--backup-max-pause"
)


async def data_directory(volumes: VolumeApi, name: str) -> Path:
    """Return the directory of a volume. Raises unless the volume exists, and is in the node's state directory."""
    volume = await volumes.get(name)
    path = Path(volume.mountpoint)
    if bool(volume.options or volume.driver) or await asyncio.to_thread(path.is_mount):
        raise precondition(
            f"volume {name} has a driver, options or a mount of its own, so its data may be on a file server: back it "
            "up there, or use a plain local volume"
        )
    return path


class VolumeSaver:
    """Makes one backup of the volumes of a replica.

    Args:
        repositories: the restic repository of each volume, by volume name.
        pause_lock: shared by the node's backups. Two backups that pause the same containers could otherwise deadlock.
        hostname: the replica's hostname, which is saved with its data.
    """

    def __init__(
        self,
        api: ContainerApi,
        volumes: VolumeApi,
        repositories: Mapping[str, Repository],
        policy: BackupPolicy,
        pause_lock: asyncio.Lock,
        hostname: str = "",
    ) -> None:
        self._api, self._volumes, self._repositories, self._policy = api, volumes, repositories, policy
        self._pause_lock, self._hostname = pause_lock, hostname

    async def save(self, task_id: str, pinned: Collection[str] = ()) -> list[SavedBackup]:
        """Return the backup of each volume, or raise. `task_id` is the task that runs a dump command."""
        directories = {name: await data_directory(self._volumes, name) for name in self._repositories}
        for repository in self._repositories.values():
            await repository.prepare(may_create=True)
        if self._policy.mode is BackupMode.DUMP:
            dump = partial(run_dump, self._api, task_id, self._policy.dump_command)
            ids = [
                await repository.save_stream(dump, hostname=self._hostname)
                for repository in self._repositories.values()
            ]
        else:
            ids = await self._save_or_discard(directories)
        saved = zip(self._repositories.values(), ids, strict=True)
        return [
            await repository.finish_backup(snapshot_id, self._policy.keep_s, pinned)
            for repository, snapshot_id in saved
        ]

    async def _save_or_discard(self, directories: Mapping[str, Path]) -> list[str]:
        """Save each volume as a restic snapshot, and return the snapshot ids.

        The snapshots are marked as valid backups only after all volumes are saved. A SwarmError discards the backup.
        """
        before = _inodes(directories.values())
        try:
            is_paused = self._policy.mode is BackupMode.PAUSE
            ids = await (self._save_paused(directories) if is_paused else self._save_files(directories))
            if _inodes(directories.values()) != before:
                raise precondition("the volume was replaced or removed during the backup: try again")
            for repository, snapshot_id in zip(self._repositories.values(), ids, strict=True):
                await repository.confirm_backup(snapshot_id)
        except SwarmError:
            for repository in self._repositories.values():
                await repository.discard_backup()
            raise
        return ids

    async def _save_paused(self, directories: Mapping[str, Path]) -> list[str]:
        """Save the files twice: while their writers run, and then, much faster, while the writers are paused."""
        warm_up_ids = await self._save_files(directories, is_warm_up=True)
        try:
            async with self._pause():
                return await self._save_files(directories, parent_ids=dict(zip(directories, warm_up_ids, strict=True)))
        except TimeoutError as error:
            limit, fix = format_duration(self._policy.max_pause_s), await self._fix_for_long_pause()
            raise precondition(f"the latest changes could not be saved within a pause of {limit}: {fix}") from error

    async def _fix_for_long_pause(self) -> str:
        for name, repository in self._repositories.items():
            try:
                count = await repository.count_index_files()
            except SwarmError as error:  # the backup target is failing, which probably caused the long pause too
                return error.message
            if count > MANY_INDEX_FILES:
                return (
                    f"restic must first load the {count} index files of volume {name}. To merge them, run `swarmpy "
                    "backup verify`, or for an append-only target `restic forget --tag warm-up --group-by '' "
                    "--keep-last 1` and `restic prune`, as in the manual's section on maintaining one. If that is not "
                    f"enough, {_SHORTER_PAUSE}"
                )
        return _SHORTER_PAUSE

    @asynccontextmanager
    async def _pause(self) -> AsyncIterator[None]:
        """Pause the volumes' writers during the block. If this worker dies meanwhile, the next one resumes them.

        Raises TimeoutError if the pause takes too long, and SwarmError if another writer starts.
        """
        async with self._pause_lock, AsyncExitStack() as pauses:
            writers = await self._writers()
            async with asyncio.timeout(self._policy.max_pause_s if writers else None):
                for container_id in writers:
                    await pauses.enter_async_context(paused(self._api, container_id))
                yield
            if not (await self._writers()).items() <= writers.items():
                raise precondition("a container started on the volume during the backup: try again")

    async def _save_files(
        self, directories: Mapping[str, Path], *, is_warm_up: bool = False, parent_ids: Mapping[str, str] | None = None
    ) -> list[str]:
        async def save(name: str, path: Path) -> str:
            # Back up from the parent directory, so that the snapshot has the owner and mode of the volume's directory.
            wrapper, parent_id = confined_to(path.parent, writable=False), parent_ids[name] if parent_ids else ""
            return await self._repositories[name].save_directory(
                path.name, wrapper, is_warm_up=is_warm_up, parent_id=parent_id, hostname=self._hostname
            )

        with unwrap_exception_group():
            async with asyncio.TaskGroup() as group:
                passes = [group.create_task(save(name, path)) for name, path in directories.items()]
                # Wait here, and not in the TaskGroup's exit. On older Python versions, a child task that fails during
                # that exit leaves the current task marked as cancelled.
                await asyncio.wait(passes)
        return [finished.result() for finished in passes]

    async def _writers(self) -> dict[str, int]:
        """Return the pid of each running container that can write to one of the volumes, by the container's id."""
        names = self._repositories.keys()
        users = {user for name in names for user in (await self._volumes.get(name)).used_by}
        known = users & {*self._api.manager.records, *self._api.runner.assignments}
        return {
            container.id: container.state.pid
            for container in map(self._api.get, sorted(known))
            if container.state.pid and not _only_reads(container, names)
        }


def _only_reads(container: Container, names: Collection[str]) -> bool:
    """Return whether a container mounts any of these volumes, and only read-only.

    A mount whose source has a template placeholder counts too, because it may expand to any of the volumes.
    """
    mounts = [mount for mount in container.mounts if mount.source in names or "{{" in mount.source]
    return bool(mounts) and all(mount.read_only for mount in mounts)


def _inodes(directories: Collection[Path]) -> list[int]:
    return [path.stat().st_ino if path.exists() else 0 for path in directories]
