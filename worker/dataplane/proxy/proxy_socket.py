"""One side of a proxied connection: a socket that copies received data to its peer, with backpressure."""

from __future__ import annotations

import contextlib
import fcntl
import socket
import struct
import termios
from typing import Final, Protocol

from swarmpy.worker.dataplane.proxy.reactor import BROKEN, HUNG_UP, READABLE, WRITABLE, EpollReactor, Socket

COMMON_EVENTS: Final = READABLE | WRITABLE
_MORE: Final = int(socket.MSG_MORE)
"""Makes the kernel hold back the last bytes, so that they share a packet with the FIN."""
_ZERO_INT: Final = struct.pack("i", 0)
_FAILED: Final = -1
_MAX_COPY_ROUNDS: Final = 8
"""Full buffers to copy before yielding to other sockets."""
LINGER_RESET: Final = struct.pack("ii", 1, 0)


class ProxySocketCallbacks(Protocol):
    """The connection that owns a `ProxySocket`. It gets callbacks for everything except ordinary data."""

    def on_end_of_stream(self, end: ProxySocket) -> None:
        """Handle EOF on `end`."""

    def on_flushed(self, end: ProxySocket) -> None:
        """Handle the send buffer of `end` becoming empty."""

    def on_broken(self, end: ProxySocket) -> None:
        """Handle a socket error on `end`."""

    def crash(self) -> None:
        """Abort the connection after an unexpected exception."""


