"""The operations on one restic repository, which holds the backups of one volume or of the swarm's state."""

from __future__ import annotations

import asyncio
import contextlib
import os
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Sequence
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Final, TypeAlias, TypeVar

import msgspec
import structlog
from msgspec.structs import replace

from swarmpy.backup.restic.files import STREAM_FILE, BackupReader
from swarmpy.backup.restic.process import (
    CHUNK_BYTES,
    ResticCommand,
    build_command,
    descriptor_path,
    find_restic,
    memory_file,
)
from swarmpy.backup.restic.snapshots import (
    BUNDLE_TAG_PREFIX,
    DIGEST_TAG_PREFIX,
    RUN_TAG_PREFIX,
    Bundle,
    Snapshot,
    Summary,
    Tag,
    abandoned,
    backup_points,
    complete_backups,
    expired,
    hostname_tags,
    owner_records,
    record_tags,
    spent_warm_ups,
    stamp_tags,
    tagged,
)
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.cluster.host_programs import MIN_VERSIONS
from swarmpy.model.storage.backup import TRIAL_PARTS, BackupPoint, SavedBackup
from swarmpy.model.storage.backup_history import OwnerRecord
from swarmpy.model.storage.backup_order import saved_backup
from swarmpy.model.storage.backup_target import (
    DIRECTORY,
    REST,
    S3,
    SFTP,
    RepositoryAccess,
    check_credentials,
    target_kind,
)
from swarmpy.reasons import Reason
from swarmpy.util.files import make_directory
from swarmpy.util.ids import new_id

WORK_DIRECTORY: Final = "restic"
"""The directory for restic's cache and temporary files, in a node's state directory."""
QUERY_TIMEOUT_S: Final = 120.0
_MAX_CLOCK_ERROR_S: Final = 30.0
_MAX_IDS_PER_COMMAND: Final = 1000
_QUERY_RETRIES: Final = 2
_LIST_OPTIONS: Final = tuple(f"--option={kind}.connections=32" for kind in (S3, REST, SFTP))
"""Options that raise the number of parallel connections for listing snapshots.

There may be tens of thousands of snapshots, and without a cache each needs its own request.
"""
_READ_STREAM: Final = 'cat "$1" && test -s "$2"'
"""A shell command that reads a stream, and succeeds only if the producer has confirmed that the stream is complete.

EOF alone proves nothing, because a pipe also ends when its producer dies.
"""

Write: TypeAlias = Callable[[bytes], Awaitable[None]]
_T = TypeVar("_T")
_log: Final = structlog.get_logger()


@contextlib.asynccontextmanager
async def open_repository(
    access: RepositoryAccess, state_dir: Path, node: str, run_id: str = "", clock_error_s: float = 0.0
) -> AsyncIterator[Repository]:
    """Yield a repository without contacting it.

    Args:
        node: the node name that restic records as the host of each backup.
        run_id: shared by the volumes that are saved together; by default a new one.
        clock_error_s: how far this node's clock is ahead. Backup times are corrected by it, to the leader's time.
    """
    check_credentials(access.url, access.credentials)
    program, work_dir = await find_restic(os.environ), state_dir / WORK_DIRECTORY
    await asyncio.to_thread(make_directory, work_dir, mode=0o700)
    with contextlib.ExitStack() as cleanup:
        command = build_command(program, access, work_dir, os.environ, cleanup)
        yield Repository(command, access, node, run_id or new_id(os.urandom), clock_error_s)


