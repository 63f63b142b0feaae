"""Store snapshots: the whole state as bytes, encoded and decoded incrementally.

Layout: magic bytes and the format number, then frames of `length, crc32, kind` and MessagePack. The first frame is the
header and the last is an end marker. Each frame between them holds rows of one table, or request ids.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, Final, TypeVar

import msgspec

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.store.state import StoreState
from swarmpy.manager.store.tables import TABLES, Table

D = TypeVar("D")

FORMAT: Final = 1
FRAME_BYTES: Final = 128 * 1024
"""Maximum frame payload. A larger row gets a frame of its own."""

_GROUP_ROWS: Final = 15  # the longest list that has a one-byte header in MessagePack
_MAGIC: Final = b"SWARMPY-STATE"
_PREFIX: Final = _MAGIC + bytes((FORMAT,))
_FRAME: Final = struct.Struct(">IIB")
_MAX_FRAME_BYTES: Final = 1 << 30

_HEADER, _REQUESTS, _END = 0, 254, 255
_BY_NUMBER: Final[dict[int, Table[Any]]] = {table.number: table for table in TABLES}
_ROWS: Final[dict[int, msgspec.msgpack.Decoder[list[Any]]]] = {
    table.number: msgspec.msgpack.Decoder(list[table.row])  # type: ignore[name-defined]  # a type of run time
    for table in TABLES
}
_REQUEST_LIST: Final = msgspec.msgpack.Decoder(list[tuple[str, bytes]])
_ENCODER: Final = msgspec.msgpack.Encoder()


class StoreSnapshotHeader(msgspec.Struct, frozen=True):
    """The snapshot's position in the log and its expected counts: rows by table number, and request ids."""

    revision: int
    index: int
    digest: bytes
    rows: dict[int, int]
    requests: int


_HEADERS: Final = msgspec.msgpack.Decoder(StoreSnapshotHeader)


class Snapshot:
    """A point-in-time copy of the state. Iterating encodes it in steps of about 1 ms, and is safe on any thread.

    Each chunk is one frame: at most `FRAME_BYTES`, or a single larger row. `index` is the last log entry included, so
    the log may be compacted up to it.
    """

    def __init__(self, state: StoreState) -> None:
        self.revision = state.revision
        self.index = state.index
        self._digest = state.digest
        self._rows = [(table, state.rows(table).copy()) for table in TABLES]
        self._requests = state.requests.dump()

    @property
    def counts(self) -> dict[str, int]:
        """How many rows there are, by the name of the table."""
        return {table.name: len(rows) for table, rows in self._rows}

    def __iter__(self) -> Iterator[bytes]:
        counts = {table.number: len(rows) for table, rows in self._rows}
        header = StoreSnapshotHeader(self.revision, self.index, self._digest, counts, len(self._requests))
        yield _PREFIX + _encode_frame(_HEADER, header)
        for table, rows in self._rows:
            yield from _encode_frames(table.number, rows.values())
        yield from _encode_frames(_REQUESTS, self._requests)
        yield _encode_frame(_END, None)


