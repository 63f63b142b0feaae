"""Tests of streaming decompression for each format and chunk size."""

from __future__ import annotations

import bz2
import gzip
import lzma
from collections.abc import AsyncIterator, Callable

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.util.archive.compression import CHUNK_BYTES, decompress_stream
from swarmpy.util.archive.zstandard import zstd

DATA = bytes(range(256)) * 40
PACKERS = (gzip.compress, bz2.compress, lzma.compress)
Pack = Callable[[bytes], bytes]


async def of(data: bytes, size: int) -> AsyncIterator[bytes]:
    for at in range(0, len(data), size):
        yield data[at : at + size]


async def unpack(data: bytes, size: int = 100) -> bytes:
    return b"".join([piece async for piece in decompress_stream(of(data, size), "in.tar")])


@pytest.mark.parametrize("size", [1, 7, 1 << 20])
@pytest.mark.parametrize("pack", [bytes, *PACKERS])
async def test_compressed_data_round_trips(pack: Pack, size: int) -> None:
    assert await unpack(pack(DATA), size) == DATA
    assert await unpack(pack(b""), size) == b""


@pytest.mark.parametrize("size", [1, 7, 1 << 20])
@pytest.mark.parametrize("pack", PACKERS)
async def test_concatenated_members_are_all_decompressed(pack: Pack, size: int) -> None:
    """Programs that pack on all cores write one behind the other; tapes are filled up with zeros."""
    assert await unpack(pack(DATA) + pack(b"") + pack(DATA[::-1]) + bytes(512), size) == DATA + DATA[::-1]


@pytest.mark.parametrize("pack", PACKERS)
async def test_output_chunk_size_is_bounded(pack: Pack) -> None:
    sizes = [len(piece) async for piece in decompress_stream(of(pack(bytes(5 * CHUNK_BYTES)), 1 << 20))]
    assert (sum(sizes), max(sizes)) == (5 * CHUNK_BYTES, CHUNK_BYTES)


@pytest.mark.parametrize(
    ("data", "said"),
    [
        (gzip.compress(DATA)[:-9], "in.tar is truncated"),
        (bz2.compress(DATA)[:20] + bytes(200), "in.tar cannot be decompressed"),
        (b"\x28\xb5\x2f\xfd" + b"\xff" * 20, "in.tar cannot be decompressed"),
        (zstd.compress(DATA)[:-5], "in.tar is truncated"),
    ],
)
async def test_invalid_input_is_rejected(data: bytes, said: str) -> None:
    with pytest.raises(SwarmError, match=said) as caught:
        await unpack(data)
    assert caught.value.code is Code.INVALID_ARGUMENT


@pytest.mark.parametrize("size", [1, 7, 1 << 20])
async def test_zstd_frames_are_read_across_frames_of_metadata(size: int) -> None:
    metadata = b"\x50\x2a\x4d\x18\x02\x00\x00\x00hi"
    assert await unpack(zstd.compress(DATA) + metadata + zstd.compress(DATA[::-1]), size) == DATA + DATA[::-1]


async def test_zstd_output_is_bounded() -> None:
    sizes = [len(piece) async for piece in decompress_stream(of(zstd.compress(bytes(5 * CHUNK_BYTES)), 1 << 20))]
    assert (sum(sizes), max(sizes)) == (5 * CHUNK_BYTES, CHUNK_BYTES)
