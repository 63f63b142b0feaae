"""Non-blocking FIFO I/O for container stdin and exec output."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from swarmpy.worker.logs.format import Stream
from swarmpy.worker.logs.tap import AttachOutputBuffer

READ_BYTES: Final = 256 * 1024
PIPE_BYTES: Final = 1024 * 1024
"""Pipe buffer size. Large, so that the shim can keep writing while we process earlier output."""
_MAX_DRAIN_READS: Final = 64
_OPEN_TIMEOUT_S: Final = 5.0
_POLL_INTERVAL_S: Final = 0.02


class StdinWriter:
    """Writes to a stdin FIFO read by a containerd shim. Waits while it is full; drops data once the reader is gone."""

    def __init__(self, target: Path | int) -> None:
        """
        Args:
            target: the FIFO's path, or a non-blocking descriptor that this writer will close.
        """
        self._path = None if isinstance(target, int) else target
        self._descriptor = target if isinstance(target, int) else None
        self._closed = False

    async def write(self, data: bytes) -> None:
        descriptor = None if self._closed else await self._open()
        if descriptor is not None:
            try:
                await write_all(descriptor, data)
            except BrokenPipeError:
                self._closed = True

    async def _open(self) -> int | None:
        """Open the FIFO once it has a reader, or return None on timeout. The shim opens it on container creation."""
        if self._descriptor is None and self._path is not None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_OPEN_TIMEOUT_S):
                    while self._descriptor is None:
                        try:
                            self._descriptor = _open_fifo(self._path, os.O_WRONLY)
                        except OSError:
                            await asyncio.sleep(_POLL_INTERVAL_S)
        self._closed = self._descriptor is None
        return self._descriptor

    def close(self) -> None:
        """Close our write end. containerd's shim keeps its own write end open until it is told to close stdin."""
        self._closed = True
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None


def _open_fifo(path: Path, flags: int) -> int:
    """Open a FIFO in non-blocking mode and enlarge its buffer."""
    descriptor = os.open(path, flags | os.O_NONBLOCK | os.O_CLOEXEC)
    grow_pipe_buffer(descriptor)
    return descriptor


def grow_pipe_buffer(descriptor: int, size_bytes: int = PIPE_BYTES) -> None:
    """Enlarge a pipe's buffer, so that both ends wake up less often."""
    with contextlib.suppress(OSError):  # the per-user pipe buffer limit is reached
        fcntl.fcntl(descriptor, fcntl.F_SETPIPE_SZ, size_bytes)


async def write_all(descriptor: int, data: bytes) -> None:
    """Write all of `data` to a non-blocking pipe, waiting while it is full.

    Raises:
        BrokenPipeError: if the pipe has no reader.
    """
    view = memoryview(data)
    while view:
        try:
            view = view[os.write(descriptor, view) :]
        except BlockingIOError:
            loop = asyncio.get_running_loop()
            await _wait_until_ready(loop.add_writer, loop.remove_writer, descriptor)


async def read_some(descriptor: int, size: int) -> bytes:
    """Read up to `size` bytes from a non-blocking pipe, waiting for data. Return empty bytes at EOF."""
    while True:
        try:
            return os.read(descriptor, size)
        except BlockingIOError:
            loop = asyncio.get_running_loop()
            await _wait_until_ready(loop.add_reader, loop.remove_reader, descriptor)


async def _wait_until_ready(
    add: Callable[[int, Callable[[], None]], object], remove: Callable[[int], object], descriptor: int
) -> None:
    ready = asyncio.Event()
    add(descriptor, ready.set)
    try:
        await ready.wait()
    finally:
        remove(descriptor)


class OutputReader:
    """Reads an exec's output FIFOs into an `AttachOutputBuffer`, or discards the output once the client has gone.

    With `lent`, the client may read the FIFOs directly. This reader still keeps them open, so that no output is lost
    before the client opens them, and the command can continue after the client disconnects.
    """

    def __init__(self, fifos: Mapping[Stream, Path | int], *, lent: bool = False) -> None:
        """
        Args:
            fifos: paths, or non-blocking descriptors that this reader will close and that never reach EOF.
        """
        self._loop = asyncio.get_running_loop()
        self._descriptors: dict[Stream, int] = {}
        self._paused = self._backpressure_disabled = False
        self._handed_off = lent
        self._handoff_resolved = asyncio.Event()
        self.tap: AttachOutputBuffer | None = AttachOutputBuffer(self._resume_reading)
        for stream, fifo in fifos.items():
            # Open for writing too, so that a read does not return EOF while no other process has the FIFO open.
            self._descriptors[stream] = fifo if isinstance(fifo, int) else _open_fifo(fifo, os.O_RDWR)
            if lent:
                grow_pipe_buffer(
                    self._descriptors[stream], PIPE_BYTES // 2
                )  # `disable_backpressure` adds the other half
        if not lent:
            self.resolve_handoff(has_pipes=False)

    def resolve_handoff(self, *, has_pipes: bool) -> None:
        """Record whether the client reads the FIFOs directly. Only the first call has an effect."""
        if not self._handoff_resolved.is_set():
            self._handoff_resolved.set()
            self._handed_off = has_pipes
            if not has_pipes:
                self._start_reading()

    async def wait_for_handoff(self) -> None:
        """Wait until it is known whether the client reads the FIFOs directly. Do not close the FIFOs before that."""
        await self._handoff_resolved.wait()

    def discard(self) -> None:
        """Discard all further output, so that the command does not block after the client has gone."""
        self.tap = None
        self.resolve_handoff(has_pipes=False)
        if self._handed_off:
            self._handed_off = False
            self._start_reading()
        self._resume_reading()

    def finish(self) -> None:
        """Read and close the FIFOs after the command has exited, and signal the end of the output to the client."""
        for stream in self._descriptors if not self._handed_off else ():
            for _ in range(_MAX_DRAIN_READS):
                if not self._read(stream):
                    break
        for descriptor in self._descriptors.values():
            self._loop.remove_reader(descriptor)
            os.close(descriptor)
        self._descriptors.clear()
        if self.tap is not None:
            self.tap.end()

    def disable_backpressure(self) -> None:
        """Turn off backpressure after the command has exited. The remaining output is bounded by the pipe buffers."""
        self._backpressure_disabled = True
        self._resume_reading()
        for descriptor in self._descriptors.values() if self._handed_off else ():
            grow_pipe_buffer(descriptor)

    def _start_reading(self) -> None:
        for stream, descriptor in self._descriptors.items():
            self._loop.add_reader(descriptor, self._read, stream)

    def _resume_reading(self) -> None:
        if self._paused:
            self._paused = False
            self._start_reading()

    def _read(self, stream: Stream) -> bool:
        try:
            data = os.read(self._descriptors[stream], READ_BYTES)
        except BlockingIOError:
            return False
        if self.tap is not None:
            self.tap.feed(stream, data)
            if self.tap.is_full and not self._paused and not self._backpressure_disabled:
                self._paused = True
                for descriptor in self._descriptors.values():
                    self._loop.remove_reader(descriptor)
        return True
