"""Non-blocking exchange of messages and file descriptors over a UNIX stream socket."""

from __future__ import annotations

import asyncio
import socket
import struct
from collections import deque
from collections.abc import Callable
from typing import Final, Generic, TypeVar

from swarmpy.errors import SwarmError
from swarmpy.worker.dataplane.protocol import FrameDecoder, Message, encode

MAX_UNSENT_BYTES: Final = 64 * 1024 * 1024
_READ_BYTES: Final = 64 * 1024
_MAX_READS_PER_EVENT: Final = 64
_DESCRIPTOR: Final = struct.Struct("i")
_ANCILLARY_BYTES: Final = socket.CMSG_LEN(_DESCRIPTOR.size)
M = TypeVar("M", bound=Message)


class Channel(Generic[M]):
    """One end of a message channel. It owns its socket.

    Attributes:
        ended: resolves to the reason when the channel closes.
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
        """Queue a message for in-order delivery. Close the channel if the peer has left too much data unread."""
        if len(self._unsent) > MAX_UNSENT_BYTES:
            self.close("the peer is not reading")
        if self.is_open:
            self._enqueue(encode(message))

    def offer(self, message: Message, descriptor: int) -> bool:
        """Try to send a message and a file descriptor immediately. Return whether they were sent."""
        if self._unsent or not self.is_open:
            return False
        frame = encode(message)
        rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, _DESCRIPTOR.pack(descriptor))]
        try:
            sent = self._sock.sendmsg([frame], rights)
        except OSError:
            return False  # buffer full, or peer closed (the reader detects that)
        if sent < len(frame):
            self._enqueue(frame[sent:])
        return True

    def take_descriptor(self) -> int | None:
        """Return the current message's file descriptor, which the caller then owns.

        Return None if the kernel dropped the descriptor because this process is at its open file limit.
        """
        return self._descriptors.popleft()

    def close(self, reason: str) -> None:
        """Close the channel. Idempotent."""
        if not self.is_open:
            return
        self._loop.remove_reader(self._sock.fileno())
        self._loop.remove_writer(self._sock.fileno())
        self._sock.close()
        self._unsent.clear()
        if not self.ended.done():
            self.ended.set_result(reason)

    def _enqueue(self, data: bytes) -> None:
        was_empty = not self._unsent
        self._unsent += data
        if was_empty and not self._write():
            self._loop.add_writer(self._sock.fileno(), self._write_rest)

    def _write_rest(self) -> None:
        if self._write() and self.is_open:
            self._loop.remove_writer(self._sock.fileno())

    def _write(self) -> bool:
        """Write as much as the socket accepts. Return whether the send buffer is now empty."""
        try:
            del self._unsent[: self._sock.send(self._unsent)]
        except BlockingIOError:
            return False
        except OSError as error:
            self.close(f"write failed: {error}")
        return not self._unsent

    def _read(self) -> None:
        try:
            for _ in range(_MAX_READS_PER_EVENT):
                if self.is_open:
                    self._read_once()
        except BlockingIOError:
            return
        except (OSError, SwarmError) as error:
            self.close(f"read failed: {error}")

    def _read_once(self) -> None:
        # The kernel ends a read after the bytes that carried a descriptor, so a read yields at most one descriptor.
        data, rights, flags, _ = self._sock.recvmsg(_READ_BYTES, _ANCILLARY_BYTES)
        if rights or flags & socket.MSG_CTRUNC.value:
            self._descriptors.append(_DESCRIPTOR.unpack(rights[0][2])[0] if rights and rights[0][2] else None)
        if not data:
            self.close("closed by the peer")
        for message in self._decoder.feed(data):
            self._on_message(message)
