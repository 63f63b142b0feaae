"""Runs backups. This manager runs restic to save the swarm's state and to list backups; nodes save the volumes."""

from __future__ import annotations

import asyncio
import os
from collections import defaultdict
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, aclosing, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final, Protocol, TypeVar

from msgspec.structs import replace

from swarmpy.backup.restic.bucket import check_bucket_exists
from swarmpy.backup.restic.files import BackupReader
from swarmpy.backup.restic.lock import RepositoryLock
from swarmpy.backup.restic.repository import Repository, Write, open_repository
from swarmpy.errors import Code
from swarmpy.manager.backups.images import HeldImage, save_images
from swarmpy.model.spec.backup_policy import BackupPolicy
from swarmpy.model.storage.backup import BackupPoint, BackupSource, SavedBackup
from swarmpy.model.storage.backup_files import PathRestore, RestoredFiles
from swarmpy.model.storage.backup_history import OwnerRecord
from swarmpy.model.storage.backup_target import RepositoryAccess
from swarmpy.util.suppress import suppress_code

if TYPE_CHECKING:
    from swarmpy.client.node_client import NodeClient

MAX_QUERIES: Final = 4
"""The most restic processes that API calls may run at once on a manager. Each needs about 100 MB to derive its key."""
_T = TypeVar("_T")


class BackupCalls(Protocol):
    """Everything that backups do outside the store. Each method raises SwarmError with the cause and the fix."""

    async def open_target(self, state: RepositoryAccess, *, is_read_only: bool) -> None:
        """Check the access to the swarm's backups. Unless `is_read_only`, create the repository if it is missing."""

    async def list_points(self, repository: RepositoryAccess) -> list[BackupPoint]:
        """Return the backups, oldest first."""

    async def list_records(self, repository: RepositoryAccess) -> list[OwnerRecord]:
        """Return the records of a repository's owners, in order."""

    async def save_record(self, repository: RepositoryAccess, record: OwnerRecord) -> None:
        """Add an owner record to a repository. A volume's repository is created if it does not exist."""

    async def delete_backups(self, repository: RepositoryAccess) -> None: ...

    async def save_state(self, state: RepositoryAccess, keep_s: float, images: Sequence[HeldImage]) -> SavedBackup:
        """Save the images and then the swarm's state. An image that cannot be saved is only reported in the result."""

    async def save_volumes(
        self,
        node_id: str,
        repositories: Sequence[RepositoryAccess],
        policy: BackupPolicy,
        task_id: str,
        hostname: str,
        pinned: Sequence[str],
        sources: Sequence[BackupSource],
    ) -> list[SavedBackup]: ...

    async def verify(
        self, node_id: str, repository: RepositoryAccess, point: BackupPoint, *, prune: bool, part: int
    ) -> None:
        """Test a backup by restoring it on a node, or on this manager if `node_id` is empty.

        `part` selects which part of the backup's data is read; 0 reads all of it.
        """

    async def create_empty(self, node_id: str, volume: str, labels: Mapping[str, str]) -> None:
        """Create an empty staging volume for a restore, replacing any that an earlier attempt left."""

    async def restore_files(
        self, node_id: str, repository: RepositoryAccess, point: BackupPoint, volume: str
    ) -> None: ...

    async def restore_directory(
        self, node_id: str, repository: RepositoryAccess, point: BackupPoint, path: str, transfer_id: str
    ) -> None:
        """Put a backup's files beside a directory of a node, for a transfer's swap. An empty `point` removes them."""

    async def load_dump(
        self, node_id: str, repository: RepositoryAccess, point: BackupPoint, task_id: str, command: Sequence[str]
    ) -> None: ...

    async def check_server(self, node_id: str, task_id: str, command: Sequence[str], staged: Sequence[str]) -> None:
        """Raise if a restore test's node is low on disk space, its server ignores `staged`, or `command` fails in it.

        `command` and the restored volumes, `staged`, may be empty.
        """

    async def restore_path(
        self, node_id: str, repository: RepositoryAccess, point: BackupPoint, wanted: PathRestore, aside: str
    ) -> RestoredFiles:
        """Restore a path in a volume that is in use. The files that it replaces go to a new volume, `aside`."""

    def reader(self, repository: RepositoryAccess, point: BackupPoint) -> AbstractAsyncContextManager[BackupReader]:
        """Open a backup, to read its files on this manager."""

    async def list_volumes(self, node_id: str) -> dict[str, float]:
        """Return when each of a node's plain local volumes was created."""

    async def is_empty(self, node_id: str, volume: str) -> bool:
        """Return whether no file in a volume has any data."""


