"""Read-only WAL replay at startup, which distinguishes torn writes from corruption.

A crash can tear only the frame that was being written. That frame is the last one and was never acknowledged, so it is
dropped. A broken frame followed by a valid later one is corruption, and replay fails.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft.log.contents import LogStateRebuilder, WalEndState
from swarmpy.manager.raft.log.crypt import CODEC_PLAIN, CODECS, StorageCipher, unseal
from swarmpy.manager.raft.log.disk import Disk, File
from swarmpy.manager.raft.log.errors import LogFailedError, corrupt_file_error, newer_format_error, unknown_codec_error
from swarmpy.manager.raft.log.frame import (
    FORMAT_VERSION,
    FRAME_MAGIC,
    SECTOR_BYTES,
    WalFrame,
    WalSegmentHeader,
    decode_frame,
    decode_segment_header,
    find_frame,
)
from swarmpy.manager.raft.log.records import BadRecordError, decode
from swarmpy.manager.raft.types import Entry, LogMetadata, PersistentRaftState, SnapshotMark

SUFFIX: Final = ".wal"
_ZEROS: Final = bytes(1 << 20)
_READ_BYTES: Final = 1 << 18
_NAME: Final = re.compile(r"([0-9a-f]{16})-[0-9a-f]{16}\.wal")


@dataclass(frozen=True, slots=True)
class WalSegment:
    """A WAL segment file.

    `first_index` is the index of the next entry at the time the segment was created. If a snapshot recorded in this
    segment replaced the whole log, it is the index after that snapshot instead. Every valid entry from `first_index` on
    is in this segment or a later one.
    """

    path: Path
    number: int
    first_index: int
    size_bytes: int


@dataclass(frozen=True, slots=True)
class AppendPosition:
    """The append position: the offset in the last segment, and the next frame's number and checksum seed."""

    offset: int
    next_frame: int
    chain: int


@dataclass(frozen=True, slots=True)
class TornWrite:
    """A torn write to clean up before appending: the bytes from `offset` on, or the whole last segment."""

    path: Path
    offset: int
    reason: str
    drop_file: bool


@dataclass(frozen=True, slots=True)
class ReplayedLog:
    """The result of replaying a log. `entries` are the retained entries in order; some may precede the snapshot."""

    metadata: LogMetadata
    tail: WalEndState
    entries: list[Entry]
    salt: int
    segments: list[WalSegment]
    end: AppendPosition
    torn: TornWrite | None

    @property
    def hard_state(self) -> PersistentRaftState:
        return self.tail.hard_state

    @property
    def mark(self) -> SnapshotMark:
        return self.tail.mark


def segment_name(number: int, first_index: int) -> str:
    """Return a segment's file name; names sort in the segments' order."""
    return f"{number:016x}-{first_index:016x}{SUFFIX}"


def list_segments(disk: Disk, directory: Path) -> list[tuple[int, Path]]:
    """Return the segments' numbers and paths, in order."""
    names = (_NAME.fullmatch(name) for name in disk.list_dir(directory))
    return [(int(name[1], 16), directory / name[0]) for name in names if name]


def last_codec(disk: Disk, directory: Path) -> int:
    """Return the codec of the newest valid frame in `directory`, or `CODEC_PLAIN` if there is none."""
    for _, path in list_segments(disk, directory)[-1:]:
        with _open_file(disk, path) as file:
            return _last_codec_of(file)
    return CODEC_PLAIN


def _last_codec_of(file: File) -> int:
    """Return the codec of a segment's last frame, without reading the preallocated space after it."""
    header = decode_segment_header(file.pread(SECTOR_BYTES, 0))
    if not isinstance(header, WalSegmentHeader):
        return CODEC_PLAIN
    codec, offset, read_bytes = header.codec, SECTOR_BYTES, _READ_BYTES
    while buffer := file.pread(read_bytes, offset):
        end = 0
        while isinstance(frame := decode_frame(memoryview(buffer), end, salt=header.salt), WalFrame):
            codec, end = frame.codec, end + frame.size_bytes
        offset += end
        if not end and (len(buffer) < read_bytes or not buffer.startswith(FRAME_MAGIC)):
            break
        read_bytes = _READ_BYTES if end else 2 * read_bytes  # the next frame did not fit in the buffer
    return codec


def replay(disk: Disk, directory: Path, sealer: StorageCipher) -> ReplayedLog:
    """Read the whole log in `directory`.

    Raises:
        SwarmError: NOT_FOUND if there is no log, CORRUPT for damage, FAILED_PRECONDITION for a newer format and for
            a key that is wrong or missing.
    """
    listed = list_segments(disk, directory)
    if not listed:
        raise SwarmError(Code.NOT_FOUND, f"there is no log in {directory}: initialise or join the cluster first")
    reader = _SegmentReader(disk, sealer)
    for position, (number, path) in enumerate(listed):
        reader.read_segment(number, path, is_last=position == len(listed) - 1)
    return reader.result()


