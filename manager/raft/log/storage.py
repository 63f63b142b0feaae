"""A Raft member's storage directory, which keeps the WAL and the snapshots consistent.

A snapshot becomes current once its metadata record (its *mark*) is in the WAL. Only then are older snapshots and the
segments that it covers deleted. For a snapshot from the leader, the same write also discards the whole log.
"""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.manager.raft.log.crypt import CODEC_PLAIN, PlaintextCipher, StorageCipher
from swarmpy.manager.raft.log.disk import Disk
from swarmpy.manager.raft.log.errors import (
    LogFailedError,
    corrupt_file_error,
    disk_full_error,
    invalid_append_error,
    is_disk_full,
)
from swarmpy.manager.raft.log.key_file import key_file_path
from swarmpy.manager.raft.log.replay import ReplayedLog, last_codec, list_segments, replay
from swarmpy.manager.raft.log.snapshot_file import SUFFIX, TEMP_SUFFIX, SnapshotReader, SnapshotWriter, snapshot_name
from swarmpy.manager.raft.log.wal import DEFAULT_SEGMENT_BYTES, WriteAheadLog
from swarmpy.manager.raft.types import ConfState, Entry, LogMetadata, PersistentRaftState, SnapshotMark

LOG_DIR: Final = "wal"
SNAPSHOT_DIR: Final = "snap"
NO_MEMBERS: Final = ConfState()


def exists(disk: Disk, directory: Path) -> bool:
    """Return whether `directory` contains a log."""
    return bool(list_segments(disk, directory / LOG_DIR))


def is_encrypted(disk: Disk, directory: Path) -> bool:
    """Return whether the log in `directory`, if there is one, needs a key."""
    return last_codec(disk, directory / LOG_DIR) != CODEC_PLAIN


def create(
    disk: Disk,
    directory: Path,
    metadata: LogMetadata,
    conf: ConfState = NO_MEMBERS,
    *,
    salt: int,
    segment_bytes: int = DEFAULT_SEGMENT_BYTES,
    sealer: StorageCipher | None = None,
) -> None:
    """Create a member's log in `directory`, whose parent must exist.

    Args:
        conf: the initial membership; empty for a joining member, which learns it from the leader.
        salt: a random 64-bit number that distinguishes this log's frames from those of other logs.
        sealer: encrypts stored data; None stores plaintext.

    Raises:
        SwarmError: ALREADY_EXISTS if there is a log; RESOURCE_EXHAUSTED if the disk is full.
    """
    if exists(disk, directory):
        raise SwarmError(
            Code.ALREADY_EXISTS,
            f"{directory} already contains a log: start the manager with it, or choose another directory",
        )
    for path in (directory, directory / LOG_DIR, directory / SNAPSHOT_DIR):
        try:
            disk.make_dir(path)
        except OSError as error:
            raise (
                disk_full_error(path, segment_bytes) if is_disk_full(error) else LogFailedError(path, "making", error)
            ) from error
    sealer, mark = sealer or PlaintextCipher(key_file_path(directory)), SnapshotMark(conf=conf)
    WriteAheadLog.create(disk, directory / LOG_DIR, metadata, mark, sealer, salt=salt, segment_bytes=segment_bytes)


