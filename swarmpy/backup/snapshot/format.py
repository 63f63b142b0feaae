"""The binary format of a snapshot file. Field sizes are in bytes:

    preamble:    magic 8 | version 2 | padding 2 | crc 4    (the same layout in every version)
    each record: kind 1 | padding 3 | payload size 4 | crc 4 | payload

The first record is the header (MessagePack). The last is the trailer: the SHA-256 of all preceding bytes, the number of
chunks and their total size. In between are the opaque chunks of the state. Numbers are little-endian. The CRC of each
record locates corruption, and the SHA-256 verifies the file as a whole.
"""

from __future__ import annotations

import enum
import hashlib
import struct
import zlib
from typing import Final

import msgspec

from swarmpy.model.base import Model
from swarmpy.model.cluster.cluster import Cluster

VERSION: Final = 1
MAX_RECORD_BYTES: Final = 64 * 1024 * 1024
PREAMBLE: Final = struct.Struct("<8sH2xI")
RECORD_HEADER: Final = struct.Struct("<B3xII")
TRAILER: Final = struct.Struct("<32sQQ")
MAGIC: Final = b"SWARMBAK"


class RecordKind(enum.IntEnum):
    """The type of a record in a snapshot file; the value is stored in the file."""

    HEADER = 1
    CHUNK = 2
    END = 3


class SnapshotHeader(Model, frozen=True):
    """The metadata of a snapshot.

    Attributes:
        cluster: the cluster object, including the root key and join tokens.
        revision: the store's revision.
        index: the index of the last Raft log entry in the state.
        term: the Raft term in which the snapshot was saved.
        created_at: Unix time.
        objects: the number of rows in each table.
        release: the swarmpy version that wrote it.
    """

    cluster: Cluster
    revision: int
    index: int
    term: int
    created_at: float
    objects: dict[str, int]
    release: str


class SnapshotEncoder:
    """Encodes one snapshot file: call `encode_header`, then `encode_chunk` for each chunk, then `encode_trailer`."""

    def __init__(self) -> None:
        self._digest = hashlib.sha256()
        self._chunks = self._chunk_bytes = 0

    def encode_header(self, header: SnapshotHeader) -> bytes:
        """Encode the file's preamble and header."""
        start = PREAMBLE.pack(MAGIC, VERSION, preamble_crc(VERSION))
        return self._add_to_digest(start + _encode_record(RecordKind.HEADER, msgspec.msgpack.encode(header)))

    def encode_chunk(self, data: bytes) -> bytes:
        """Encode a chunk of at most `MAX_RECORD_BYTES`."""
        assert len(data) <= MAX_RECORD_BYTES, "the store makes chunks of a few hundred kilobytes"
        self._chunks += 1
        self._chunk_bytes += len(data)
        return self._add_to_digest(_encode_record(RecordKind.CHUNK, data))

    def encode_trailer(self) -> bytes:
        """Encode the trailer."""
        return _encode_record(RecordKind.END, TRAILER.pack(self._digest.digest(), self._chunks, self._chunk_bytes))

    def _add_to_digest(self, data: bytes) -> bytes:
        self._digest.update(data)
        return data


def preamble_crc(version: int) -> int:
    """Return the CRC of the preamble (magic and version)."""
    return zlib.crc32(PREAMBLE.pack(MAGIC, version, 0)[:-4])


def record_crc(kind: int, payload: bytes) -> int:
    return zlib.crc32(payload, zlib.crc32(RECORD_HEADER.pack(kind, len(payload), 0)[:-4]))


def _encode_record(kind: RecordKind, payload: bytes) -> bytes:
    return RECORD_HEADER.pack(kind, len(payload), record_crc(kind, payload)) + payload