class SnapshotReader:
    """Rebuilds a `StoreState` from a snapshot's bytes, which may arrive in chunks of any size.

    Its methods raise SwarmError: CORRUPT for a damaged snapshot, or NOT_SUPPORTED for a newer format.
    """

    def __init__(self) -> None:
        self._state = StoreState()
        self._buffer = bytearray()
        self._has_prefix = False
        self._ended = False
        self._header: StoreSnapshotHeader | None = None
        self._missing: dict[int, int] = {}

    def feed(self, chunk: bytes) -> Iterator[None]:
        """Decode the frames that `chunk` completes, yielding after each so that the caller can do other work."""
        self._buffer.extend(chunk)
        if not self._has_prefix and not self._read_prefix():
            return
        while (frame := self._next_frame()) is not None:
            self._read(*frame)
            yield

    def finish(self) -> StoreState:
        """Return the state, once every chunk was handed in."""
        header = self._header
        if self._buffer or header is None or not self._ended:
            raise _corrupt_error("is truncated")
        if any(self._missing.values()):
            raise _corrupt_error("does not match its header")
        self._state.revision, self._state.index, self._state.digest = header.revision, header.index, header.digest
        return self._state

    def _read_prefix(self) -> bool:
        start = self._buffer[: len(_PREFIX)]
        if not start.startswith(_MAGIC[: len(start)]):
            raise _corrupt_error("has an invalid file signature")
        if len(start) < len(_PREFIX):
            return False
        if start[-1] != FORMAT:
            raise SwarmError(
                Code.NOT_SUPPORTED,
                f"the snapshot has format {start[-1]}, this version reads {FORMAT}: upgrade this manager",
            )
        del self._buffer[: len(_PREFIX)]
        self._has_prefix = True
        return True

    def _next_frame(self) -> tuple[int, bytes] | None:
        buffer = self._buffer
        if len(buffer) < _FRAME.size:
            return None
        size, crc, kind = _FRAME.unpack_from(buffer)
        if size > _MAX_FRAME_BYTES:
            raise _corrupt_error("is damaged (a frame has an impossible length)")
        end = _FRAME.size + size
        if len(buffer) < end:
            return None
        payload = bytes(memoryview(buffer)[_FRAME.size : end])
        del buffer[:end]
        if zlib.crc32(payload, kind) != crc:
            raise _corrupt_error("is damaged (a checksum does not match)")
        return kind, payload

    def _read(self, kind: int, payload: bytes) -> None:
        if self._ended:
            raise _corrupt_error("has data after its end")
        if self._header is None:
            if kind != _HEADER:
                raise _corrupt_error("does not start with its header")
            self._header = header = _decode(_HEADERS, payload, "header")
            self._missing = {**header.rows, _REQUESTS: header.requests}
        elif kind == _END:
            self._ended = True
        else:
            self._missing[kind] = self._missing.get(kind, 0) - self._load(kind, payload)

    def _load(self, kind: int, payload: bytes) -> int:
        if kind == _REQUESTS:
            requests = _decode(_REQUEST_LIST, payload, "request ids")
            self._state.requests.load(requests)
            return len(requests)
        table = _BY_NUMBER.get(kind)
        if table is None:
            raise SwarmError(
                Code.NOT_SUPPORTED, f"the snapshot contains unknown table number {kind}: upgrade this manager"
            )
        rows = _decode(_ROWS[kind], payload, table.name)
        self._state.interner(table).intern(rows)
        self._state.rows(table).load(rows)
        return len(rows)


def _encode_frame(kind: int, content: object) -> bytes:
    return _wrap_frame(kind, _ENCODER.encode(content))


def _wrap_frame(kind: int, payload: bytes) -> bytes:
    return _FRAME.pack(len(payload), zlib.crc32(payload, kind), kind) + payload


def _encode_frames(kind: int, rows: Iterable[Any]) -> Iterator[bytes]:
    """Encode rows into frames limited by size rather than by row count."""
    parts: list[bytes] = []
    count = size_bytes = 0
    for number, encoded in _encode_rows(rows):
        if parts and size_bytes + len(encoded) > FRAME_BYTES:
            yield _wrap_frame(kind, _encode_list(count, parts))
            parts, count, size_bytes = [], 0, 0
        parts.append(encoded)
        count += number
        size_bytes += len(encoded)
    if parts:
        yield _wrap_frame(kind, _encode_list(count, parts))


def _encode_rows(rows: Iterable[Any]) -> Iterator[tuple[int, bytes]]:
    """Yield (row count, encoded bytes). Small rows are encoded in groups, which is twice as fast."""
    waiting = iter(rows)
    while group := list(islice(waiting, _GROUP_ROWS)):
        together = _ENCODER.encode(group)
        if len(together) <= FRAME_BYTES // 4:
            yield len(group), together[1:]
        else:
            yield from ((1, _ENCODER.encode(row)) for row in group)


def _encode_list(count: int, encoded: Iterable[bytes]) -> bytes:
    """Return a MessagePack list of `count` values that are already encoded."""
    return b"".join((b"\xdd", count.to_bytes(4, "big"), *encoded))


def _decode(decoder: msgspec.msgpack.Decoder[D], payload: bytes, description: str) -> D:
    try:
        return decoder.decode(payload)
    except msgspec.MsgspecError as error:
        raise _corrupt_error(f"has unreadable {description}: {error}") from error


def _corrupt_error(description: str) -> SwarmError:
    return SwarmError(Code.CORRUPT, f"the snapshot {description}: restore another one, or let this manager join again")
