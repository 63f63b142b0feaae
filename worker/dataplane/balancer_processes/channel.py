"""Messages, and descriptors with them, on a UNIX stream socket. Nothing here waits for the other side."""

from __future__ import annotations

import asyncio
import socket
import struct
from collections import deque
from collections.abc import Callable
from typing import Final, Generic, TypeVar

from swarmpy.errors import SwarmError
from swarmpy.worker.dataplane.protocol import FrameDecoder, Message, encode

MOST_UNSENT_BYTES: Final = 64 * 1024 * 1024
_READ_BYTES: Final = 64 * 1024
_READS: Final = 64
_DESCRIPTOR: Final = struct.Struct("i")
_ROOM: Final = socket.CMSG_LEN(_DESCRIPTOR.size)
M = TypeVar("M", bound=Message)


class Channel(Generic[M]):
    """One end, which owns its socket.

    Attributes:
        ended: is given the reason once nothing more comes or goes.
    """

    def __init__(self, sock: socket.socket, decoder: FrameDecoder[M], on_message: Callable[[M], None]) -> None:
        self._sock = sock
        self._decoder = decoder
        self._on_message = on_message
        self._loop = asyncio.get_running_loop()
        self._unsent = bytearray()
        self._descriptors: deque[int | None] = deque()
        self.ended: asyncio.Future[str] = self._loop.create_future()
        sock.setblocking(False)
        self._loop.add_reader(sock.fileno(), self._read)

    @property
    def is_open(self) -> bool:
        return self._sock.fileno() >= 0

    def send(self, message: Message) -> None:
        """Send a message behind all earlier ones; if too much of those is not taken, the channel ends."""
        if len(self._unsent) > MOST_UNSENT_BYTES:
            self.close("the other side does not read")
        if self.is_open:
            self._keep(encode(message))

    def offer(self, message: Message, descriptor: int) -> bool:
        """Send a message and a copy of a descriptor, if that is possible at once; return whether it was."""
        if self._unsent or not self.is_open:
            return False
        frame = encode(message)
        rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, _DESCRIPTOR.pack(descriptor))]
        try:
            sent = self._sock.sendmsg([frame], rights)
        except OSError:
            return False  # it is full, or has ended, which reading tells
        if sent < len(frame):
            self._keep(frame[sent:])
        return True

    def take_descriptor(self) -> int | None:
        """Return the descriptor of the message at hand, which is the caller's; None if this process had no room."""
        return self._descriptors.popleft()

    def close(self, reason: str) -> None:
        """End it, unless it has ended."""
        if not self.is_open:
            return
        self._loop.remove_reader(self._sock.fileno())
        self._loop.remove_writer(self._sock.fileno())
        self._sock.close()
        self._unsent.clear()
        if not self.ended.done():
            self.ended.set_result(reason)

    def _keep(self, data: bytes) -> None:
        was_empty = not self._unsent
        self._unsent += data
        if was_empty and not self._write():
            self._loop.add_writer(self._sock.fileno(), self._write_rest)

    def _write_rest(self) -> None:
        if self._write() and self.is_open:
            self._loop.remove_writer(self._sock.fileno())

    def _write(self) -> bool:
        """Send what the socket takes; return whether nothing is left."""
        try:
            del self._unsent[: self._sock.send(self._unsent)]
        except BlockingIOError:
            return False
        except OSError as error:
            self.close(f"it cannot be written to: {error}")
        return not self._unsent

    def _read(self) -> None:
        try:
            for _ in range(_READS):
                if self.is_open:
                    self._read_once()
        except BlockingIOError:
            return
        except (OSError, SwarmError) as error:
            self.close(f"it cannot be read: {error}")

    def _read_once(self) -> None:
        # The kernel ends a read behind the bytes that came with a descriptor, so there is one at most.
        data, rights, flags, _ = self._sock.recvmsg(_READ_BYTES, _ROOM)
        if rights or flags & socket.MSG_CTRUNC.value:
            self._descriptors.append(_DESCRIPTOR.unpack(rights[0][2])[0] if rights and rights[0][2] else None)
        if not data:
            self.close("the other side has closed it")
        for message in self._decoder.feed(data):
            self._on_message(message)
