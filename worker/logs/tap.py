"""A buffer that delivers a task's live output to one attached reader."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from typing import Final

from swarmpy.worker.logs.format import Stream

MAX_BUFFER_BYTES: Final = 1024 * 1024
MAX_CHUNK_BYTES: Final = 512 * 1024

OutputChunks = list[tuple[Stream, bytes]]


class AttachOutputBuffer:
    """Buffers output for one attached reader. A slow reader blocks the task, as a pipe would."""

    def __init__(self, on_drained: Callable[[], None]) -> None:
        """
        Args:
            on_drained: called when the buffer was full and has been emptied.
        """
        self._on_drained = on_drained
        self._pieces: OutputChunks = []
        self._size_bytes = 0
        self._changed = asyncio.Event()
        self._ended = False

    @property
    def is_full(self) -> bool:
        return self._size_bytes >= MAX_BUFFER_BYTES

    def feed(self, stream: Stream, data: bytes) -> None:
        self._pieces.append((stream, data))
        self._size_bytes += len(data)
        self._changed.set()

    def end(self) -> None:
        """Signal the end of the output."""
        self._ended = True
        self._changed.set()

    async def read(self) -> OutputChunks:
        """Wait for output and return all that is buffered, merged into few chunks. Return [] at the end."""
        while not self._pieces and not self._ended:
            self._changed.clear()
            await self._changed.wait()
        pieces, self._pieces = self._pieces, []
        was_full, self._size_bytes = self.is_full, 0
        if was_full:
            self._on_drained()
        return list(_merge_chunks(pieces))


def _merge_chunks(pieces: OutputChunks) -> Iterator[tuple[Stream, bytes]]:
    """Merge consecutive chunks of the same stream, up to about `MAX_CHUNK_BYTES` each."""
    buffered: list[bytes] = []
    size_bytes, last = 0, Stream.STDOUT
    for stream, data in pieces:
        if buffered and (stream is not last or size_bytes + len(data) > MAX_CHUNK_BYTES):
            yield last, b"".join(buffered)
            buffered, size_bytes = [], 0
        buffered.append(data)
        size_bytes, last = size_bytes + len(data), stream
    if buffered:
        yield last, b"".join(buffered)
