"""Log file formats: CRI text and Docker's JSON. Sans-IO."""

from __future__ import annotations

import datetime
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from types import MappingProxyType
from typing import Final

import msgspec

from swarmpy.worker.logs import format as text
from swarmpy.worker.logs.format import LogLine, Stream

NO_ATTRIBUTES: Final[Mapping[str, str]] = MappingProxyType({})
_NAME: Final = {Stream.STDOUT: "stdout", Stream.STDERR: "stderr"}
_STREAM: Final = {name: stream for stream, name in _NAME.items()}


@dataclass(frozen=True, slots=True)
class LogFileFormat:
    """A log file format.

    `encode` returns complete rows, with attributes if the format supports them. `decode` parses one row without its
    newline, and returns None if it is corrupt.
    """

    file_name: str
    encode: Callable[[float, Stream, Sequence[bytes], Mapping[str, str]], bytes]
    decode: Callable[[bytes], LogLine | None]


class _JsonLogRow(msgspec.Struct, gc=False, omit_defaults=True):
    """A row of Docker's JSON log, plus `raw`: the original bytes in base64, if they are not valid UTF-8."""

    log: str
    stream: str
    time: str
    raw: bytes = b""


class _JsonLogRowWithAttributes(_JsonLogRow, gc=False, omit_defaults=True):
    attrs: dict[str, str] = {}


_ENCODER: Final = msgspec.json.Encoder()
_DECODER: Final = msgspec.json.Decoder(_JsonLogRow)


def encode_json(
    at: float, stream: Stream, pieces: Sequence[bytes], attributes: Mapping[str, str] = NO_ATTRIBUTES
) -> bytes:
    """Encode lines and fragments of long lines in Docker's json-file format."""
    timestamp = text.format_time(at)[:-1] + "000Z"  # readers expect nanosecond precision
    name = _NAME[stream]
    if not attributes:
        try:
            return _ENCODER.encode_lines([_JsonLogRow(piece.decode(), name, timestamp) for piece in pieces])
        except UnicodeDecodeError:
            pass
    given = dict(attributes)
    return _ENCODER.encode_lines([_make_row(piece, name, timestamp, given) for piece in pieces])


def _make_row(piece: bytes, name: str, timestamp: str, attributes: dict[str, str]) -> _JsonLogRow:
    try:
        return _JsonLogRowWithAttributes(piece.decode(), name, timestamp, b"", attributes)
    except UnicodeDecodeError:
        return _JsonLogRowWithAttributes(piece.decode("utf-8", "replace"), name, timestamp, piece, attributes)


def decode_json(line: bytes) -> LogLine | None:
    try:
        # A power failure can replace earlier rows, including their newlines, with NUL bytes. Skip those bytes.
        row = _DECODER.decode(line.rpartition(b"\0")[2])
        at = datetime.datetime.fromisoformat(row.time).timestamp()
        return LogLine(at, _STREAM[row.stream], row.raw or row.log.encode())
    except (msgspec.DecodeError, UnicodeDecodeError, ValueError, KeyError):
        return None  # a row truncated when a worker was killed


def _encode_text(at: float, stream: Stream, pieces: Sequence[bytes], _attributes: Mapping[str, str]) -> bytes:
    return text.encode(at, stream, pieces)


LOCAL: Final = LogFileFormat("task.log", _encode_text, text.decode)
JSON: Final = LogFileFormat("json.log", encode_json, decode_json)
LAYOUTS: Final = (LOCAL, JSON)
"""The log file formats, oldest first. If a task has files in both, an earlier release wrote the `LOCAL` files."""
