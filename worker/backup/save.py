"""Backups of this node's volumes and directories, in the three modes of a backup policy."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial

from msgspec.structs import replace

from swarmpy.backup.restic.repository import Repository
from swarmpy.errors import SwarmError, precondition
from swarmpy.model.spec.backup_policy import BackupMode, BackupPolicy
from swarmpy.model.storage.backup import BackupPoint, BackupSource, Omission, SavedBackup
from swarmpy.util.aio.cancellation import run_all
from swarmpy.worker.backup.commands import run_dump
from swarmpy.worker.backup.pause import PausedBackup
from swarmpy.worker.backup.sources import LocalSource, data_directory, find_writers, open_directory
from swarmpy.worker.concurrency.fairness import run_tree_operation
from swarmpy.worker.standalone.api import ContainerApi
from swarmpy.worker.standalone.commit import paused
from swarmpy.worker.volume.api import VolumeApi
from swarmpy.worker.volume.file_copies import DATA


class VolumeSaver:
    """Makes one backup of the volumes and directories of a replica.

    Args:
        repositories: the restic repository of each source.
        pause_lock: shared by the node's backups. Two backups that pause the same containers could otherwise deadlock.
        hostname: the replica's hostname, which is saved with its data.
    """

    def __init__(
        self,
        api: ContainerApi,
        volumes: VolumeApi,
        repositories: Mapping[BackupSource, Repository],
        policy: BackupPolicy,
        pause_lock: asyncio.Lock,
        hostname: str = "",
    ) -> None:
        self._api, self._volumes, self._repositories, self._policy = api, volumes, repositories, policy
        self._pause_lock, self._hostname = pause_lock, hostname
        self._pause_s = 0.0

    async def save(self, task_id: str, pinned: Collection[str] = ()) -> list[SavedBackup]:
        """Return the backup of each source, or raise. `task_id` is the task that runs a dump command."""
        found = {source: await self._open(source) for source in self._repositories}
        files: dict[LocalSource, Repository] = {}
        ids: dict[Repository, str] = {}
        for source, repository in self._repositories.items():
            if isinstance(local := found[source], Omission):
                continue
            await repository.prepare(may_create=True)
            if source.is_dumped:
                dump = partial(run_dump, self._api, task_id, self._policy.dump_command)
                ids[repository] = await repository.save_stream(dump, hostname=self._hostname)
            else:
                files[local] = repository
        if files:
            ids |= zip(files.values(), await self._save_or_discard(files), strict=True)
        results = []
        for source, repository in self._repositories.items():
            if isinstance(omission := found[source], Omission):
                results.append(SavedBackup(point=BackupPoint(id=""), left_out=omission.value))
            else:
                saved = await repository.finish_backup(ids[repository], self._policy.keep_s, pinned)
                results.append(replace(saved, pause_s=self._pause_s))
        return results

    async def _open(self, source: BackupSource) -> LocalSource | Omission:
        if source.path.startswith("/"):
            store = self._api.containers.volume_catalog.local
            return await open_directory(store, source, self._repositories[source].access)
        data = await data_directory(self._volumes, source.path)
        return LocalSource(source.path, data, data.parent, source.exclude)

    async def _save_or_discard(self, sources: Mapping[LocalSource, Repository]) -> list[str]:
        """Save each source as a restic snapshot, and return the snapshot ids.

        The snapshots are marked as valid backups only after all sources are saved. A SwarmError discards the backup.
        """
        before = await run_tree_operation(_inodes, sources)
        try:
            if self._policy.mode is BackupMode.PAUSE:
                pause, limit_s = partial(self._pause, sources), self._policy.max_pause_s
                ids = await PausedBackup(sources, pause, limit_s, self._api.clock, self._hostname).save()
            else:
                ids = await run_all(
                    repository.save_directory(
                        DATA, source.confined(), hostname=self._hostname, options=source.exclude_options()
                    )
                    for source, repository in sources.items()
                )
            if await run_tree_operation(_inodes, sources) != before:
                raise precondition("the volume was replaced or removed during the backup: try again")
            for repository, snapshot_id in zip(sources.values(), ids, strict=True):
                await repository.confirm_backup(snapshot_id)
        except SwarmError:
            for repository in sources.values():
                await repository.discard_backup()
            raise
        return ids

    @asynccontextmanager
    async def _pause(self, sources: Collection[LocalSource]) -> AsyncIterator[Collection[int]]:
        """Pause the sources' writers during the block, and yield their pids.

        If this worker dies meanwhile, the next one resumes them. Raises TimeoutError if the pause takes too long, and
        SwarmError if another writer starts.
        """
        async with self._pause_lock:
            writers, clock = await find_writers(self._api, self._volumes, sources), self._api.clock
            started_s = clock.monotonic()
            try:
                async with AsyncExitStack() as pauses:
                    async with asyncio.timeout(self._policy.max_pause_s if writers else None):
                        for container_id in writers:
                            await pauses.enter_async_context(paused(self._api, container_id))
                        yield writers.values()
                    if not (await find_writers(self._api, self._volumes, sources)).items() <= writers.items():
                        raise precondition("a container started on the volume during the backup: try again")
            finally:
                self._pause_s += clock.monotonic() - started_s if writers else 0.0


def _inodes(sources: Collection[LocalSource]) -> list[int]:
    return [source.data.stat().st_ino if source.data.exists() else 0 for source in sources]