class Repository:
    """A restic repository. Each instance makes at most one backup. Methods raise SwarmError with the cause and fix.

    Reading takes no lock, so it works with read-only credentials and on a full disk.
    """

    def __init__(
        self, command: ResticCommand, access: RepositoryAccess, node: str, run_id: str, clock_error_s: float
    ) -> None:
        self._command, self._access, self._node = command, access, node
        self._run_tag, self._clock_error_s = RUN_TAG_PREFIX + run_id, clock_error_s
        self._lock_error = ""

    @property
    def access(self) -> RepositoryAccess:
        return self._access

    async def prepare(self, *, may_create: bool) -> None:
        """Check that the repository can be opened, and remove the locks of processes that have died."""
        try:
            await self._query("unlock")
        except SwarmError as error:
            if error.reason is Reason.LOCK_NOT_DELETED:  # not fatal: a leftover lock blocks only deletions, not backups
                self._lock_error = (
                    f"{self._command.location} refuses to delete restic's locks, so nothing expires, and each backup "
                    "is slower than the last: allow deleting the files in locks/"
                )
            elif error.code is Code.NOT_FOUND and may_create:
                await asyncio.to_thread(_check_is_mounted, self._access)
                await self._query("init")
            else:
                raise

    async def points(self) -> list[BackupPoint]:
        """Return the backups, oldest first. Raises NOT_FOUND if the repository does not exist."""
        return self._points(await self._snapshots())

    async def records(self) -> list[OwnerRecord]:
        """Return the repository's ownership records, in order. Raises NOT_FOUND if the repository does not exist."""
        return owner_records(await self._snapshots())

    async def save_record(self, record: OwnerRecord) -> None:
        """Add an ownership record.

        Wait up to a minute for restic's repository lock, which the former owner may hold for a check or prune.
        """
        tags = record_tags(record)
        await self._query(*self._backup_options(*tags), "--retry-lock=1m", "--stdin-from-command", "--", "echo")

    async def delete_backups(self) -> None:
        """Delete all snapshots, and free their space.

        The ownership records are deleted last, so that an interruption leaves no backup without an owner.
        """
        ids = [
            snapshot.id
            for snapshot in sorted(await self._snapshots(), key=lambda snapshot: Tag.RECORD in snapshot.tags)
        ]
        await self._forget(ids, max_retries=_QUERY_RETRIES)
        await self._run("prune", max_retries=_QUERY_RETRIES)

    async def bundles(self) -> list[Bundle]:
        """Return the bundles, which are the snapshots that hold blobs of swarm images, oldest first."""
        return [
            Bundle(name, snapshot.point, frozenset(tag for tag in snapshot.tags if tag.startswith(DIGEST_TAG_PREFIX)))
            for snapshot in tagged(await self._snapshots(), Tag.BUNDLE)
            for name in snapshot.bundle_names
        ]

    async def save_directory(
        self,
        name: str,
        wrapper: Sequence[str],
        *,
        is_warm_up: bool = False,
        parent_id: str = "",
        hostname: str = "",
        options: Sequence[str] = (),
    ) -> str:
        """Save the directory `name` as a snapshot, and return the snapshot's id.

        `name` is relative to the working directory that the `wrapper` command sets for restic.

        The snapshot is not a backup until `confirm_backup` is called.

        Args:
            parent_id: the snapshot against which changes are detected; by default the directory's latest. With a full
                id, restic does not list the snapshots.
        """
        tags = (Tag.WARM_UP,) if is_warm_up else (Tag.BACKUP, Tag.PROVISIONAL, *hostname_tags(hostname))
        summary = await self._run(
            *self._backup_options(*tags), *options, f"--parent={parent_id}", name, wrapper=wrapper
        )
        return self._decode(summary, Summary).snapshot_id

    async def save_mirror(self, name: str, wrapper: Sequence[str], parent_id: str) -> Summary:
        """Save a warm-up in which each file that has the same size and mtime as in the parent has its content."""
        options = (*self._backup_options(Tag.WARM_UP), "--ignore-inode", f"--parent={parent_id}")
        return self._decode(await self._run(*options, name, wrapper=wrapper), Summary)

    async def confirm_backup(self, snapshot_id: str) -> None:
        """Mark the snapshot from `save_directory` as a complete backup, by saving a confirmation snapshot.

        The confirmation contains the snapshot's id, for users who read the repository with plain restic.
        """
        await self._save_stream(lambda write: write(f"{snapshot_id}\n".encode()), (Tag.CONFIRMATION,), ())

    async def save_stream(
        self, produce: Callable[[Write], Awaitable[None]], bundles: Collection[Bundle] = (), *, hostname: str = ""
    ) -> str:
        """Save what `produce` writes, and return the snapshot's id. If `produce` raises, no snapshot is saved.

        The `bundles` are kept for as long as this backup.
        """
        tags = (Tag.BACKUP, Tag.STREAM, *hostname_tags(hostname))
        return await self._save_stream(produce, tags, sorted(bundle.name for bundle in bundles))

    async def save_bundle(self, digests: Sequence[str], produce: Callable[[Write], Awaitable[None]]) -> Bundle:
        """Save what `produce` writes as a bundle: a snapshot that holds the image blobs with these digests.

        The bundle expires unless the next backup needs it.
        """
        name = BUNDLE_TAG_PREFIX + new_id(os.urandom)
        snapshot_id = await self._save_stream(produce, (Tag.BUNDLE, name), digests)
        return Bundle(name, BackupPoint(id=snapshot_id), frozenset(digests))

    async def _save_stream(
        self, produce: Callable[[Write], Awaitable[None]], tags: Sequence[str], references: Sequence[str]
    ) -> str:
        """Save what `produce` writes as a snapshot, and return its id.

        `references` are more tags. They are separate from `tags` because they may not fit in one command argument.
        """
        read_end, write_end = os.pipe()
        os.set_blocking(write_end, False)
        with os.fdopen(read_end, "rb"), os.fdopen(write_end, "wb") as writer, memory_file() as confirmation:
            source = ("sh", "-c", _READ_STREAM, "sh", str(descriptor_path(read_end)), str(confirmation))
            options = (
                *self._backup_options(*tags),
                *(f"--tag={reference}" for reference in references),
                "--stdin-filename",
                STREAM_FILE,
            )
            async with self._command.start(*options, "--stdin-from-command", "--", *source) as output:
                await produce(partial(_write_all, write_end))
                confirmation.write_text("complete")
                writer.close()
                summary = await output.read()
        return self._decode(summary, Summary).snapshot_id

    async def finish_backup(self, snapshot_id: str, keep_s: float, pinned: Collection[str] = ()) -> SavedBackup:
        """Check that a backup is in the repository, and delete the expired ones that are not `pinned`."""
        snapshots = await self._snapshots()
        points = self._points(snapshots)
        point = next((point for point in points if point.id == snapshot_id), None)
        if point is None:
            raise precondition(
                f"{self._command.location} does not list the backup that was just saved: check its server"
            )
        saved = saved_backup(point, points)
        if self._lock_error:
            return replace(saved, retention_error=self._lock_error)
        ids = expired(snapshots, point, keep_s, {point.id for point in points if point.shrunk_from_bytes}, pinned)
        try:
            await self._forget(ids[:_MAX_IDS_PER_COMMAND])  # the next backup deletes any others
        except SwarmError as error:
            return replace(saved, retention_error=error.message)
        return saved

    async def discard_backup(self) -> None:
        """Delete what this object has saved for a backup that has failed, if the target allows it."""
        try:
            if ids := abandoned(await self._snapshots(), self._run_tag):
                await self._query("unlock")
                await self._forget(ids, max_retries=_QUERY_RETRIES)
        except SwarmError as error:  # only log it, since the caller reports the backup's own error
            _log.warning("failed_backup_not_discarded", tag=self._run_tag, reason=error.message)

    async def restore_directory(self, point: BackupPoint, wrapper: Sequence[str]) -> None:
        """Restore a backup into restic's working directory. `wrapper` is a command prefix that sets that directory."""
        # Exclude the SELinux label: restic removes extended attributes that the backup lacks, and SELinux forbids
        # removing a file's label.
        options = ("--no-lock", "--sparse", "--exclude-xattr=security.selinux", "--target=.")
        await self._run("restore", *options, point.id, wrapper=wrapper)

    def reader(self, point: BackupPoint) -> BackupReader:
        return BackupReader(self._command, point)

    def read_stream(self, point: BackupPoint) -> contextlib.AbstractAsyncContextManager[asyncio.StreamReader]:
        """Yield a reader of what `save_stream` has saved. The block must read all of it, or raise."""
        return self._command.start("dump", "--no-lock", point.id, STREAM_FILE)

    async def verify(self, point: BackupPoint, part: int = 0) -> None:
        """Check that the backup `point` exists and that no backup lacks data. Then download and authenticate the data.

        A backup may run meanwhile, unless it deletes snapshots.

        Args:
            part: download only this one of `TRIAL_PARTS` parts of the data, counting from 1; all of them if it is 0.
        """
        snapshots, location = await self._snapshots(), self._command.location
        backup = next((snapshot for snapshot in complete_backups(snapshots) if snapshot.id == point.id), None)
        if backup is None:
            raise precondition(f"{location} no longer has backup {point.short_id}: make a new backup")
        stored = {name for snapshot in tagged(snapshots, Tag.BUNDLE) for name in snapshot.bundle_names}
        if missing := backup.bundle_names - stored:
            raise precondition(f"{location} has lost the images in bundle {min(missing)}: make a new backup")
        await self._run("check", "--no-lock", f"--read-data-subset={part}/{TRIAL_PARTS}" if part else "--read-data")

    async def free_space(self, *, has_retention: bool) -> None:
        """Delete the data that no snapshot needs, and merge the index files. No backup can run meanwhile.

        Args:
            has_retention: false if backups are kept forever. The target may then be append-only, so it is pruned only
                if it allows deleting the warm-up snapshots, which are taken before a backup pauses its tasks.
        """
        await self.prepare(may_create=False)
        if self._lock_error or not (has_retention or await self._delete_warm_ups()):
            return
        try:
            await self._run("prune", "--cleanup-cache")
        except SwarmError as error:
            message = f"no damage was found, but unused space could not be freed: {error.message}"
            raise precondition(message, error.reason) from error

    async def _delete_warm_ups(self) -> bool:
        """Delete the warm-up snapshots of all backups but the last.

        Return True if there were any and the backup target allowed deleting them.
        """
        snapshots = await self._snapshots()
        ids = spent_warm_ups(snapshots, "".join(point.run for point in self._points(snapshots)[-1:]))
        try:
            await self._forget(ids, max_retries=_QUERY_RETRIES)
        except SwarmError as error:
            _log.info("warm_ups_not_deleted", reason=error.message)
            return False
        return bool(ids)

    def _points(self, snapshots: Sequence[Snapshot]) -> list[BackupPoint]:
        return backup_points(snapshots, is_volume=bool(self._access.volume))

    def _backup_options(self, *tags: str) -> tuple[str, ...]:
        # `--group-by=paths` makes the directory's previous snapshot the base for detecting changes, even if the node
        # has been renamed.
        tag_list = ",".join((*tags, self._run_tag, *(stamp_tags(self._access.stamp) if Tag.BACKUP in tags else ())))
        options = ("backup", "--no-scan", "--group-by=paths", f"--host={self._node}", f"--tag={tag_list}")
        # Omit `--time` if the clock is right, because that flag has only whole seconds.
        if abs(self._clock_error_s) <= _MAX_CLOCK_ERROR_S:
            return options
        return *options, f"--time={datetime.fromtimestamp(time.time() - self._clock_error_s, UTC):%Y-%m-%d %H:%M:%S}"

    async def _snapshots(self) -> list[Snapshot]:
        return self._decode(await self._query("snapshots", "--no-lock", *_LIST_OPTIONS), list[Snapshot])

    async def _forget(self, ids: Sequence[str], max_retries: float = float("inf")) -> None:
        try:
            for start in range(0, len(ids), _MAX_IDS_PER_COMMAND):
                await self._run("forget", *ids[start : start + _MAX_IDS_PER_COMMAND], max_retries=max_retries)
        except SwarmError:
            await self._query("unlock")  # restic was killed when a deletion failed, and its lock blocks other nodes
            raise

    async def _run(self, *arguments: str, wrapper: Sequence[str] = (), max_retries: float = float("inf")) -> bytes:
        """Run restic, and return the last line of its output."""
        async with self._command.start(*arguments, wrapper=wrapper, max_retries=max_retries) as output:
            text = bytearray()
            while chunk := await output.read(CHUNK_BYTES):
                text += chunk
                del text[: text.rfind(b"\n", -len(chunk) - 1, -1) + 1]
        return bytes(text)

    async def _query(self, *arguments: str) -> bytes:
        """Run a short command, which fails soon if the target is unreachable."""
        async with self._query_timeout():
            return await self._run(*arguments, max_retries=_QUERY_RETRIES)

    @contextlib.asynccontextmanager
    async def _query_timeout(self) -> AsyncIterator[None]:
        try:
            async with asyncio.timeout(QUERY_TIMEOUT_S):
                yield
        except TimeoutError as error:
            message = f"{self._command.location} did not respond within {QUERY_TIMEOUT_S:g} s: check its server"
            raise precondition(message) from error

    def _decode(self, output: bytes, kind: type[_T]) -> _T:
        try:
            return msgspec.json.decode(output, type=kind)
        except msgspec.DecodeError as error:
            message = f"cannot understand restic's output ({error}): use restic {MIN_VERSIONS['restic']}"
            raise precondition(message) from error


def _check_is_mounted(access: RepositoryAccess) -> None:
    """Raise if a directory target does not seem to be mounted on this node.

    Otherwise the repository would be created on the node's own disk, below the empty mount point.
    """
    if target_kind(access.url) != DIRECTORY:
        return
    top = Path(access.url)
    if not (top / "swarm" / "config" if access.volume else top).exists():
        problem = "lacks the swarm's backups" if top.exists() else "does not exist"
        raise precondition(f"the directory {top} {problem} on the node: mount the same directory on every node")


async def _write_all(descriptor: int, data: bytes) -> None:
    loop, rest = asyncio.get_running_loop(), memoryview(data)
    while rest:
        try:
            rest = rest[os.write(descriptor, rest) :]
        except BlockingIOError:
            writable = asyncio.Event()
            loop.add_writer(descriptor, writable.set)
            try:
                await writable.wait()
            finally:
                loop.remove_writer(descriptor)
