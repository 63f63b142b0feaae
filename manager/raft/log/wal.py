"""The write-ahead log, which appends one fsynced frame at a time to preallocated segments.

Space is reserved before each write (`reserve`), so a full disk is detected before anything is written. A failed write
or fsync is fatal: the log rejects all further operations and its owner must stop.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft.log import frame as fr
from swarmpy.manager.raft.log import records as rec
from swarmpy.manager.raft.log.contents import WalEndState
from swarmpy.manager.raft.log.crypt import StorageCipher
from swarmpy.manager.raft.log.disk import Disk, File
from swarmpy.manager.raft.log.errors import LogFailedError, disk_full_error, invalid_append_error, is_disk_full
from swarmpy.manager.raft.log.replay import AppendPosition, ReplayedLog, WalSegment, segment_name
from swarmpy.manager.raft.types import NO_MEMBER, Entry, LogMetadata, PersistentRaftState, SnapshotMark
from swarmpy.util.suppress import suppress_code

DEFAULT_SEGMENT_BYTES: Final = 16 * 1024 * 1024
# Space that is set aside so that votes and snapshot records can be written even when the disk is full.
CONTROL_RESERVE_BYTES: Final = 8 * fr.SECTOR_BYTES
# The part of that space that only snapshot records may use. Recording a snapshot lets old segments be deleted.
_MARK_RESERVE_BYTES: Final = 4 * fr.SECTOR_BYTES
_RESERVE_DIVISOR: Final = 8  # on a full disk, 1/8 of a segment is kept for writes such as removing a service
_SPARE: Final = "next.tmp"
_log: Final = structlog.get_logger()

_WIPE_BYTES: Final = 1024 * 1024


@dataclass(frozen=True, slots=True)
class PreallocatedWalSegment:
    """A preallocated file that will be the next segment."""

    file: File
    size_bytes: int


class WriteAheadLog:
    """One member's open WAL. Not thread-safe; `append` blocks for one fsync."""

    def __init__(
        self, disk: Disk, directory: Path, segment_bytes: int, state: ReplayedLog, file: File, sealer: StorageCipher
    ) -> None:
        self._disk, self._dir, self._segment_bytes, self._sealer = disk, directory, segment_bytes, sealer
        self._metadata, self._salt = state.metadata, state.salt
        self._segments, self._end, self._file = list(state.segments), state.end, file
        self._tail = state.tail
        self._spare: PreallocatedWalSegment | None = None
        self._failure: LogFailedError | None = None
        self._reserve_bytes = self._held_bytes = max(CONTROL_RESERVE_BYTES, segment_bytes // _RESERVE_DIVISOR)
        # Let entries use the reserved space at first. Before the restart, a user may have been removing a service to
        # free the disk. Also, a new leader must write an entry before it can serve.
        self.release_reserve()

    @staticmethod
    def create(
        disk: Disk,
        directory: Path,
        metadata: LogMetadata,
        mark: SnapshotMark,
        sealer: StorageCipher,
        *,
        salt: int,
        segment_bytes: int,
    ) -> None:
        """Atomically create a new log in `directory`."""
        path = directory / segment_name(1, mark.index + 1)
        hard = PersistentRaftState(mark.term, NO_MEMBER, mark.index)
        head, crc = encode_segment_start(
            metadata, WalEndState(mark.index, hard, mark), salt=salt, number=1, first_frame=1, chain=0, sealer=sealer
        )
        # Replay drops a damaged last frame as a torn write. Add a second frame, so that the metadata is never dropped.
        second, _ = fr.encode_frame(
            rec.encode_hard_state(hard), records=1, salt=salt, number=2, chain=crc, sealer=sealer
        )
        start = head + second
        try:
            file = disk.create(directory / _SPARE)
            try:
                file.allocate(max(segment_bytes, len(start)))
                file.pwrite(start, 0)
                file.datasync()
            finally:
                file.close()
            disk.rename(directory / _SPARE, path)
            disk.sync_dir(directory)
        except OSError as error:
            if not is_disk_full(error):
                raise LogFailedError(path, "creating", error) from error
            _remove_temp_files(disk, directory)  # free what was already allocated
            raise disk_full_error(directory, segment_bytes) from error

    @classmethod
    def resume(
        cls, disk: Disk, directory: Path, state: ReplayedLog, sealer: StorageCipher, *, segment_bytes: int
    ) -> WriteAheadLog:
        """Open a replayed log for appending, after cleaning up any torn write."""
        _remove_temp_files(disk, directory)
        torn, last = state.torn, state.segments[-1]
        if torn is not None:
            _log.warning("raft_log_tail_dropped", file=str(torn.path), offset=torn.offset, reason=torn.reason)
        file: File | None = None
        try:
            if torn is not None and torn.drop_file:
                disk.unlink(torn.path)
            file = disk.open(last.path)
            if torn is not None and not torn.drop_file:
                zero_tail(file, torn.offset)
            # Always fsync: a killed process may have left a valid frame in the page cache only.
            file.datasync()
            disk.sync_dir(directory)
        except OSError as error:
            if file is not None:
                file.close()
            raise LogFailedError(last.path, "opening", error) from error
        return cls(disk, directory, segment_bytes, state, file, sealer)

    @property
    def tail(self) -> WalEndState:
        """The WAL's durable end state: the last index, the hard state and the current snapshot's metadata."""
        return self._tail

    @property
    def hard_state(self) -> PersistentRaftState:
        """The persisted hard state."""
        return self._tail.hard_state

    @property
    def mark(self) -> SnapshotMark:
        """The metadata of the current snapshot."""
        return self._tail.mark

    @property
    def size_bytes(self) -> int:
        """Bytes of the segments on disk, preallocated space included."""
        return sum(s.size_bytes for s in self._segments) + (self._spare.size_bytes if self._spare else 0)

    @property
    def segment_count(self) -> int:
        return len(self._segments)

    def reserve(self, entries: int, data_bytes: int, *, control: bool = False) -> None:
        """Reserve space for the next `append`: one frame with these entries and a hard state.

        The counts must include earlier reservations that have not been appended yet.

        Args:
            entries: the number of entries in the frame.
            data_bytes: the total size of their data.
            control: the frame holds control records, such as a vote, and may use space set aside for a full disk.

        Raises:
            SwarmError: RESOURCE_EXHAUSTED if the disk is full; nothing was changed.
        """
        payload = entries * rec.ENTRY_OVERHEAD_BYTES + data_bytes + rec.HARD_STATE_BYTES
        held_bytes = self._held_bytes if self._spare is None else self._reserve_bytes
        self._ensure_space(self._frame_bytes(payload), _MARK_RESERVE_BYTES if control else held_bytes)

    def release_reserve(self) -> None:
        """Let entries use part of the space that is reserved for a full disk.

        If no new segment can be created, entries may then fill half of the current segment's free space.
        """
        free_bytes = self._segments[-1].size_bytes - self._end.offset
        self._held_bytes = max(CONTROL_RESERVE_BYTES, min(self._reserve_bytes, free_bytes // 2))

    def reserve_for_mark(self, mark: SnapshotMark) -> None:
        """Reserve WAL space for the two frames that record a new snapshot.

        These frames may use all of the space that is set aside for a full disk.
        """
        with_mark = self._frame_bytes(rec.HARD_STATE_BYTES + len(rec.encode_mark(mark)))
        self._ensure_space(with_mark + self._frame_bytes(rec.HARD_STATE_BYTES), 0)

    def append(
        self,
        entries: Sequence[Entry],
        hard_state: PersistentRaftState | None = None,
        mark: SnapshotMark | None = None,
        *,
        restarts: bool = False,
    ) -> None:
        """Write one frame and fsync it. All of it is durable on return.

        Args:
            entries: must follow the last entry, or replace an uncommitted tail.
            hard_state: stored after the entries, if given.
            mark: the metadata of a snapshot whose file is durable.
            restarts: that snapshot replaces the whole log.

        Raises:
            LogFailedError: the write or the fsync failed.
            SwarmError: RESOURCE_EXHAUSTED if `reserve` was not called first; INTERNAL if the records contradict the
                stored ones. Nothing is written in either case.
        """
        self._check()
        tail = self._tail.after(entries, hard_state, mark, restarts=restarts)
        if isinstance(tail, str):
            raise invalid_append_error(self._dir, tail)
        pieces = rec.encode_entries(entries)
        if hard_state is not None:
            pieces.append(rec.encode_hard_state(hard_state))
        if mark is not None:
            pieces.append(rec.encode_mark(mark, restarts=restarts))
        count = len(entries) + (hard_state is not None) + (mark is not None)
        payload = b"".join(pieces)
        self._ensure_space(self._frame_bytes(len(payload)), 0)
        self._write_frame(payload, count)
        self._tail = tail
        if restarts:
            self._segments[-1] = replace(self._segments[-1], first_index=tail.mark.index + 1)

    def _frame_bytes(self, payload_bytes: int) -> int:
        return fr.frame_bytes(payload_bytes + self._sealer.overhead_bytes)

    def _ensure_space(self, size_bytes: int, reserve_bytes: int) -> None:
        """Start a new segment unless the current segment has `size_bytes` plus `reserve_bytes` free."""
        self._check()
        if size_bytes + reserve_bytes > self._segments[-1].size_bytes - self._end.offset:
            self._next_segment(size_bytes)

    def _write_frame(self, payload: bytes, count: int) -> None:
        end, path = self._end, self._segments[-1].path
        data, crc = fr.encode_frame(
            payload, records=count, salt=self._salt, number=end.next_frame, chain=end.chain, sealer=self._sealer
        )
        try:
            self._file.pwrite(data, end.offset)
            self._file.datasync()
        except OSError as error:
            raise self.fail(path, "writing", error) from error
        self._end = AppendPosition(end.offset + len(data), end.next_frame + 1, crc)

    def preallocate_segment(self) -> None:
        """Preallocate the next segment once this one is half full; a full disk is not an error yet."""
        if self._spare is None and self._end.offset * 2 > self._segments[-1].size_bytes:
            with suppress_code(Code.RESOURCE_EXHAUSTED):
                self._allocate(self._segment_bytes)

    def _allocate(self, size_bytes: int) -> PreallocatedWalSegment:
        self._check()
        path = self._dir / _SPARE
        self._drop_spare()
        try:
            file = self._disk.create(path)
        except OSError as error:
            raise self._to_error(path, "creating", size_bytes, error) from error
        try:
            file.allocate(size_bytes)
            file.datasync()
        except OSError as error:
            failure = self._to_error(path, "preallocating", size_bytes, error)
            try:
                file.close()
                self._disk.unlink(path)
            except OSError as cleanup_error:
                raise self.fail(path, "removing", cleanup_error) from cleanup_error
            raise failure from error
        self._spare = PreallocatedWalSegment(file, size_bytes)
        return self._spare

    def _next_segment(self, frame_bytes: int) -> None:
        """Start a new segment. Its header and first frame are made durable before it is renamed into place."""
        end, number = self._end, self._segments[-1].number + 1
        first_index = self._tail.last_index + 1
        start, crc = encode_segment_start(
            self._metadata,
            self._tail,
            salt=self._salt,
            number=number,
            first_frame=end.next_frame,
            chain=end.chain,
            sealer=self._sealer,
        )
        size = max(self._segment_bytes, len(start) + frame_bytes + self._reserve_bytes)
        spare = self._spare if self._spare and self._spare.size_bytes >= size else self._allocate(size)
        path = self._dir / segment_name(number, first_index)
        try:
            spare.file.pwrite(start, 0)
            spare.file.datasync()
            self._disk.rename(self._dir / _SPARE, path)
            self._disk.sync_dir(self._dir)
        except OSError as error:
            raise self.fail(path, "beginning", error) from error
        self._spare, self._held_bytes = None, self._reserve_bytes
        self._file.close()
        self._file = spare.file
        self._segments.append(WalSegment(path, number, first_index, spare.size_bytes))
        self._end = AppendPosition(len(start), end.next_frame + 1, crc)

    def compact(self, index: int) -> int:
        """Delete the segments that have no entries above `index`, oldest first, and return their number.

        The newest snapshot record must not be in the WAL's last frame. Otherwise a torn write could lose it, and the
        deleted segments would be needed again.
        """
        self._check()
        if index > self.mark.index:
            raise invalid_append_error(
                self._dir, f"to compact up to entry {index}: the last snapshot is at {self.mark.index}"
            )
        # Search all segments: after a tail was replaced, a later segment may start at a lower index.
        kept = max((n for n, segment in enumerate(self._segments) if segment.first_index <= index + 1), default=0)
        for segment in self._segments[:kept]:
            try:
                self._disk.unlink(segment.path)
                # Sync after each deletion, so that a crash cannot leave a gap between segments.
                self._disk.sync_dir(self._dir)
            except OSError as error:
                raise self.fail(segment.path, "removing", error) from error
            del self._segments[0]
        return kept

    def close(self) -> None:
        """Close the files. Everything appended is already durable."""
        self._file.close()
        self._drop_spare()

    def _drop_spare(self) -> None:
        if self._spare is not None:
            self._spare.file.close()
            self._spare = None

    def _check(self) -> None:
        if self._failure is not None:
            raise self._failure

    def _to_error(self, path: Path, operation: str, size_bytes: int, error: OSError) -> SwarmError:
        return disk_full_error(self._dir, size_bytes) if is_disk_full(error) else self.fail(path, operation, error)

    def fail(self, path: Path, what: str, error: OSError) -> LogFailedError:
        """Mark the log as failed, so that it rejects all further operations, and return the error."""
        self._failure = LogFailedError(path, what, error)
        return self._failure


def _remove_temp_files(disk: Disk, directory: Path) -> None:
    """Remove leftover temporary files."""
    for name in disk.list_dir(directory):
        if name.endswith(".tmp"):
            try:
                disk.unlink(directory / name)
            except OSError as error:
                raise LogFailedError(directory / name, "removing", error) from error


def encode_segment_start(
    metadata: LogMetadata,
    tail: WalEndState,
    *,
    salt: int,
    number: int,
    first_frame: int,
    chain: int,
    sealer: StorageCipher,
) -> tuple[bytes, int]:
    """Return a WAL segment's header and first frame, and the frame's checksum.

    That frame repeats the log's metadata, the snapshot's metadata and the hard state, so that earlier segments can be
    deleted. Its snapshot record never has the flag that discards earlier entries.
    """
    records = (rec.encode_metadata(metadata), rec.encode_mark(tail.mark), rec.encode_hard_state(tail.hard_state))
    head, crc = fr.encode_frame(
        b"".join(records), records=len(records), salt=salt, number=first_frame, chain=chain, sealer=sealer
    )
    header = fr.WalSegmentHeader(
        fr.FORMAT_VERSION, sealer.codec, chain, salt, number, first_frame, tail.last_index + 1, len(head)
    )
    return fr.encode_segment_header(header) + head, crc


def zero_tail(file: File, offset: int) -> None:
    """Zero the remains of a torn frame, from `offset` to the end of the file."""
    size = file.size()
    for at in range(offset, size, _WIPE_BYTES):
        part = file.pread(min(_WIPE_BYTES, size - at), at)
        if part.strip(b"\0"):
            file.pwrite(bytes(len(part)), at)
