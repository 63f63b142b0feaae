"""Crash-safe replacement of the Raft log directory with a rebuilt one.

`raft.new` is written completely and synced, with the recovery report last. Then `raft` is renamed to `raft.old-<UTC>`,
the new member id is stored, and `raft.new` is renamed to `raft`. If startup finds no `raft` but a complete `raft.new`,
it finishes the replacement.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

import msgspec

from swarmpy.manager.membership.member_record import LOG_DIRECTORY
from swarmpy.manager.raft.log import storage
from swarmpy.manager.raft.log.crypt import StorageCipher
from swarmpy.manager.raft.log.disk import Disk
from swarmpy.manager.raft.log.errors import LogFailedError, disk_full_error, is_disk_full
from swarmpy.manager.raft.log.snapshot_file import SnapshotWriter
from swarmpy.manager.raft.log.storage import LOG_DIR, SNAPSHOT_DIR
from swarmpy.manager.raft.log.wal import DEFAULT_SEGMENT_BYTES, WriteAheadLog
from swarmpy.manager.raft.types import LogMetadata, SnapshotMark
from swarmpy.model.cluster.recovery import REPORT_FILE, RecoveryReport

NEW_DIRECTORY: Final = "raft.new"
OLD_DIRECTORY_PREFIX: Final = "raft.old-"


def build(
    disk: Disk,
    directory: Path,
    metadata: LogMetadata,
    mark: SnapshotMark,
    chunks: Iterable[bytes],
    report: RecoveryReport,
    *,
    salt: int,
    sealer: StorageCipher,
) -> None:
    """Write a new Raft log next to the current one. It starts with the snapshot in `chunks`, whose metadata is `mark`.

    Raises:
        SwarmError: RESOURCE_EXHAUSTED, the disk is full; the current log is untouched.
    """
    discard(disk, directory)
    new = directory / NEW_DIRECTORY
    try:
        for path in (new, new / LOG_DIR, new / SNAPSHOT_DIR):
            disk.make_dir(path)
        writer = SnapshotWriter(disk, new / SNAPSHOT_DIR, mark, sealer)
        for chunk in chunks:
            writer.write(chunk)
        writer.finish()
        WriteAheadLog.create(
            disk, new / LOG_DIR, metadata, mark, sealer, salt=salt, segment_bytes=DEFAULT_SEGMENT_BYTES
        )
        _write(disk, new / REPORT_FILE, msgspec.msgpack.encode(report))
    except OSError as error:
        if is_disk_full(error):
            raise disk_full_error(directory, DEFAULT_SEGMENT_BYTES) from error
        raise LogFailedError(new, "writing", error) from error


def swap(disk: Disk, directory: Path, old: Path, save_member_id: Callable[[int], None]) -> None:
    """Replace the current Raft log directory with the one that `build` wrote, keeping the current one as `old`.

    Raises:
        LogFailedError: the disk failed; the next start either finishes the replacement or finds everything unchanged.
    """
    with _translate_errors(old, "naming"):
        if LOG_DIRECTORY in disk.list_dir(directory):
            disk.rename(directory / LOG_DIRECTORY, old)
            disk.sync_dir(directory)
    complete(disk, directory, save_member_id)


def complete(disk: Disk, directory: Path, save_member_id: Callable[[int], None]) -> None:
    """Move the rebuilt Raft log directory into place, but only if the old directory has already been moved away.

    Args:
        save_member_id: durably stores this manager's member id.
    """
    report = None if LOG_DIRECTORY in disk.list_dir(directory) else read_report(disk, directory / NEW_DIRECTORY)
    if report is None:
        return
    save_member_id(report.member_id)
    with _translate_errors(directory / LOG_DIRECTORY, "naming"):
        disk.rename(directory / NEW_DIRECTORY, directory / LOG_DIRECTORY)
        disk.sync_dir(directory)


def discard(disk: Disk, directory: Path) -> None:
    """Remove a rebuilt Raft log directory that was never put into use."""
    new = directory / NEW_DIRECTORY
    if REPORT_FILE in disk.list_dir(new):
        disk.unlink(new / REPORT_FILE)  # first, because a directory without its report is ignored
        disk.sync_dir(new)
    shutil.rmtree(new, ignore_errors=True)


def old_log_path(disk: Disk, directory: Path, now_s: float) -> Path:
    """Return an unused path for the old log, timestamped with wall-clock time `now_s`."""
    name = OLD_DIRECTORY_PREFIX + time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(now_s))
    taken, number, free = disk.list_dir(directory), 1, name
    while free in taken:
        number += 1
        free = f"{name}.{number}"
    return directory / free


def read_report(disk: Disk, directory: Path) -> RecoveryReport | None:
    """Return the recovery report in a log directory; None if the log was not rebuilt, or only partly."""
    if REPORT_FILE not in disk.list_dir(directory) or not storage.exists(disk, directory):
        return None
    file = disk.open(directory / REPORT_FILE)
    try:
        return msgspec.msgpack.decode(file.pread(file.size(), 0), type=RecoveryReport)
    except msgspec.DecodeError:
        return None  # a report is written atomically, so an invalid file is not a report
    finally:
        file.close()


@contextmanager
def _translate_errors(path: Path, operation: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise LogFailedError(path, operation, error) from error


def _write(disk: Disk, path: Path, data: bytes) -> None:
    scratch = path.with_name(f"{path.name}.tmp")
    file = disk.create(scratch)
    try:
        file.pwrite(data, 0)
        file.datasync()
    finally:
        file.close()
    disk.rename(scratch, path)
    disk.sync_dir(path.parent)
