"""Newline-delimited JSON over UNIX stream sockets, with file descriptor passing.

No client can block or crash the process: line length, queue size and the work per client per loop iteration are
bounded, and malformed input gets an error response.
"""

# This module avoids pathlib, because importing it would increase the process's memory use.

from __future__ import annotations

import array
import collections
import contextlib
import json
import os
import socket
import sys

from swarmpy.linux.epoll_loop import READ, WRITE
from swarmpy.linux.journal import is_stderr_journal, with_priority
from swarmpy.linux.json_request import Request, RequestError

TYPE_CHECKING = False  # `typing` itself is not imported at run time: it costs memory here
if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from swarmpy.linux.epoll_loop import Loop

MAX_LINE_BYTES = 1 << 20
MAX_UNSENT_BYTES = 4 << 20
LINES_PER_ITERATION = 64
MAX_FDS = 16
_READ_BYTES = 1 << 16


def encode(body: dict[str, object]) -> bytes:
    """Encode `body` as one line of JSON."""
    return json.dumps(body, separators=(",", ":")).encode() + b"\n"


def decode(line: bytes) -> dict[str, object]:
    """Decode one line as a JSON object.

    Raises:
        RequestError: it is not JSON, or not an object.
    """
    try:
        body = json.loads(line)
    except (ValueError, RecursionError) as error:
        raise RequestError("invalid", f"the line is not JSON: {error}") from error
    if not isinstance(body, dict):
        raise RequestError("invalid", "the line is not a JSON object")
    return body


class Connection:
    """A connection to one peer. It calls `on_line` for each complete line, and `on_close` when it closes."""

    def __init__(
        self,
        loop: Loop,
        sock: socket.socket,
        on_line: Callable[[Connection, bytes], None],
        on_close: Callable[[Connection], None],
    ) -> None:
        self._loop = loop
        self._sock = sock
        self._on_line = on_line
        self._on_close = on_close
        self._buffer = bytearray()
        self._unsent: collections.deque[tuple[memoryview, list[int]]] = collections.deque()
        self._unsent_bytes = 0
        self._fds: list[int] = []
        self._events = READ
        self._paused = False
        self._closing = False
        self.closed = False
        sock.setblocking(False)
        loop.add(sock.fileno(), READ, self._on_ready)

    def send(self, body: dict[str, object], fds: Sequence[int] = ()) -> None:
        """Queue one object with copies of `fds`; a peer that leaves 4 MiB unread is dropped."""
        if self.closed:
            return
        line = encode(body)
        self._unsent.append((memoryview(line), [os.dup(fd) for fd in fds]))
        self._unsent_bytes += len(line)
        if len(self._unsent) == 1:
            self._write()
        if self._unsent_bytes > MAX_UNSENT_BYTES:
            self.close()

    def take_fd(self) -> int | None:
        """Return the oldest received descriptor that has not been taken, or None; the caller owns it."""
        return self._fds.pop(0) if self._fds else None

    def close_after_flush(self) -> None:
        """Close the connection once the send queue is flushed."""
        self._closing = True
        self._buffer.clear()
        if not self.closed:
            self._update_events()

    def close(self) -> None:
        """Close the connection now, discarding the send queue."""
        if self.closed:
            return
        self.closed = True
        self._loop.remove(self._sock.fileno())
        self._sock.close()
        for _, fds in self._unsent:
            _close_all(fds)
        self._unsent.clear()
        self._drop_fds()
        self._on_close(self)

    def _on_ready(self, events: int) -> None:
        if events & WRITE:
            self._write()
        if not self.closed and events & ~WRITE and not self._closing:
            self._receive()
        elif not self.closed and events & ~(READ | WRITE):
            self.close()

    def _receive(self) -> None:
        try:
            chunk, fds = receive(self._sock, _READ_BYTES)
        except BlockingIOError:
            return
        except OSError:
            self.close()
            return
        self._fds.extend(fds)
        if not chunk:
            self.close_after_flush()
            return
        self._buffer += chunk
        self._handle_lines()

    def _handle_lines(self) -> None:
        for _ in range(LINES_PER_ITERATION):
            if self.closed:
                return
            at = self._buffer.find(b"\n")
            if at < 0 or at > MAX_LINE_BYTES:
                break
            line = bytes(self._buffer[:at])
            del self._buffer[: at + 1]
            if line.strip():
                self._on_line(self, line)
        if self.closed or self._closing:
            return
        if b"\n" in self._buffer[: MAX_LINE_BYTES + 1]:
            # Stop reading, and handle the remaining lines in the next loop iteration.
            self._paused = True
            self._update_events()
            self._loop.call_soon(self._resume)
            return
        self._drop_fds()
        if len(self._buffer) > MAX_LINE_BYTES:
            message = f"a line is longer than {MAX_LINE_BYTES} bytes; the connection is closed"
            self.send({"ok": False, "code": "invalid", "error": message})
            self.close_after_flush()

    def _resume(self) -> None:
        self._paused = False
        if not self.closed:
            self._handle_lines()
        if not self.closed:
            self._update_events()

    def _write(self) -> None:
        while self._unsent:
            rest, fds = self._unsent[0]
            ancillary = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", fds))] if fds else []
            try:
                count = self._sock.sendmsg([rest], ancillary, socket.MSG_NOSIGNAL)
            except BlockingIOError:
                break
            except OSError:
                self.close()
                return
            _close_all(fds)
            self._unsent_bytes -= count
            if count < len(rest):
                self._unsent[0] = (rest[count:], [])
                break
            self._unsent.popleft()
        self._update_events()

    def _update_events(self) -> None:
        if self._closing and not self._unsent:
            self.close()
            return
        events = (0 if self._closing or self._paused else READ) | (WRITE if self._unsent else 0)
        if events != self._events:
            self._events = events
            self._loop.modify(self._sock.fileno(), events)

    def _drop_fds(self) -> None:
        _close_all(self._fds)


