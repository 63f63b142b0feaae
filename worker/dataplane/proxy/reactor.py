"""Readiness of many sockets, as one edge-triggered epoll set inside the event loop.

The loop sees a single descriptor. A socket is registered once, for both directions, and never modified:
stopping to read is simply not reading. DESIGN.md has the figures against one loop handle a socket.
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
"""The interpreter's own class. What `socket.socket` adds to it costs more than the system call at each accept."""
READABLE: Final = select.EPOLLIN
WRITABLE: Final = select.EPOLLOUT
HUNG_UP: Final = select.EPOLLRDHUP
BROKEN: Final = select.EPOLLERR
_STREAM: Final = select.EPOLLIN | select.EPOLLOUT | select.EPOLLRDHUP | select.EPOLLET
_LISTENER: Final = select.EPOLLIN
_BATCH: Final = 256
_BATCHES: Final = 4
"""Batches in one turn: what arrived during one is taken up without a round through the event loop."""


class Target(Protocol):
    """What a socket's events go to."""

    def on_events(self, events: int) -> None:
        """Act on epoll `events`; never blocks."""

    def crash(self) -> None:
        """Give up the connection, after `on_events` raised."""


class Pumpable(Protocol):
    """Something that had more to read than one turn allows."""

    def pump(self) -> None:
        """Go on reading."""

    def crash(self) -> None:
        """Give up the connection, after `pump` raised."""


class Reactor:
    """Dispatches readiness to targets; owns the epoll descriptor and the one buffer that every read goes into.

    Args:
        loop: the running event loop; any that has `add_reader`.
        buffer_bytes: size of the shared read buffer.

    Attributes:
        at_next_event: is called once, before whatever comes next is dispatched.
        has_copies: another process may still have a descriptor of a socket that is closed here.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, buffer_bytes: int) -> None:
        self._loop = loop
        self._epoll = select.epoll()
        self._targets: dict[int, Target] = {}
        self._again: list[Pumpable] = []
        self._closing: list[Socket] = []
        self._dispatching = False
        self.at_next_event: Callable[[], None] | None = None
        self.has_copies = False
        self.buffer = bytearray(buffer_bytes)
        self.view = memoryview(self.buffer)
        loop.add_reader(self._epoll.fileno(), self._ready)

    def add(self, sock: Socket, target: Target) -> None:
        """Send the events of a stream socket to `target`, each edge once."""
        descriptor = sock.fileno()
        self._targets[descriptor] = target
        self._epoll.register(descriptor, _STREAM)

    def add_listener(self, sock: Socket, target: Target) -> None:
        """Send the events of a listening socket to `target`, as long as connections are queued."""
        descriptor = sock.fileno()
        self._targets[descriptor] = target
        self._epoll.register(descriptor, _LISTENER)

    def replace(self, sock: Socket, target: Target) -> None:
        """Send the events of a socket added before to another target."""
        self._targets[sock.fileno()] = target

    def remove(self, sock: Socket) -> None:
        """Forget a socket without closing it; one that is not known stays so.

        The kernel forgets a closed socket only with its last descriptor. So this comes first where there are others.
        """
        if self._targets.pop(sock.fileno(), None) is not None:
            self._epoll.unregister(sock.fileno())

    def close(self, sock: Socket) -> None:
        """Forget and close a socket.

        Within a batch of events the closing waits for its end: else a new connection could get the same
        descriptor, and with it events of the old one.
        """
        if self.has_copies:
            self.remove(sock)
        else:
            self._targets.pop(sock.fileno(), None)
        if self._dispatching:
            self._closing.append(sock)
        else:
            sock.close()

    def again(self, reader: Pumpable) -> None:
        """Call `reader.pump()` after the others had their turn."""
        if not self._again:
            self._loop.call_soon(self._run_again)
        self._again.append(reader)

    def shut_down(self) -> None:
        """Leave the event loop, unless that is done; every target must be gone."""
        assert not self._targets, "sockets are still registered"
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
        """Deliver the rest of `batch`; return True if one target failed and others may follow."""
        targets = self._targets
        target: Target | None = None
        try:
            for descriptor, events in batch:
                target = targets.get(descriptor)
                if target is not None:
                    target.on_events(events)
        except Exception:
            # The boundary between connections: a fault in one must not lose the edges of the others.
            log.exception("a connection failed inside the balancer and was cut")
            assert target is not None
            target.crash()
            return True
        return False

    def _run_again(self) -> None:
        readers, self._again = self._again, []
        for reader in readers:
            try:
                reader.pump()
            except Exception:  # the same boundary
                log.exception("a connection failed inside the balancer and was cut")
                reader.crash()
