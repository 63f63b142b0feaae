"""Encoding of a log entry: one or more transactions, and the digest of the state that they are based on.

Layout: a format byte, the 16-byte parent digest, then `LogEntryBody` as MessagePack. An entry's digest covers its
parent's digest and its own bytes, so equal digests mean equal histories.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable, Sequence
from itertools import groupby
from typing import Any, Final, NamedTuple

import msgspec

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.store.tables import TABLES, Table

FORMAT: Final = 1
DIGEST_BYTES: Final = 16
_HEADER_BYTES: Final = 1 + DIGEST_BYTES

_BY_NUMBER: Final[dict[int, Table[Any]]] = {table.number: table for table in TABLES}
_ROW_DECODERS: Final[dict[int, msgspec.msgpack.Decoder[Any]]] = {
    table.number: msgspec.msgpack.Decoder(table.row) for table in TABLES
}
_ENCODER: Final = msgspec.msgpack.Encoder()
_PLAIN: Final = 0
_CHANGE_BYTES: Final = 40  # overhead per change, excluding its row
_NO_ROW: Final = msgspec.Raw(b"\xc0")


class EncodedChange(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """A row to put, encoded, or the id of one to delete (`row` is MessagePack's nil)."""

    table: int
    id: str
    row: msgspec.Raw


class EncodedTransaction(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The net changes of one transaction, in order, and the result to store under its request id."""

    changes: list[EncodedChange]
    request_id: str = ""
    result: bytes = b""


class LogEntryBody(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """The body of a log entry: consecutive transactions, of which the first has the revision `revision`."""

    revision: int
    transactions: list[EncodedTransaction]


_BODY: Final = msgspec.msgpack.Decoder(LogEntryBody)


def encode_change(table: Table[Any], row_id: str, row: Any) -> EncodedChange:
    """Encode one net change; `row` None is a deletion."""
    return EncodedChange(table.number, row_id, _NO_ROW if row is None else msgspec.Raw(_ENCODER.encode(row)))


def changes_bytes(changes: Collection[EncodedChange]) -> int:
    """Return about how many bytes changes take in an entry."""
    return _CHANGE_BYTES * len(changes) + sum([len(change.row) for change in changes])


def rows_bytes(rows: Iterable[Any]) -> int:
    """Return about how many bytes rows take in an entry; None takes none."""
    existing = [row for row in rows if row is not None]
    return len(_ENCODER.encode(existing)) if existing else 0


class TableChangeBatch(NamedTuple):
    """Consecutive changes to one table: either rows to put or ids of rows to delete."""

    table: Table[Any]
    rows: Sequence[Any] = ()
    deleted: Sequence[str] = ()


def decode_changes(changes: Iterable[EncodedChange]) -> list[TableChangeBatch]:
    """Decode changes in order. Consecutive changes to one table are batched, since bulk puts are much faster.

    Raises:
        SwarmError: NOT_SUPPORTED for an unknown table, CORRUPT for a row that cannot be decoded.
    """
    runs = []
    for (number, deletes), group in groupby(changes, lambda change: (change.table, change.row == _NO_ROW)):
        table, run = _BY_NUMBER.get(number), list(group)
        if table is None:
            raise SwarmError(
                Code.NOT_SUPPORTED,
                f"a log entry writes to table number {number}, unknown to this version: upgrade this manager",
            )
        runs.append(
            TableChangeBatch(table, deleted=[change.id for change in run])
            if deletes
            else TableChangeBatch(table, _decode_rows(table, run))
        )
    return runs


def _decode_rows(table: Table[Any], changes: Iterable[EncodedChange]) -> list[Any]:
    decode, rows = _ROW_DECODERS[table.number].decode, []
    for change in changes:
        try:
            rows.append(decode(change.row))
        except msgspec.MsgspecError as error:
            message = f"{table.noun} {change.id} in a log entry cannot be read: {error}"
            raise SwarmError(Code.CORRUPT, message) from error
    return rows


def encode_entry(parent: bytes, revision: int, transactions: Sequence[EncodedTransaction]) -> bytes:
    """Return the bytes of an entry built on the state with the digest `parent`."""
    return bytes((FORMAT,)) + parent + _ENCODER.encode(LogEntryBody(revision, list(transactions)))


def parent_of(data: bytes) -> bytes:
    """Return the digest of the state that an entry is based on.

    Raises:
        SwarmError: NOT_SUPPORTED for a newer format, CORRUPT if the bytes are not an entry.
    """
    if len(data) < _HEADER_BYTES:
        raise SwarmError(Code.CORRUPT, f"a log entry of {len(data)} bytes is too short")
    if data[0] > FORMAT:
        raise SwarmError(
            Code.NOT_SUPPORTED,
            f"a log entry has format {data[0]}, this version reads up to format {FORMAT}: upgrade this manager",
        )
    if data[0] != FORMAT:
        raise SwarmError(Code.CORRUPT, f"a log entry has the invalid format byte {data[0]}")
    return data[1:_HEADER_BYTES]


def decode_body(data: bytes) -> LogEntryBody:
    """Decode the body of an entry. Raises CORRUPT if it is invalid."""
    try:
        return _BODY.decode(memoryview(data)[_HEADER_BYTES:])
    except msgspec.MsgspecError as error:
        raise SwarmError(Code.CORRUPT, f"a log entry of {len(data)} bytes cannot be read: {error}") from error


def digest_of(data: bytes) -> bytes:
    """Return the digest of the state after an entry. The entry's bytes begin with its parent's digest."""
    return hashlib.blake2b(data, digest_size=DIGEST_BYTES).digest()


class StoredRowReference(msgspec.Struct, frozen=True):
    """A request's result stored as a reference to a row. A retry gets the row's current contents."""

    table: Table[Any]
    id: str


def encode_result(result: object) -> bytes:
    """Encode a transaction's result: a row, or plain data (None, str, numbers, lists, dicts).

    Raises:
        TypeError: the result is neither a row nor plain data, so it could not be returned to a retry.
    """
    for table in TABLES:
        if isinstance(result, table.row):
            return _ENCODER.encode((-table.number, result.id))
    if isinstance(result, msgspec.Struct):
        raise TypeError(
            f"a {type(result).__name__} cannot be the result of a request with an id: return a row or plain data"
        )
    return _ENCODER.encode((_PLAIN, result))


def decode_result(data: bytes) -> Any:
    """Decode the output of `encode_result`. A row stored by id comes back as a `StoredRowReference`."""
    number, raw = msgspec.msgpack.decode(data, type=tuple[int, msgspec.Raw])
    if number < 0:
        return StoredRowReference(_BY_NUMBER[-number], msgspec.msgpack.decode(raw, type=str))
    return msgspec.msgpack.decode(raw) if number == _PLAIN else _ROW_DECODERS[number].decode(raw)
