"""Restores of a backup's files into a volume that nothing uses yet, or beside the directory that they replace."""

from __future__ import annotations

import asyncio
import shutil
from pathlib import Path
from typing import Final, NoReturn

from swarmpy.backup.restic.repository import Repository
from swarmpy.errors import precondition
from swarmpy.model.storage.backup import BackupPoint
from swarmpy.model.storage.restore_test import MIN_FREE_DISK_BYTES
from swarmpy.util.aio.cancellation import race
from swarmpy.util.clock import Clock
from swarmpy.util.trees import disk_usage_bytes
from swarmpy.util.units import human_bytes
from swarmpy.worker.backup.confine import confined_to
from swarmpy.worker.concurrency.fairness import run_disk_write, run_tree_operation
from swarmpy.worker.volume.directory_swap import DirectorySwap

MIN_FREE_BYTES: Final = 256 * 1024 * 1024
"""A restore fails before it fills the disk, which the node shares with its tasks and the Raft log."""
_PATH_SHARE: Final = 0.1
"""The share of the free space that the restore of one path may take even below `MIN_FREE_BYTES`."""
_SPACE_CHECK_INTERVAL_S: Final = 0.1
_SCRATCH_DIRECTORY: Final = "_restore"


async def restore_files(repository: Repository, point: BackupPoint, data: Path, clock: Clock) -> None:
    """Restore a backup into a scratch directory, and then rename it over the volume's empty data directory."""
    scratch = data.with_name(_SCRATCH_DIRECTORY)
    try:
        await run_disk_write(scratch.mkdir, mode=0o700)
        await race(
            watch_space(repository, scratch, point, clock),
            repository.restore_directory(point, confined_to(scratch, writable=True)),
        )
        await run_disk_write((scratch / data.name).rename, data)  # fails for anything but a directory
        await run_disk_write(scratch.rmdir)
    except OSError as error:
        raise precondition(f"cannot restore into {data}: {error.strerror}") from error


async def restore_directory(
    repository: Repository, point: BackupPoint, path: str, transfer_id: str, clock: Clock
) -> None:
    """Restore a backup beside a directory of the node, for a transfer's swap. An empty `point` only cleans up."""
    swap = await run_tree_operation(DirectorySwap, path, transfer_id)
    if not point.id:
        await run_tree_operation(swap.discard)
        return
    if (url := repository.access.url).startswith("/") and await asyncio.to_thread(_is_inside, url, path):
        raise precondition(
            f"cannot replace {path}, because it has the backup target: restore it as a volume with --as, and copy that"
        )
    await repository.points()  # fails soon if this node cannot reach the target
    await run_tree_operation(swap.prepare)
    await race(
        raise_when_full(swap.incoming, point, clock),
        repository.restore_directory(point, confined_to(swap.incoming, writable=True)),
    )


def _is_inside(path: str, directory: str) -> bool:
    return Path(path).resolve().is_relative_to(Path(directory).resolve())


async def watch_space(repository: Repository, directory: Path, point: BackupPoint, clock: Clock) -> NoReturn:
    """Raise once a restore must stop for lack of disk space. A restore test stops much earlier."""
    while repository.access.is_for_test:
        await check_space_for_test(directory)
        await clock.sleep(_SPACE_CHECK_INTERVAL_S)
    await raise_when_full(directory, point, clock)


async def check_space_for_test(directory: Path) -> None:
    if (await asyncio.to_thread(shutil.disk_usage, directory)).free < MIN_FREE_DISK_BYTES:
        raise precondition(f"its node's free disk space fell below {human_bytes(MIN_FREE_DISK_BYTES)}")


async def raise_when_full(directory: Path, point: BackupPoint, clock: Clock, path: str = "") -> NoReturn:
    """Raise once the disk is nearly full during the restore of a backup, or of only its `path`, into `directory`.

    The space cannot be checked beforehand, because a backup's size includes the holes of sparse files.
    """
    at_start = free = (await asyncio.to_thread(shutil.disk_usage, directory)).free
    while free >= MIN_FREE_BYTES or (
        path and await run_tree_operation(disk_usage_bytes, directory) <= free * _PATH_SHARE
    ):
        await clock.sleep(_SPACE_CHECK_INTERVAL_S)
        free = (await asyncio.to_thread(shutil.disk_usage, directory)).free
    problem = f"{path!r} does not fit" if path else f"the backup is {human_bytes(point.size_bytes)}"
    alternative = "use `swarmpy backup download`" if path else "restore to another node with --node"
    raise precondition(
        f"the disk is too full: {problem}, and the node had {human_bytes(at_start)} free, of which "
        f"{human_bytes(MIN_FREE_BYTES)} must stay free: free some space, or {alternative}"
    )
