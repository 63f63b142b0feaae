"""How a log file's lines are laid out: our own text, or Docker's JSON. Sans-IO."""

from __future__ import annotations

import datetime
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from types import MappingProxyType
from typing import Final

import msgspec

from swarmpy.worker.logs import format as text
from swarmpy.worker.logs.format import LogLine, Stream

NOTHING: Final[Mapping[str, str]] = MappingProxyType({})
_NAME: Final = {Stream.STDOUT: "stdout", Stream.STDERR: "stderr"}
_STREAM: Final = {name: stream for stream, name in _NAME.items()}


@dataclass(frozen=True, slots=True)
class Layout:
    """`encode` makes whole stored lines, with attributes beside each if it has a place for them.

    `decode` reads one without its newline; None if it is damaged.
    """

    file_name: str
    encode: Callable[[float, Stream, Sequence[bytes], Mapping[str, str]], bytes]
    decode: Callable[[bytes], LogLine | None]


class _Row(msgspec.Struct, gc=False, omit_defaults=True):
    """Docker's fields, and `raw`, in base64, where `log` cannot have all that was written: it is no UTF-8."""

    log: str
    stream: str
    time: str
    raw: bytes = b""


class _RowWithAttributes(_Row, gc=False, omit_defaults=True):
    attrs: dict[str, str] = {}


_ENCODER: Final = msgspec.json.Encoder()
_DECODER: Final = msgspec.json.Decoder(_Row)


def encode_json(at: float, stream: Stream, pieces: Sequence[bytes], attributes: Mapping[str, str] = NOTHING) -> bytes:
    """Return lines, and parts of long ones without a newline, as Docker stores them."""
    moment = text.time_text(at)[:-1] + "000Z"  # nanoseconds, as its readers expect
    name = _NAME[stream]
    # `encode_lines` gets lists: msgspec 0.22 never frees the iterator of any other iterable.
    if not attributes:
        try:
            return _ENCODER.encode_lines([_Row(piece.decode(), name, moment) for piece in pieces])
        except UnicodeDecodeError:
            pass
    given = dict(attributes)
    return _ENCODER.encode_lines([_row_of_any(piece, name, moment, given) for piece in pieces])


def _row_of_any(piece: bytes, name: str, moment: str, attributes: dict[str, str]) -> _Row:
    try:
        return _RowWithAttributes(piece.decode(), name, moment, b"", attributes)
    except UnicodeDecodeError:
        return _RowWithAttributes(piece.decode("utf-8", "replace"), name, moment, piece, attributes)


def decode_json(line: bytes) -> LogLine | None:
    try:
        row = _DECODER.decode(line)
        at = datetime.datetime.fromisoformat(row.time).timestamp()
        return LogLine(at, _STREAM[row.stream], row.raw or row.log.encode())
    except (msgspec.DecodeError, UnicodeDecodeError, ValueError, KeyError):
        return None  # the end of a file of a killed worker


def _encode_text(at: float, stream: Stream, pieces: Sequence[bytes], _attributes: Mapping[str, str]) -> bytes:
    return text.encode(at, stream, pieces)


LOCAL: Final = Layout("task.log", _encode_text, text.decode)
JSON: Final = Layout("json.log", encode_json, decode_json)
LAYOUTS: Final = (LOCAL, JSON)
"""Where a task has both, releases before had begun its log in the first."""
