"""Direct access to an exec'd command's stdio FIFOs for clients on the same host, bypassing the worker."""

from __future__ import annotations

import asyncio
import os
import stat
from pathlib import Path
from typing import Final, Self

PIECE_BYTES: Final = 256 * 1024
MAX_REMAINING_BYTES: Final = 2 * 1024 * 1024
"""The maximum output that can be left in the pipes when a command exits. More comes from background processes."""
_OUTPUTS: Final = ("stdout", "stderr")


class StdioPipes:
    """The client's ends of a command's stdin, stdout and stderr FIFOs."""

    def __init__(self, outputs: dict[int, bool], stdin: int | None) -> None:
        self._outputs = outputs
        self._stdin = stdin
        self._registered_readers: list[int] = []
        self._writable = asyncio.Event()

    @classmethod
    def open(cls, directory: Path, *, stdin: bool) -> Self | None:
        """Open the FIFOs in a directory. Return None if this process cannot open them."""
        pipes = cls({}, None)
        try:
            for name in _OUTPUTS:
                pipes._outputs[_open_fifo(directory / name, os.O_RDONLY)] = name == "stderr"
            if stdin:
                pipes._stdin = _open_fifo(directory / "stdin", os.O_WRONLY)
        except OSError:
            pipes.close()
            return None
        return pipes

    def close(self) -> None:
        self._remove_readers()
        for descriptor in self._outputs:
            os.close(descriptor)
        self._outputs.clear()
        self.close_input()

    def read(self) -> tuple[bytes, bool] | None:
        """Return the next output chunk and whether it is from stderr, or None if nothing is available."""
        for descriptor, is_error in list(self._outputs.items()):
            try:
                data = os.read(descriptor, PIECE_BYTES)
            except BlockingIOError:
                continue
            if data:
                # Read the other stream next, so that neither starves.
                self._outputs[descriptor] = self._outputs.pop(descriptor)
                return data, is_error
            del self._outputs[descriptor]
            os.close(descriptor)
        return None

    async def wait(self, other: asyncio.Future[object]) -> None:
        """Wait until output is readable or `other` is done."""
        loop, woken = asyncio.get_running_loop(), asyncio.Event()

        def wake(_: object = None) -> None:
            woken.set()

        for descriptor in self._outputs:  # only while waiting: unread data would spin the event loop
            loop.add_reader(descriptor, wake)
            self._registered_readers.append(descriptor)
        other.add_done_callback(wake)
        try:
            await woken.wait()
        finally:
            other.remove_done_callback(wake)
            self._remove_readers()

    def _remove_readers(self) -> None:
        """Unregister the readers. This must precede closing, because descriptor numbers are reused."""
        while self._registered_readers:
            asyncio.get_running_loop().remove_reader(self._registered_readers.pop())

    async def write(self, data: bytes) -> None:
        """Write to the command's stdin with backpressure. Data is dropped once the command has closed its stdin."""
        view = memoryview(data)
        while view and self._stdin is not None:
            try:
                view = view[os.write(self._stdin, view) :]
            except BlockingIOError:
                await self._wait_writable(self._stdin)
            except BrokenPipeError:
                self.close_input()

    async def _wait_writable(self, descriptor: int) -> None:
        loop = asyncio.get_running_loop()
        self._writable.clear()
        loop.add_writer(descriptor, self._writable.set)
        try:
            await self._writable.wait()
        finally:
            if self._stdin is not None:
                loop.remove_writer(descriptor)

    def close_input(self) -> None:
        """Close the command's stdin. A `write` that is waiting returns, and drops the rest of its data."""
        self._writable.set()
        descriptor, self._stdin = self._stdin, None
        if descriptor is not None:
            asyncio.get_running_loop().remove_writer(descriptor)
            os.close(descriptor)


def _open_fifo(path: Path, flags: int) -> int:
    descriptor = os.open(path, flags | os.O_NONBLOCK | os.O_NOFOLLOW | os.O_CLOEXEC)
    if not stat.S_ISFIFO(os.fstat(descriptor).st_mode):
        os.close(descriptor)
        raise FileNotFoundError(path)
    return descriptor