class ProxySocket:
    """A connected, non-blocking stream socket: one side of a proxied connection.

    Attributes:
        peer: the other side; unset until there is one. An end without a peer must be `blocked`.
        blocked: reading is paused, because the peer is missing or slow, or the stream has ended.
        readable: an epoll edge arrived while blocked, so there may be data to read.
        failed: a write failed, so the stream can no longer end cleanly.
        hung_up: the remote side has closed, so reading continues until EOF.
        at_eof: EOF was reached.
        pending: outgoing bytes that the socket has not accepted yet.
        received_bytes: total bytes read from this socket.
    """

    __slots__ = (
        "_buffer",
        "_buffer_bytes",
        "_is_clean_close",
        "_reactor",
        "_recv_into",
        "_send",
        "_view",
        "at_eof",
        "blocked",
        "failed",
        "hung_up",
        "owner",
        "peer",
        "pending",
        "readable",
        "received_bytes",
        "sock",
    )

    __deletable__ = ("peer",)  # for mypyc

    peer: ProxySocket

    def __init__(self, reactor: EpollReactor, sock: Socket, owner: ProxySocketCallbacks) -> None:
        self._reactor = reactor
        self._buffer = reactor.buffer
        self._buffer_bytes = len(reactor.buffer)
        self._view = reactor.view
        self._recv_into = sock.recv_into
        self._send = sock.send
        self.sock = sock
        self.owner = owner
        self.blocked = True
        self.readable = False
        self.failed = False
        self.hung_up = self._is_clean_close = False
        self.at_eof = False
        self.pending = b""
        self.received_bytes = 0

    def on_events(self, events: int) -> None:
        if events != COMMON_EVENTS or self.blocked or self.pending or self.hung_up:
            self.on_any_events(events)
            return
        # Fast path for nearly all events: `_copy_once`, inlined. DESIGN.md has the measurements.
        try:
            size = self._recv_into(self._buffer)
        except OSError as error:
            self._on_read_error(error)
            return
        if not size:
            self.end_reading()
            return
        self.received_bytes += size
        try:
            sent = self.peer._send(self._view[:size])
        except OSError as error:
            sent = self.peer._on_send_error(error)
        if (sent != size or size == self._buffer_bytes) and self._buffer_unsent(sent, size):
            self.pump()

    def on_any_events(self, events: int) -> None:
        """Handle any epoll events in any state. This is the slow path of `on_events`."""
        if events & (HUNG_UP | BROKEN):
            self.hung_up = True
            self._is_clean_close = not (events & BROKEN or self.failed)
        if self.pending and events & WRITABLE:
            self.flush()
        if self.blocked:
            self.readable = True
            if events & BROKEN and not self.waits_for_peer():
                self.owner.on_broken(self)
        elif events & (READABLE | BROKEN):
            self.pump()

    def crash(self) -> None:
        self.owner.crash()

    def pump(self) -> None:
        """Copy received data to the peer until none is left, the peer is full, or it is time to yield."""
        if self.blocked:
            return
        for _ in range(_MAX_COPY_ROUNDS):
            if not self._copy_once():
                return
        self._reactor.schedule_pump(self)

    def _copy_once(self) -> bool:
        """Copy one buffer to the peer. Return whether there may be more to read now."""
        size = self.receive()
        if not size:
            return False
        try:
            sent = self.peer._send(self._view[:size], _MORE if self._is_clean_close else 0)
        except OSError as error:
            sent = self.peer._on_send_error(error)
        return self._buffer_unsent(sent, size)

    def receive(self) -> int:
        """Read into the shared buffer. Return the byte count, or 0 on EOF, error or no data."""
        try:
            size = self._recv_into(self._buffer)
        except OSError as error:
            self._on_read_error(error)
            return 0
        if not size:
            self.end_reading()
        self.received_bytes += size
        return size

    def _buffer_unsent(self, sent: int, size: int) -> bool:
        """Buffer what the peer did not accept, after `size` bytes were read and `sent` of them were written.

        Return whether there may be more to read now.
        """
        if sent == size:
            # A short read drained the socket, so new data or EOF will trigger a new epoll edge.
            return size == self._buffer_bytes or self.hung_up
        if sent != _FAILED:
            self.peer.pending = bytes(self._view[sent:size])
            self.blocked = self.readable = True
        return False

    def _on_read_error(self, error: OSError) -> None:
        if not isinstance(error, BlockingIOError):
            self.fail_reading()

    def _on_send_error(self, error: OSError) -> int:
        """Handle a send error. Return 0 if the socket is only full; otherwise mark it failed and return `_FAILED`."""
        if isinstance(error, BlockingIOError):
            return 0
        self.fail_writing()
        return _FAILED

    def end_reading(self) -> None:
        """Handle EOF, which counts as a clean close unless a write failed earlier."""
        self.at_eof = self.blocked = True
        if self.failed:
            self.owner.on_broken(self)
        else:
            self.owner.on_end_of_stream(self)

    def fail_reading(self) -> None:
        """Handle a read error."""
        self.at_eof = self.blocked = True
        self.owner.on_broken(self)

    def fail_writing(self) -> None:
        """Handle a write error: forward any data already received (an early response), then report the failure.

        The kernel reports the error to only one system call. Later reads see what looks like a clean EOF.
        """
        self.failed = self.hung_up = True
        self._is_clean_close = False
        self.pending = b""
        source = self.peer
        source.at_eof = source.blocked = True
        if self.at_eof:
            self.owner.on_broken(self)
        else:
            self.pump()

    def write(self, data: memoryview | bytes, *, is_last: bool = False) -> bool:
        """Send `data` and buffer the remainder. Return False if data is left pending or the write failed.

        Args:
            is_last: a write shutdown follows, so send the data and the FIN in one packet.
        """
        if self.pending:
            self.pending += bytes(data)
            return False
        try:
            sent = self._send(data, _MORE if is_last else 0)
        except OSError as error:
            sent = self._on_send_error(error)
        if sent == len(data):
            return True
        if sent != _FAILED:
            self.pending = bytes(data[sent:])
        return False

    def flush(self) -> None:
        """Send pending data, and notify the owner once all of it is sent, so that the peer can read again."""
        try:
            sent = self._send(self.pending)
        except BlockingIOError:
            return
        except OSError:
            self.fail_writing()
            return
        self.pending = self.pending[sent:]
        if self.pending:
            return
        self.owner.on_flushed(self)

    def waits_for_peer(self) -> bool:
        """Return whether reading is paused only until a slow peer drains its send buffer."""
        return not self.at_eof and hasattr(self, "peer") and bool(self.peer.pending)

    def has_input(self) -> bool:
        """Return whether there is unread data. Uses FIONREAD, because a peek would consume a pending reset error."""
        return fcntl.ioctl(self.sock.fileno(), termios.FIONREAD, _ZERO_INT) != _ZERO_INT

    def unblock(self) -> None:
        """Resume reading, immediately if data arrived in the meantime."""
        if self.at_eof or not self.blocked:
            return
        self.blocked = False
        if self.readable or self.hung_up:
            self.readable = False
            self.pump()

    def shut_down_writing(self) -> None:
        """Half-close the socket (send FIN). Reading continues."""
        try:
            self.sock.shutdown(socket.SHUT_WR)
        except OSError:
            return  # already disconnected; the socket's events will report that

    def close(self, *, reset: bool = False) -> None:
        """Close the socket. With `reset`, send RST instead of FIN."""
        if reset:
            with contextlib.suppress(OSError):  # already disconnected, so no reset is needed
                self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_RESET)
        self.blocked = self.at_eof = True
        self.pending = b""
        self._reactor.close(self.sock)
        if hasattr(self, "peer"):
            del self.peer