def receive(sock: socket.socket, max_bytes: int) -> tuple[bytes, list[int]]:
    """Receive data and passed descriptors. Unlike `socket.recv_fds`, this marks them close-on-exec."""
    numbers = array.array("i")
    space = socket.CMSG_SPACE(MAX_FDS * numbers.itemsize)
    chunk, controls, _, _ = sock.recvmsg(max_bytes, space, socket.MSG_CMSG_CLOEXEC)
    for level, kind, content in controls:
        if level == socket.SOL_SOCKET and kind == socket.SCM_RIGHTS:
            numbers.frombytes(content[: len(content) - len(content) % numbers.itemsize])
    return chunk, numbers.tolist()


class LineServer:
    """Listens on a UNIX socket and passes each request to `handle`, which may respond immediately or later.

    The caller must hold the directory's lock, so an existing socket file is stale and is replaced.
    """

    def __init__(
        self,
        loop: Loop,
        path: str,
        handle: Callable[[Request, Connection], None],
        on_close: Callable[[Connection], None] | None = None,
    ) -> None:
        self._loop = loop
        self._path = path
        self._handle = handle
        self._on_close = on_close
        self._connections: set[Connection] = set()
        self._sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
        with contextlib.suppress(FileNotFoundError):
            os.unlink(path)
        # Use the umask, because chmod after bind would leave a window with the wrong mode.
        umask = os.umask(0o117)
        try:
            self._sock.bind(path)
        finally:
            os.umask(umask)
        self._sock.listen(128)
        loop.add(self._sock.fileno(), READ, self._accept)

    def close(self) -> None:
        """Stop listening, end every connection and remove the socket's file."""
        for connection in list(self._connections):
            connection.close()
        self._loop.remove(self._sock.fileno())
        self._sock.close()
        with contextlib.suppress(FileNotFoundError):
            os.unlink(self._path)

    def _accept(self, _events: int) -> None:
        try:
            sock, _ = self._sock.accept()
        except BlockingIOError:
            return
        except OSError as error:
            # Out of descriptors or memory. The client waits in the listen backlog until the shortage is over.
            log_line(f"cannot accept on {self._path}: {error.strerror}")
            self._loop.modify(self._sock.fileno(), 0)
            self._loop.call_later(0.1, lambda: self._loop.modify(self._sock.fileno(), READ))
            return
        self._connections.add(Connection(self._loop, sock, self._on_line, self._on_connection_closed))

    def _on_line(self, connection: Connection, line: bytes) -> None:
        body: dict[str, object] = {}
        try:
            body = decode(line)
            request = Request(body, connection.send, connection.take_fd)
            self._handle(request, connection)
        except RequestError as rejection:
            _send_error(connection, body, rejection.code, rejection.message)
        except Exception as error:  # noqa: BLE001 - the boundary of a request: a bug here must not end the node
            log_line(f"bug: the request {line[:200]!r} failed with {error!r}", "error")
            _send_error(connection, body, "internal", f"internal error: {error!r}; please report it")

    def _on_connection_closed(self, connection: Connection) -> None:
        self._connections.discard(connection)
        if self._on_close:
            self._on_close(connection)


def _send_error(connection: Connection, body: dict[str, object], code: str, message: str) -> None:
    response: dict[str, object] = {"ok": False, "code": code, "error": message}
    connection.send({"seq": body["seq"], **response} if "seq" in body else response)


def log_line(message: str, level: str = "warning") -> None:
    """Log one line to standard error. The level is included only if standard error goes to systemd's journal."""
    if is_stderr_journal():
        message = with_priority(message, level)
    with contextlib.suppress(OSError, AttributeError):  # stderr may have been closed before we started
        sys.stderr.write(message + "\n")
        sys.stderr.flush()


def is_listening(path: str) -> bool:
    """Return whether a process is listening on the UNIX socket at `path`, without blocking."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as sock:
        try:
            sock.connect(path)
        except BlockingIOError:
            return True  # the backlog is full
        except OSError:
            return False
        return True


def _close_all(fds: list[int]) -> None:
    while fds:
        os.close(fds.pop())
