"""Non-blocking FIFO I/O for container stdin and exec output."""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
from collections.abc import Callable
from pathlib import Path
from typing import Final

from swarmpy.worker.logs.format import Stream
from swarmpy.worker.logs.tap import Tap

READ_BYTES: Final = 256 * 1024
PIPE_BYTES: Final = 1024 * 1024
"""Pipe buffer size. Large, so that the shim can keep writing while we process earlier output."""
_MOST_LEFT: Final = 64
_BEGIN_WITHIN_S: Final = 5.0
_LOOK_S: Final = 0.02


class Input:
    """Writes to a stdin FIFO read by a containerd shim. Waits while it is full; drops data once the reader is gone."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._descriptor: int | None = None
        self._gone = False

    async def write(self, data: bytes) -> None:
        descriptor = None if self._gone else await self._open()
        if descriptor is not None:
            try:
                await write_all(descriptor, data)
            except BrokenPipeError:
                self._gone = True

    async def _open(self) -> int | None:
        """Open the FIFO once it has a reader, or return None on timeout. The shim opens it on container creation."""
        if self._descriptor is None:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(_BEGIN_WITHIN_S):
                    while self._descriptor is None:
                        try:
                            self._descriptor = _opened(self._path, os.O_WRONLY)
                        except OSError:
                            await asyncio.sleep(_LOOK_S)
        self._gone = self._descriptor is None
        return self._descriptor

    def close(self) -> None:
        """Close our write end. The shim keeps its own open until it is told to close it."""
        self._gone = True
        if self._descriptor is not None:
            os.close(self._descriptor)
            self._descriptor = None


def _opened(path: Path, flags: int) -> int:
    """Open a FIFO in non-blocking mode and enlarge its buffer."""
    descriptor = os.open(path, flags | os.O_NONBLOCK | os.O_CLOEXEC)
    widen(descriptor)
    return descriptor


def widen(descriptor: int, size_bytes: int = PIPE_BYTES) -> None:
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
            await _woken(loop.add_writer, loop.remove_writer, descriptor)


async def read_some(descriptor: int, size: int) -> bytes:
    """Read up to `size` bytes from a non-blocking pipe, waiting for data. Return empty bytes at EOF."""
    while True:
        try:
            return os.read(descriptor, size)
        except BlockingIOError:
            loop = asyncio.get_running_loop()
            await _woken(loop.add_reader, loop.remove_reader, descriptor)


async def _woken(
    add: Callable[[int, Callable[[], None]], object], remove: Callable[[int], object], descriptor: int
) -> None:
    ready = asyncio.Event()
    add(descriptor, ready.set)
    try:
        await ready.wait()
    finally:
        remove(descriptor)


class Output:
    """Reads an exec's output FIFOs into a `Tap`, or discards the output once the client has gone.

    With `lent`, the client may read the FIFOs directly. They stay open here, so that no output is lost before the
    client opens them and the command can continue after it disconnects.
    """

    def __init__(self, fifos: dict[Stream, Path], *, lent: bool = False) -> None:
        self._loop = asyncio.get_running_loop()
        self._descriptors: dict[Stream, int] = {}
        self._paused = self._flows = False
        self._lent = lent
        self._settled = asyncio.Event()
        self.tap: Tap | None = Tap(self._go_on)
        for stream, path in fifos.items():
            # Open for writing too, to avoid EOF between two writers.
            self._descriptors[stream] = _opened(path, os.O_RDWR)
            if lent:
                widen(self._descriptors[stream], PIPE_BYTES // 2)  # `flow` adds the other half
        if not lent:
            self.settle(has_pipes=False)

    def settle(self, *, has_pipes: bool) -> None:
        """Record whether the client reads the FIFOs directly. Only the first call has an effect."""
        if not self._settled.is_set():
            self._settled.set()
            self._lent = has_pipes
            if not has_pipes:
                self._listen()

    async def settled(self) -> None:
        """Wait until it is known who reads the FIFOs. They must not be closed before that."""
        await self._settled.wait()

    def leave(self) -> None:
        """Discard all further output, so that the command does not block after the client has gone."""
        self.tap = None
        self.settle(has_pipes=False)
        if self._lent:
            self._lent = False
            self._listen()
        self._go_on()

    def finish(self) -> None:
        """Drain and close the FIFOs after the command has exited, and end the tap."""
        for stream in self._descriptors if not self._lent else ():
            for _ in range(_MOST_LEFT):
                if not self._read(stream):
                    break
        for descriptor in self._descriptors.values():
            self._loop.remove_reader(descriptor)
            os.close(descriptor)
        self._descriptors.clear()
        if self.tap is not None:
            self.tap.end()

    def flow(self) -> None:
        """Turn off backpressure after the command has exited. The remaining output is bounded by the pipe buffers."""
        self._flows = True
        self._go_on()
        for descriptor in self._descriptors.values() if self._lent else ():
            widen(descriptor)

    def _listen(self) -> None:
        for stream, descriptor in self._descriptors.items():
            self._loop.add_reader(descriptor, self._read, stream)

    def _go_on(self) -> None:
        if self._paused:
            self._paused = False
            self._listen()

    def _read(self, stream: Stream) -> bool:
        try:
            data = os.read(self._descriptors[stream], READ_BYTES)
        except BlockingIOError:
            return False
        if self.tap is not None:
            self.tap.feed(stream, data)
            if self.tap.is_full and not self._paused and not self._flows:
                self._paused = True
                for descriptor in self._descriptors.values():
                    self._loop.remove_reader(descriptor)
        return True