class ResticCalls:
    """Performs backup operations by running restic on this manager and by calling nodes.

    Args:
        node_name: returns the name of this manager's node.
        snapshot: yields a snapshot file of the present state.
        connect: takes a node's id and opens a client for that node.
    """

    def __init__(
        self,
        state_dir: Path,
        node_name: Callable[[], str],
        snapshot: Callable[[], AsyncGenerator[bytes, None]],
        connect: Callable[[str], AbstractAsyncContextManager[NodeClient]],
    ) -> None:
        self._state_dir, self._node_name, self._snapshot, self._connect = state_dir, node_name, snapshot, connect
        self._queries = asyncio.Semaphore(MAX_QUERIES)
        self._reads = asyncio.Semaphore(MAX_QUERIES)  # separate, since a download lasts as long as its client wants
        self._state_locks: defaultdict[str, RepositoryLock] = defaultdict(RepositoryLock)

    async def open_target(self, state: RepositoryAccess, *, is_read_only: bool) -> None:
        async with self._queries, self.open(state) as repository:
            if is_read_only:
                await repository.points()
                return
            if not await _or_empty(repository.records()):
                await check_bucket_exists(state, os.environ)
            await repository.prepare(may_create=True)

    async def list_points(self, repository: RepositoryAccess) -> list[BackupPoint]:
        async with self._queries, self.open(repository) as opened:
            return await _or_empty(opened.points())

    async def list_records(self, repository: RepositoryAccess) -> list[OwnerRecord]:
        async with self._queries, self.open(repository) as opened:
            return await _or_empty(opened.records())

    async def save_record(self, repository: RepositoryAccess, record: OwnerRecord) -> None:
        async with self._queries, self.open(repository) as opened:
            await opened.prepare(may_create=bool(repository.volume))
            await opened.save_record(record)

    async def delete_backups(self, repository: RepositoryAccess) -> None:
        async with self._queries, self.open(repository) as opened:
            await opened.prepare(may_create=False)
            await opened.delete_backups()

    async def save_state(self, state: RepositoryAccess, keep_s: float, images: Sequence[HeldImage]) -> SavedBackup:
        async def produce(write: Write) -> None:
            async with aclosing(self._snapshot()) as chunks:
                async for chunk in chunks:
                    await write(chunk)

        async with self._state_locks[state.url].hold(), self.open(state) as repository:
            await repository.prepare(may_create=False)
            bundles, image_error = await save_images(repository, images, self._connect)
            saved = await repository.finish_backup(await repository.save_stream(produce, bundles), keep_s)
            return replace(saved, image_error=image_error)

    async def save_volumes(
        self,
        node_id: str,
        repositories: Sequence[RepositoryAccess],
        policy: BackupPolicy,
        task_id: str,
        hostname: str,
        pinned: Sequence[str],
        sources: Sequence[BackupSource],
    ) -> list[SavedBackup]:
        async with self._connect(node_id) as node:
            return await node.backups.save(repositories, policy, task_id, hostname, pinned, sources)

    async def verify(
        self, node_id: str, repository: RepositoryAccess, point: BackupPoint, *, prune: bool, part: int
    ) -> None:
        if node_id:
            async with self._connect(node_id) as node:
                await node.backups.verify(repository, point, prune=prune, part=part)
        else:
            async with self.open(repository) as opened:
                await opened.verify(point, part)
                await self._state_locks[repository.url].run_when_idle(partial(opened.free_space, has_retention=prune))

    async def create_empty(self, node_id: str, volume: str, labels: Mapping[str, str]) -> None:
        async with self._connect(node_id) as node:
            await node.volumes.remove(volume, force=True)
            await node.volumes.create(volume, labels=labels)

    async def restore_files(self, node_id: str, repository: RepositoryAccess, point: BackupPoint, volume: str) -> None:
        async with self._connect(node_id) as node:
            await node.backups.restore_files(repository, point, volume)

    async def restore_directory(
        self, node_id: str, repository: RepositoryAccess, point: BackupPoint, path: str, transfer_id: str
    ) -> None:
        async with self._connect(node_id) as node:
            await node.backups.restore_directory(repository, point, path, transfer_id)

    async def load_dump(
        self, node_id: str, repository: RepositoryAccess, point: BackupPoint, task_id: str, command: Sequence[str]
    ) -> None:
        async with self._connect(node_id) as node:
            await node.backups.load_dump(repository, point, task_id, command)

    async def check_server(self, node_id: str, task_id: str, command: Sequence[str], staged: Sequence[str]) -> None:
        async with self._connect(node_id) as node:
            await node.backups.check_server(task_id, command, staged)

    async def restore_path(
        self, node_id: str, repository: RepositoryAccess, point: BackupPoint, wanted: PathRestore, aside: str
    ) -> RestoredFiles:
        async with self._connect(node_id) as node:
            return await node.backups.restore_path(repository, point, wanted, aside)

    @asynccontextmanager
    async def reader(self, repository: RepositoryAccess, point: BackupPoint) -> AsyncIterator[BackupReader]:
        async with self._reads, self.open(repository) as opened:
            yield opened.reader(point)

    async def list_volumes(self, node_id: str) -> dict[str, float]:
        async with self._connect(node_id) as node:
            return {
                volume.name: volume.created_at
                for volume in await node.volumes.list()
                if not (volume.driver or volume.options)
            }

    async def is_empty(self, node_id: str, volume: str) -> bool:
        async with self._connect(node_id) as node:
            return not any(listed.size_bytes for listed in await node.volumes.list(sizes=True) if listed.name == volume)

    def open(self, access: RepositoryAccess) -> AbstractAsyncContextManager[Repository]:
        return open_repository(access, self._state_dir, self._node_name())


async def _or_empty(listing: Awaitable[list[_T]]) -> list[_T]:
    """Return the result of a listing, or an empty list if the repository does not exist."""
    with suppress_code(Code.NOT_FOUND):
        return await listing
    return []
