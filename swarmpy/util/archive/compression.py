"""Streaming decompression of gzip, zstd, bzip2 and xz archives. The format is detected from the magic bytes."""

from __future__ import annotations

import bz2
import lzma
import zlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator
from typing import Final, Protocol

from swarmpy.errors import invalid

CHUNK_BYTES: Final = 1 << 20
"""Maximum output per decompression call, so that highly compressed input cannot exhaust memory."""
GZIP_MAGIC: Final = b"\x1f\x8b"
ZSTD_MAGIC: Final = b"\x28\xb5\x2f\xfd"
_GZIP_WBITS: Final = 16 + zlib.MAX_WBITS
_MAX_MAGIC_BYTES: Final = 6


class _Decompressor(Protocol):
    """A decompressor for one stream of a compressed file. `unused_data` holds the bytes that follow the stream."""

    @property
    def eof(self) -> bool: ...
    @property
    def unused_data(self) -> bytes: ...
    def decompress(self, data: bytes, max_length: int, /) -> bytes: ...


class _GzipDecompressor:
    """Adapts zlib to the interface of the bz2 and lzma decompressors, which buffer unconsumed input themselves."""

    def __init__(self) -> None:
        self._inner = zlib.decompressobj(_GZIP_WBITS)

    @property
    def eof(self) -> bool:
        return self._inner.eof

    @property
    def unused_data(self) -> bytes:
        return self._inner.unused_data

    def decompress(self, data: bytes, max_length: int, /) -> bytes:
        return self._inner.decompress(self._inner.unconsumed_tail + data, max_length)


class _ZstdDecompressor:
    """A zstd decompressor that imports zstd lazily. Like the bz2 decompressor, it raises OSError for corrupt data."""

    def __init__(self) -> None:
        from swarmpy.util.archive.zstandard import zstd

        self._inner, self._error_type = zstd.ZstdDecompressor(), zstd.ZstdError

    @property
    def eof(self) -> bool:
        return self._inner.eof

    @property
    def unused_data(self) -> bytes:
        return self._inner.unused_data

    def decompress(self, data: bytes, max_length: int, /) -> bytes:
        try:
            return self._inner.decompress(data, max_length)
        except self._error_type as error:
            raise OSError(str(error)) from error


_FORMATS: Final[tuple[tuple[bytes, Callable[[], _Decompressor]], ...]] = (
    (GZIP_MAGIC, _GzipDecompressor),
    (ZSTD_MAGIC, _ZstdDecompressor),
    (b"BZh", bz2.BZ2Decompressor),
    (b"\xfd7zXZ\x00", lzma.LZMADecompressor),
)


async def decompress_stream(
    chunks: AsyncIterator[bytes], source_name: str = "the archive"
) -> AsyncGenerator[bytes, None]:
    """Yield the decompressed data. Uncompressed input passes through unchanged.

    Args:
        source_name: the name of the input in error messages.

    Raises:
        SwarmError: INVALID_ARGUMENT, the input is corrupt or truncated.
    """
    head = b""
    async for chunk in chunks:
        head += chunk
        if len(head) >= _MAX_MAGIC_BYTES:
            break
    detected = next(((magic, factory) for magic, factory in _FORMATS if head.startswith(magic)), None)
    if detected is None:
        if head:
            yield head
        async for chunk in chunks:
            yield chunk
        return
    members = _ConcatenatedStreamDecompressor(*detected)
    try:
        for part in members.feed(head):
            yield part
        async for chunk in chunks:
            for part in members.feed(chunk):
                yield part
    except (zlib.error, OSError, lzma.LZMAError, EOFError) as error:
        raise invalid(f"{source_name} cannot be decompressed: {error}") from error
    if not members.is_complete:
        raise invalid(f"{source_name} is truncated")


class _ConcatenatedStreamDecompressor:
    """Decompresses a file that consists of several concatenated compressed streams, as parallel compressors write."""

    def __init__(self, magic: bytes, factory: Callable[[], _Decompressor]) -> None:
        self._magic = magic
        self._factory = factory
        self._member = factory()
        self._pending = b""

    @property
    def is_complete(self) -> bool:
        return self._member.eof

    def feed(self, data: bytes) -> Iterator[bytes]:
        """Feed in the next chunk and yield the output that becomes available."""
        while True:
            if self._member.eof:
                data, self._pending = self._pending + data, b""
                if len(data) < len(self._magic):
                    self._pending = data
                    return
                # zstd is exempt: its files have no padding, but may contain metadata frames with other magic bytes.
                if not data.startswith(self._magic) and self._magic != ZSTD_MAGIC:
                    return  # trailing padding, which gzip ignores too
                self._member = self._factory()
            while not self._member.eof and (part := self._member.decompress(data, CHUNK_BYTES)):
                yield part
                data = b""
            if not self._member.eof:
                return
            data = self._member.unused_data
