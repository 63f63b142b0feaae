"""The binary format of WAL segment headers and frames.

A segment is a 512-byte header sector followed by frames, and then zeros. Each frame is zero-padded to whole sectors, so
writing one never touches a sector of an earlier frame.

A frame's checksum is seeded with the previous frame's (the chain) and covers header, payload and padding. The header
holds that seed, the log's salt and an increasing frame number. A frame found after a corrupt region can therefore be
identified as a later frame of this log, rather than user data or a remnant of another log.

A payload may be encrypted, with the frame header as associated data. The checksum covers the ciphertext.
"""

from __future__ import annotations

import struct
from dataclasses import dataclass
from typing import Final
from zlib import crc32

from swarmpy.manager.raft.log.crypt import StorageCipher

SECTOR_BYTES: Final = 512
FORMAT_VERSION: Final = 1

_SEGMENT_MAGIC: Final = b"SWARMWAL"
# magic, version, codec | chain, salt, number, first_frame, first_index, head_bytes
_SEGMENT: Final = struct.Struct("<8sBB2xIQQQQI")
_CRC: Final = struct.Struct("<I")
FRAME_MAGIC: Final = b"\xf5WLF"
_FRAME: Final = struct.Struct("<4sB3xQQIII")  # magic codec | salt number chain payload_bytes records
FRAME_HEADER_BYTES: Final = _FRAME.size + _CRC.size


@dataclass(frozen=True, slots=True)
class WalSegmentHeader:
    """The first sector of a segment.

    Args:
        version: the file's format version.
        codec: the default encoding of payloads.
        chain: the checksum of the last frame before this segment.
        salt: the random number that identifies the log.
        number: the segment's sequence number, from 1.
        first_frame: the number of its first frame.
        first_index: the next entry index at the time the segment was created.
        head_bytes: the on-disk size of the first frame, which is written together with this header.
    """

    version: int
    codec: int
    chain: int
    salt: int
    number: int
    first_frame: int
    first_index: int
    head_bytes: int


@dataclass(frozen=True, slots=True)
class WalFrame:
    """A WAL frame (a batch of records that was written at once) whose checksum has been verified.

    `size_bytes` includes the header and padding. `crc` is this frame's checksum, which seeds the next frame's checksum.
    `payload` is encoded with `codec`; if that encrypts, the header bytes in `head` are the associated data.
    """

    codec: int
    head: memoryview
    number: int
    chain: int
    crc: int
    records: int
    payload: memoryview
    size_bytes: int


def round_up_to_sector(size_bytes: int) -> int:
    """Return `size_bytes` rounded up to whole sectors."""
    return -(-size_bytes // SECTOR_BYTES) * SECTOR_BYTES


def frame_bytes(payload_bytes: int) -> int:
    """Return the size of a frame on disk."""
    return round_up_to_sector(FRAME_HEADER_BYTES + payload_bytes)


def encode_segment_header(header: WalSegmentHeader) -> bytes:
    """Encode the header sector. Its last four bytes are a checksum, in this and every later format version."""
    h = header
    fields = _SEGMENT.pack(
        _SEGMENT_MAGIC, h.version, h.codec, h.chain, h.salt, h.number, h.first_frame, h.first_index, h.head_bytes
    )
    body = fields.ljust(SECTOR_BYTES - _CRC.size, b"\0")
    return body + _CRC.pack(crc32(body))


def decode_segment_header(sector: bytes) -> WalSegmentHeader | str:
    """Decode a segment header, or return an error message."""
    if len(sector) < SECTOR_BYTES:
        return f"the segment header is truncated ({len(sector)} of {SECTOR_BYTES} bytes)"
    if _CRC.unpack_from(sector, SECTOR_BYTES - _CRC.size)[0] != crc32(sector[: SECTOR_BYTES - _CRC.size]):
        return "the segment header's checksum is wrong"
    magic, *fields = _SEGMENT.unpack_from(sector)
    return WalSegmentHeader(*fields) if magic == _SEGMENT_MAGIC else "this is not a swarmpy log"


def encode_frame(
    payload: bytes, *, records: int, salt: int, number: int, chain: int, sealer: StorageCipher
) -> tuple[bytes, int]:
    """Encode a frame, encrypting its payload. Return its bytes and its checksum."""
    length = len(payload) + sealer.overhead_bytes
    head = _FRAME.pack(FRAME_MAGIC, sealer.codec, salt, number, chain, length, records)
    body = sealer.seal(payload, head)
    padding = bytes(frame_bytes(length) - FRAME_HEADER_BYTES - length)
    crc = crc32(padding, crc32(body, crc32(head, chain)))
    return b"".join((head, _CRC.pack(crc), body, padding)), crc


def decode_frame(view: memoryview, offset: int, *, salt: int) -> WalFrame | str:
    """Decode the frame at `offset` and verify its checksum, or return an error message."""
    if len(view) - offset < FRAME_HEADER_BYTES:
        return "the file ends within a frame's header"
    magic, codec, frame_salt, number, chain, length, records = _FRAME.unpack_from(view, offset)
    if magic != FRAME_MAGIC or frame_salt != salt:
        return "no frame starts here"
    end = offset + frame_bytes(length)
    if end > len(view):
        return "the file ends within a frame"
    (crc,) = _CRC.unpack_from(view, offset + _FRAME.size)
    body = offset + FRAME_HEADER_BYTES
    head = view[offset : offset + _FRAME.size]
    if crc32(view[body:end], crc32(head, chain)) != crc:
        return "a frame's checksum is wrong"
    return WalFrame(codec, head, number, chain, crc, records, view[body : body + length], end - offset)


def find_frame(data: bytes, start: int, end: int, *, salt: int, least: int) -> int | None:
    """Return the offset of the first valid frame numbered `least` or higher between `start` and `end`, or None.

    User data may contain frames of this same log (a copy of a segment), but those frames always have lower numbers.
    """
    view = memoryview(data)
    at = data.find(FRAME_MAGIC, start, end)
    while at >= 0:
        if at % SECTOR_BYTES == 0:
            found = decode_frame(view, at, salt=salt)
            if isinstance(found, WalFrame) and found.number >= least:
                return at
        at = data.find(FRAME_MAGIC, at + 1, end)
    return None
