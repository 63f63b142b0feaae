"""An edge-triggered epoll reactor nested inside the asyncio event loop.

The loop sees a single file descriptor. Each socket is registered once, for both directions, and never modified: to
pause a socket, just stop reading it. DESIGN.md benchmarks this against one loop handle per socket.
"""

from __future__ import annotations

import asyncio
import select
import socket
from collections.abc import Callable, Iterator
from typing import Final, Protocol

import structlog

log = structlog.get_logger()

Socket = socket.SocketType
"""The C-level socket type. Creating the `socket.socket` wrapper costs more than the accept system call."""
READABLE: Final = select.EPOLLIN
WRITABLE: Final = select.EPOLLOUT
HUNG_UP: Final = select.EPOLLRDHUP
BROKEN: Final = select.EPOLLERR
_STREAM: Final = select.EPOLLIN | select.EPOLLOUT | select.EPOLLRDHUP | select.EPOLLET
_LISTENER: Final = select.EPOLLIN
_BATCH: Final = 256
_BATCHES: Final = 4
"""The maximum number of epoll polls per wake-up. Polling again handles new events without another loop iteration."""


class EventHandler(Protocol):
    """A handler for a socket's epoll events."""

    def on_events(self, events: int) -> None:
        """Handle epoll `events` without blocking."""

    def crash(self) -> None:
        """Abort the connection after `on_events` raised."""


class ResumableReader(Protocol):
    """A reader that yielded to other sockets while it still had data to read."""

    def pump(self) -> None:
        """Resume reading."""

    def crash(self) -> None:
        """Abort the connection after `pump` raised."""


class EpollReactor:
    """Dispatches epoll events to handlers. Owns the epoll descriptor and the read buffer that all sockets share.

    Args:
        loop: the running event loop; any that has `add_reader`.
        buffer_bytes: size of the shared read buffer.

    Attributes:
        at_next_event: a one-shot callback that runs before the next event is dispatched.
        has_copies: another process may still hold a descriptor for a socket that is closed here.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, buffer_bytes: int) -> None:
        self._loop = loop
        self._epoll = select.epoll()
        self._handlers: dict[int, EventHandler] = {}
        self._scheduled: list[ResumableReader] = []
        self._closing: list[Socket] = []
        self._dispatching = False
        self.at_next_event: Callable[[], None] | None = None
        self.has_copies = False
        self.buffer = bytearray(buffer_bytes)
        self.view = memoryview(self.buffer)
        loop.add_reader(self._epoll.fileno(), self._ready)

    def add(self, sock: Socket, target: EventHandler) -> None:
        """Register a stream socket with `target` as its handler, edge-triggered."""
        descriptor = sock.fileno()
        self._handlers[descriptor] = target
        self._epoll.register(descriptor, _STREAM)

    def add_listener(self, sock: Socket, handler: EventHandler) -> None:
        """Register a socket for read events with `handler` as its handler, level-triggered."""
        descriptor = sock.fileno()
        self._handlers[descriptor] = handler
        self._epoll.register(descriptor, _LISTENER)

    def replace(self, sock: Socket, target: EventHandler) -> None:
        """Change the handler of a registered socket."""
        self._handlers[sock.fileno()] = target

    def remove(self, sock: Socket) -> None:
        """Unregister a socket without closing it. Unknown sockets are ignored.

        epoll drops a socket only when its last descriptor is closed, so call this before closing one that has
        duplicates.
        """
        if self._handlers.pop(sock.fileno(), None) is not None:
            self._epoll.unregister(sock.fileno())

    def close(self, sock: Socket) -> None:
        """Unregister and close a socket.

        During dispatch, the close is deferred to the end of the batch. Otherwise a new connection could reuse the
        descriptor and receive the old one's events.
        """
        if self.has_copies:
            self.remove(sock)
        else:
            self._handlers.pop(sock.fileno(), None)
        if self._dispatching:
            self._closing.append(sock)
        else:
            sock.close()

    def schedule_pump(self, reader: ResumableReader) -> None:
        """Schedule `reader.pump()` for the next loop iteration, so that other sockets are served first."""
        if not self._scheduled:
            self._loop.call_soon(self._run_scheduled)
        self._scheduled.append(reader)

    def shut_down(self) -> None:
        """Detach from the event loop. Idempotent. All sockets must be unregistered first."""
        assert not self._handlers, "sockets are still registered"
        if not self._epoll.closed:
            self._loop.remove_reader(self._epoll.fileno())
            self._epoll.close()

    def _ready(self) -> None:
        if self.at_next_event is not None:
            call, self.at_next_event = self.at_next_event, None
            call()
        for _ in range(_BATCHES):
            events = self._epoll.poll(0, _BATCH)
            if not events:
                return
            batch = iter(events)
            self._dispatching = True
            while self._dispatch(batch):
                pass
            self._dispatching = False
            if self._closing:
                for sock in self._closing:
                    sock.close()
                self._closing.clear()

    def _dispatch(self, batch: Iterator[tuple[int, int]]) -> bool:
        """Dispatch the remaining events in `batch`. Return True if a handler raised and events may remain."""
        handlers = self._handlers
        handler: EventHandler | None = None
        try:
            for descriptor, events in batch:
                handler = handlers.get(descriptor)
                if handler is not None:
                    handler.on_events(events)
        except Exception:
            # Isolate failures: an exception in one connection must not lose the edge events of the others.
            log.exception("connection_handler_failed")
            assert handler is not None
            handler.crash()
            return True
        return False

    def _run_scheduled(self) -> None:
        readers, self._scheduled = self._scheduled, []
        for reader in readers:
            try:
                reader.pump()
            except Exception:  # isolate failures, as in `_dispatch`
                log.exception("connection_handler_failed")
                reader.crash()