class _SegmentReader:
    """Reads the segments in order, accumulating their records and tracking the append position."""

    def __init__(self, disk: Disk, sealer: StorageCipher) -> None:
        self._disk, self._sealer = disk, sealer
        self._contents = LogStateRebuilder(0)
        self._segments: list[WalSegment] = []
        self._salt = 0
        self._end = AppendPosition(0, 0, 0)
        self._stop_reason = ""
        self._torn: TornWrite | None = None

    def read_segment(self, number: int, path: Path, *, is_last: bool) -> None:
        data = _read(self._disk, path)
        header = self._header(data, number, path)
        previous = self._end
        self._end = AppendPosition(SECTOR_BYTES, header.first_frame, header.chain)
        first_index = self._read_frames(data, path, header.first_index)
        if not is_last:
            self._segments.append(WalSegment(path, number, first_index, len(data)))
            return
        written = _written_bytes(data)
        later = find_frame(data, self._end.offset, written, salt=self._salt, least=self._end.next_frame)
        if later is not None:
            raise corrupt_file_error(
                path, self._end.offset, f"{self._stop_reason}, but there is a valid later frame at byte {later}"
            )
        if self._end.offset == SECTOR_BYTES:
            after_head = data[SECTOR_BYTES + header.head_bytes : written]
            self._drop_segment(path, previous, was_used=bool(after_head.strip(b"\0")))
            return
        if data[self._end.offset : written].strip(b"\0"):
            self._torn = TornWrite(path, self._end.offset, self._stop_reason, drop_file=False)
        self._segments.append(WalSegment(path, number, first_index, len(data)))

    def _header(self, data: bytes, number: int, path: Path) -> WalSegmentHeader:
        header = decode_segment_header(data[:SECTOR_BYTES])
        if isinstance(header, str):
            raise corrupt_file_error(path, 0, header)
        if header.version > FORMAT_VERSION:
            raise newer_format_error(path, header.version, FORMAT_VERSION)
        if header.codec not in CODECS:
            raise unknown_codec_error(path, header.codec)
        if header.number != number:
            raise corrupt_file_error(path, 0, f"the file's name says segment {number}, its header says {header.number}")
        if not self._segments:
            self._salt = header.salt
            self._contents.last_index = header.first_index - 1
            return header
        last = self._segments[-1]
        if header.salt != self._salt:
            raise corrupt_file_error(path, 0, f"it belongs to a different log than {last.path.name}")
        if number != last.number + 1:
            raise corrupt_file_error(path, 0, f"segments {last.number + 1} to {number - 1} are missing before it")
        if (header.first_frame, header.chain) != (self._end.next_frame, self._end.chain):
            problem = f"{self._stop_reason}, but {path.name} follows, starting after frame {header.first_frame - 1}"
            raise corrupt_file_error(last.path, self._end.offset, problem)
        return header

    def _read_frames(self, data: bytes, path: Path, first_index: int) -> int:
        """Read frames up to the first invalid one, and record its position in `_end` and the reason in `_stop_reason`.

        Return `first_index`, unless a snapshot in this segment replaced the whole log. In that case, return the index
        after that snapshot.
        """
        view, contents, restarts = memoryview(data), self._contents, self._contents.restarts
        offset, number, chain = self._end.offset, self._end.next_frame, self._end.chain
        while True:
            frame = decode_frame(view, offset, salt=self._salt)
            if not isinstance(frame, WalFrame):
                self._stop_reason = frame
                break
            if (frame.number, frame.chain) != (number, chain):
                self._stop_reason = f"found frame {frame.number} where frame {number} was expected"
                break
            if frame.codec not in CODECS:
                raise unknown_codec_error(path, frame.codec)
            payload = unseal(self._sealer, frame.codec, frame.payload, frame.head, path=path, offset=offset)
            try:
                decode(payload, frame.records, contents)
            except BadRecordError as error:
                raise corrupt_file_error(path, offset, str(error)) from error
            offset, number, chain = offset + frame.size_bytes, number + 1, frame.crc
            if contents.restarts != restarts:
                first_index, restarts = contents.mark.index + 1, contents.restarts
        self._end = AppendPosition(offset, number, chain)
        return first_index

    def _drop_segment(self, path: Path, previous: AppendPosition, *, was_used: bool) -> None:
        """Mark a last segment with a torn first frame for removal. Nothing is lost: that frame repeats older state."""
        if was_used:
            raise corrupt_file_error(path, SECTOR_BYTES, f"{self._stop_reason}, but frames were written after it")
        if not self._segments:
            raise corrupt_file_error(
                path, SECTOR_BYTES, f"{self._stop_reason}, and no other segment has the log's metadata"
            )
        self._torn = TornWrite(path, SECTOR_BYTES, self._stop_reason, drop_file=True)
        self._end = previous

    def result(self) -> ReplayedLog:
        last, contents, hard = self._segments[-1], self._contents, self._contents.hard_state
        if contents.metadata is None:
            raise corrupt_file_error(last.path, SECTOR_BYTES, "the log has no metadata record")
        if (gap := contents.gap()) is not None:
            raise corrupt_file_error(self._segments[0].path, SECTOR_BYTES, gap)
        if hard.commit > contents.last_index:
            gap = f"entry {hard.commit} was committed, but the log ends with entry {contents.last_index}"
            raise corrupt_file_error(last.path, self._end.offset, gap)
        tail = WalEndState(contents.last_index, hard, contents.mark)
        return ReplayedLog(contents.metadata, tail, contents.entries, self._salt, self._segments, self._end, self._torn)


def _written_bytes(data: bytes) -> int:
    """Return an offset after which `data` is all zeros. Most of the last segment is preallocated space.

    Comparing whole blocks is twenty times faster than searching for a non-zero byte.
    """
    end = len(data)
    while end and data[max(0, end - len(_ZEROS)) : end] == _ZEROS[: min(end, len(_ZEROS))]:
        end = max(0, end - len(_ZEROS))
    return end


def _read(disk: Disk, path: Path) -> bytes:
    with _open_file(disk, path) as file:
        return file.pread(file.size(), 0)


@contextmanager
def _open_file(disk: Disk, path: Path) -> Iterator[File]:
    try:
        file = disk.open(path)
        try:
            yield file
        finally:
            file.close()
    except OSError as error:
        raise LogFailedError(path, "reading", error) from error
