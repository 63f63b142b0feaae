"""Splitting of output into lines, and the CRI text format: time, stream, full or partial flag, and data. Sans-IO."""

from __future__ import annotations

import datetime
import enum
from collections.abc import Sequence
from typing import Final

import msgspec

from swarmpy.model.logs.long_lines import PART_BYTES, is_partial_line, split_line

_TIME_FORMAT: Final = "%Y-%m-%dT%H:%M:%S.%fZ"
_EPOCH: Final = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)


class Stream(enum.IntEnum):
    """A task's output stream. The values match the file descriptor numbers and the wire format."""

    STDOUT = 1
    STDERR = 2


_NAME: Final = {Stream.STDOUT: b"stdout", Stream.STDERR: b"stderr"}
_STREAM: Final = {name: stream for stream, name in _NAME.items()}


class LogLine(msgspec.Struct, frozen=True, gc=False):
    """A log entry. `at` is Unix time. `data` ends in a newline, except in a fragment or unterminated final output."""

    at: float
    stream: Stream
    data: bytes

    @property
    def ends_line(self) -> bool:
        """Whether the entry ends in a newline."""
        return self.data.endswith(b"\n")

    @property
    def is_fragment(self) -> bool:
        """Whether this is a fragment of a long line that continues in the stream's next entry."""
        return is_partial_line(self.data)


class LineSplitter:
    """Splits a byte stream into lines, and long lines into fragments. Buffers at most one fragment."""

    def __init__(self) -> None:
        self._rest = b""

    @property
    def buffered(self) -> bytes:
        """The buffered start of an incomplete line."""
        return self._rest

    def feed(self, data: bytes) -> list[bytes]:
        """Add `data`, and return the lines (with their newline) and full fragments that it completes."""
        *lines, rest = (self._rest + data).split(b"\n")
        if max(map(len, lines), default=0) < PART_BYTES > len(rest):
            self._rest = rest
            return [line + b"\n" for line in lines]
        cut: list[bytes] = []
        for line in lines:
            *pieces, last = split_line(line)
            cut += pieces
            cut.append(last + b"\n")
        *pieces, self._rest = split_line(rest)
        return cut + pieces

    def flush(self) -> list[bytes]:
        """Return the buffered data, if any, and clear the buffer."""
        rest, self._rest = self._rest, b""
        return [rest] if rest else []


def format_time(at: float) -> str:
    """Format Unix time as `2026-08-01T12:00:00.000000Z`."""
    return datetime.datetime.fromtimestamp(at, datetime.UTC).strftime(_TIME_FORMAT)


def encode(at: float, stream: Stream, pieces: Sequence[bytes]) -> bytes:
    """Encode lines and fragments that share one timestamp in the CRI format."""
    head = b"%s %s " % (format_time(at).encode(), _NAME[stream])
    full, part = head + b"F ", head + b"P "
    if all(piece.endswith(b"\n") for piece in pieces):
        return full.join((b"", *pieces))
    return b"".join(full + p if p.endswith(b"\n") else part + p + b"\n" for p in pieces)


def decode(line: bytes) -> LogLine | None:
    """Decode one stored row, given without its newline. Return None if it is corrupt, as a file's last row may be."""
    # A power failure can replace earlier rows, including their newlines, with NUL bytes. Skip those bytes.
    fields = line.lstrip(b"\0").split(b" ", 3)
    if len(fields) < 4 or fields[1] not in _STREAM or fields[2] not in (b"F", b"P"):
        return None
    try:
        timestamp = datetime.datetime.strptime(fields[0].decode("ascii"), _TIME_FORMAT)
    except ValueError:
        return None
    at = (timestamp.replace(tzinfo=datetime.UTC) - _EPOCH).total_seconds()
    return LogLine(at, _STREAM[fields[1]], fields[3] + b"\n" if fields[2] == b"F" else fields[3])