class RaftStorage:
    """One member's open WAL and snapshots.

    `snapshot_writer`, `receive_snapshot`, `snapshot_reader` and the objects they return may be used on other threads.
    """

    def __init__(self, disk: Disk, directory: Path, log: WriteAheadLog, sealer: StorageCipher) -> None:
        self._disk, self._snapshots, self._log, self._sealer = disk, directory / SNAPSHOT_DIR, log, sealer
        self._serials = itertools.count(1)
        self._received: dict[Path, SnapshotMark] = {}

    @classmethod
    def open(
        cls,
        disk: Disk,
        directory: Path,
        metadata: LogMetadata,
        *,
        segment_bytes: int = DEFAULT_SEGMENT_BYTES,
        sealer: StorageCipher | None = None,
    ) -> tuple[RaftStorage, ReplayedLog]:
        """Open and replay the log of the member in `metadata`, cleaning up after any crash.

        Args:
            sealer: decrypts existing data and encrypts new writes.

        Raises:
            SwarmError: NOT_FOUND; CORRUPT; FAILED_PRECONDITION if the directory belongs to another cluster or member, a
                newer version wrote it, or the key is wrong or missing.
        """
        sealer = sealer or PlaintextCipher(key_file_path(directory))
        state = replay(disk, directory / LOG_DIR, sealer)
        if state.metadata != metadata:
            raise _wrong_owner_error(directory, metadata, state.metadata)
        log = WriteAheadLog.resume(disk, directory / LOG_DIR, state, sealer, segment_bytes=segment_bytes)
        try:
            storage = cls(disk, directory, log, sealer)
            storage._drop_snapshots((SUFFIX, TEMP_SUFFIX))
        except BaseException:
            log.close()
            raise
        return storage, state

    @property
    def hard_state(self) -> PersistentRaftState:
        """The persisted hard state."""
        return self._log.hard_state

    @property
    def mark(self) -> SnapshotMark:
        """The metadata of the current snapshot; its index is 0 if there is none."""
        return self._log.mark

    @property
    def log_bytes(self) -> int:
        return self._log.size_bytes

    @property
    def log_segments(self) -> int:
        return self._log.segment_count

    def reserve(self, entries: int, data_bytes: int, *, control: bool = False) -> None:
        """Reserve WAL space for the next `append`. Raises RESOURCE_EXHAUSTED if the disk is full."""
        self._log.reserve(entries, data_bytes, control=control)

    def release_reserve(self) -> None:
        """See `WriteAheadLog.release_reserve`."""
        self._log.release_reserve()

    def append(self, entries: Sequence[Entry], hard_state: PersistentRaftState | None) -> None:
        """Append entries and the hard state to the WAL, with a single fsync."""
        self._log.append(entries, hard_state)

    def preallocate_segment(self) -> None:
        """Preallocate the next segment; see `WriteAheadLog.preallocate_segment`."""
        self._log.preallocate_segment()

    def snapshot_writer(self, mark: SnapshotMark) -> SnapshotWriter:
        """Return a writer for a locally created snapshot. Call `activate_snapshot` once it is finished."""
        return SnapshotWriter(self._disk, self._snapshots, mark, self._sealer, serial=next(self._serials))

    def receive_snapshot(self, mark: SnapshotMark) -> SnapshotWriter:
        """Return a writer for a snapshot from the leader.

        Once it is finished, call `install_snapshot` or `discard_snapshot`.
        """

        def keep(path: Path) -> None:
            self._received[path] = mark

        # The file keeps its temporary name until it is installed, so readers do not find it and a crash discards it.
        return SnapshotWriter(
            self._disk, self._snapshots, mark, self._sealer, serial=next(self._serials), finished=keep
        )

    def snapshot_reader(self) -> SnapshotReader | None:
        """Open the current snapshot, or return None if there is none. It stays readable even if it is replaced."""
        while (mark := self.mark).index > 0:
            path = self._snapshots / snapshot_name(mark)
            try:
                reader = SnapshotReader(self._disk, path, self._sealer)
            except FileNotFoundError as error:
                if mark == self.mark:
                    raise corrupt_file_error(path, 0, "the file is missing") from error
                continue  # a newer snapshot has just replaced it
            if reader.mark != mark:
                reader.close()
                raise corrupt_file_error(path, 0, f"it contains the state at {reader.mark}, but the log expects {mark}")
            return reader
        return None

    def activate_snapshot(self, mark: SnapshotMark, hard_state: PersistentRaftState, *, keep_from: int) -> None:
        """Make a finished local snapshot current, then delete older ones and the segments before entry `keep_from`.

        Raises:
            SwarmError: FAILED_PRECONDITION if it is not newer than the current one; RESOURCE_EXHAUSTED if there is no
                space to record it in the WAL. Nothing is changed in either case.
        """
        if mark.index <= self.mark.index:
            raise precondition(
                f"the snapshot at entry {mark.index} is obsolete: the current one is at {self.mark.index}"
            )
        self._log.reserve_for_mark(mark)
        self._log.append((), None, mark)
        self._finish_snapshot(hard_state, keep_from)

    def reserve_for_snapshot(self, mark: SnapshotMark) -> None:
        """Reserve the WAL space that `install_snapshot` needs; see `reserve`."""
        self._log.reserve_for_mark(mark)

    def install_snapshot(self, mark: SnapshotMark, hard_state: PersistentRaftState) -> None:
        """Replace the whole log with a received snapshot. The log continues after `mark`.

        Args:
            hard_state: stored with the snapshot's metadata, `mark`. Its commit index must be `mark.index`.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED if there is no space for the mark; INTERNAL if the snapshot was not received,
                or later entries are already committed. Nothing is changed in either case.
        """
        received = self._find_received(mark)
        if received is None:
            raise invalid_append_error(self._snapshots, f"a snapshot at entry {mark.index}: it was not received")
        if isinstance(problem := self._log.tail.after((), hard_state, mark, restarts=True), str):
            raise invalid_append_error(self._snapshots, problem)
        self._log.reserve_for_mark(mark)
        path = self._snapshots / snapshot_name(mark)
        try:
            self._disk.rename(received, path)
            self._disk.sync_dir(self._snapshots)
        except OSError as error:
            raise self._log.fail(path, "naming", error) from error
        del self._received[received]
        self._log.append((), hard_state, mark, restarts=True)
        self._finish_snapshot(hard_state, mark.index + 1)

    def discard_snapshot(self, mark: SnapshotMark) -> None:
        """Remove an unneeded snapshot file: a received one, or a local one that was superseded before activation."""
        received, path = self._find_received(mark), self._snapshots / snapshot_name(mark)
        if received is not None:
            self._unlink(received)
            del self._received[received]
        elif mark.index <= self.mark.index and path.name != snapshot_name(self.mark):
            self._unlink_if_exists(path)

    def close(self) -> None:
        self._log.close()

    def _find_received(self, mark: SnapshotMark) -> Path | None:
        return next((path for path, received_mark in list(self._received.items()) if received_mark == mark), None)

    def _finish_snapshot(self, hard_state: PersistentRaftState, keep_from: int) -> None:
        """Delete the files that a new snapshot makes obsolete.

        First write one more WAL frame, so that the snapshot's record is not in the last frame, which a crash could
        tear.
        """
        self._log.append((), hard_state)
        self._drop_snapshots((SUFFIX,))
        self._log.compact(keep_from - 1)

    def _drop_snapshots(self, suffixes: tuple[str, ...]) -> None:
        """Remove all files with these suffixes, except the current snapshot.

        Temporary files may be removed only at startup; later they belong to active writers.
        """
        names = self._disk.list_dir(self._snapshots)
        newest = snapshot_name(self.mark)
        if self.mark.index and newest not in names:
            raise corrupt_file_error(
                self._snapshots / newest, 0, "the log refers to this snapshot, but the file is missing"
            )
        for name in names:
            if name.endswith(suffixes) and name != newest:
                self._unlink(self._snapshots / name)

    def _unlink_if_exists(self, path: Path) -> None:
        if path.name in self._disk.list_dir(self._snapshots):
            self._unlink(path)

    def _unlink(self, path: Path) -> None:
        try:
            self._disk.unlink(path)
        except OSError as error:
            raise self._log.fail(path, "removing", error) from error


def _wrong_owner_error(directory: Path, expected: LogMetadata, found: LogMetadata) -> SwarmError:
    if expected.cluster_id != found.cluster_id:
        return precondition(
            f"{directory} belongs to cluster {found.cluster_id}, not to {expected.cluster_id}:"
            " choose this cluster's state directory, or leave that cluster first"
        )
    return precondition(
        f"{directory} belongs to member {found.member_id}, not to {expected.member_id}: each member has its "
        "own directory, so start this manager with its own state directory"
    )
