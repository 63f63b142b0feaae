"""Providers of the data plane's bound sockets: through the supervisor, in this process, or in a task's namespace."""

from __future__ import annotations

import asyncio
import contextlib
import errno
import ipaddress
import socket
from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any, Final, NamedTuple, Protocol, TypeVar

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.util.aio.cancellation import race
from swarmpy.util.clock import Clock, until_tick_s
from swarmpy.worker.dataplane.proxy.api import TransportName
from swarmpy.worker.machine import namespace

BACKLOG: Final = 4096
NODE_SOCKET_PREFIX: Final = "node/"
"""Name prefix of shared sockets that belong to the node rather than a task. `retain_shared` never releases them."""

SUPERVISOR_CHECK_INTERVAL_S: Final = 2.0
log = structlog.get_logger()

_BIND_ERRORS: Final = {
    errno.EADDRINUSE: (
        Code.ALREADY_EXISTS,
        "it is in use by another process; stop that process or choose another port",
    ),
    errno.EACCES: (Code.PERMISSION_DENIED, "ports below 1024 need root or CAP_NET_BIND_SERVICE"),
    errno.EADDRNOTAVAIL: (Code.UNAVAILABLE, "no interface of this machine has that address; check --data-addr"),
    errno.EMFILE: (Code.UNAVAILABLE, "out of file descriptors; raise the open file limit (LimitNOFILE)"),
}

T = TypeVar("T")


class Port(NamedTuple):
    """A transport, address and port. Port 0 requests any free port."""

    transport: TransportName
    address: str
    port: int

    def __str__(self) -> str:
        return f"{self.transport} port {self.port} on {self.address}"


class SocketProvider(Protocol):
    """Provides bound (for TCP, listening) sockets, and keeps a duplicate of each until `unbind`.

    Because of the duplicate, clients wait in the backlog while nothing is accepting, and the same request returns the
    same socket even after a process restart.
    """

    async def bind(self, port: Port) -> socket.socket:
        """Return a socket bound to `port`. The caller owns it.

        Raises:
            SwarmError: the port cannot be bound now. The message gives the cause and the fix.
        """

    async def unbind(self, port: Port) -> None:
        """Release a port. Ports that are not held are ignored."""

    async def share(self, name: str, make: Callable[[], socket.socket]) -> socket.socket:
        """Return the socket stored under `name`, creating it with `make` on first use. The caller owns the result.

        This serves sockets that `bind` cannot create, such as those in other network namespaces. Like bound ports, they
        survive a process restart.

        Raises:
            SwarmError: raised by `make`.
        """

    async def retain_shared(self, names: Collection[str]) -> None:
        """Release all task sockets not in `names`. An open socket keeps its network namespace alive."""

    async def watch(self) -> None:
        """Periodically ensure that the supervisor has duplicates of all sockets, until cancelled."""

    async def sync_supervisor(self) -> None:
        """Ensure that the supervisor has duplicates of all sockets, for example before this process exits."""

    def close(self) -> None:
        """Close this process's duplicates."""


class SocketBindingClient(Protocol):
    """The subset of the supervisor client that this module uses."""

    async def bind(self, transport: str, address: str, port: int) -> socket.socket: ...

    async def unbind(self, transport: str, address: str, port: int) -> None: ...

    async def return_socket(self, transport: str, address: str, port: int, sock: socket.socket) -> None: ...

    async def store_socket(self, name: str, sock: socket.socket) -> None: ...

    async def fetch_socket(self, name: str) -> socket.socket: ...

    async def retain_sockets(self, names: Collection[str]) -> None: ...

    async def status(self) -> dict[str, Any]: ...

    async def wait_for_exit(self, pid: int) -> None: ...

    def close(self) -> None: ...


class SupervisorSocketProvider:
    """A `SocketProvider` that has the supervisor bind and hold the sockets.

    This process keeps duplicates too. If the supervisor dies, they are passed to its replacement, so that the sockets
    still outlive this process.
    """

    def __init__(self, client: SocketBindingClient, *, clock: Clock) -> None:
        self._client = client
        self._clock = clock
        self._supervisor_pid = 0  # PID of the supervisor that last received our sockets
        self._has_unsent = asyncio.Event()
        self._held: dict[Port, socket.socket] = {}
        self._shared: dict[str, socket.socket] = {}

    async def bind(self, port: Port) -> socket.socket:
        if port not in self._held:
            self._held[port] = await self._client.bind(*port)
        return _duplicate(self._held[port])

    async def unbind(self, port: Port) -> None:
        await self._client.unbind(*port)
        sock = self._held.pop(port, None)
        if sock is not None:
            sock.close()

    async def share(self, name: str, make: Callable[[], socket.socket]) -> socket.socket:
        if name not in self._shared:
            try:
                self._shared[name] = await self._client.fetch_socket(name)
            except SwarmError:  # the supervisor lacks the socket, or is down
                self._shared[name] = sock = make()
                try:
                    await self._client.store_socket(name, sock)
                except SwarmError:
                    self._supervisor_pid = 0  # resend all sockets once a supervisor responds
                    self._has_unsent.set()
        return _duplicate(self._shared[name])

    async def retain_shared(self, names: Collection[str]) -> None:
        kept = {*names, *(name for name in self._shared if name.startswith(NODE_SOCKET_PREFIX))}
        for name in self._shared.keys() - kept:
            self._shared.pop(name).close()
        try:
            await self._client.retain_sockets(kept)
        except SwarmError as error:
            log.warning("task_socket_release_failed", error=error.message)

    async def watch(self) -> None:
        while True:
            self._has_unsent.clear()
            await self.sync_supervisor()
            await race(self._client.wait_for_exit(self._supervisor_pid), self._has_unsent.wait())
            await self._clock.sleep(until_tick_s(self._clock, SUPERVISOR_CHECK_INTERVAL_S))

    async def sync_supervisor(self) -> None:
        try:
            await self._sync_once()
        except SwarmError:
            # The connection may be to a dead supervisor. The retry reconnects.
            try:
                await self._sync_once()
            except SwarmError as error:
                log.warning("supervisor_unreachable", error=error.message)

    async def _sync_once(self) -> None:
        pid: int = (await self._client.status())["pid"]
        if pid != self._supervisor_pid:
            # This is also true on the first sync, because the supervisor may have restarted since the first bind.
            await self._send_all_sockets()
        self._supervisor_pid = pid

    async def _send_all_sockets(self) -> None:
        for port, sock in tuple(self._held.items()):
            await self._client.return_socket(*port, sock)
        for name, sock in tuple(self._shared.items()):
            await self._client.store_socket(name, sock)
        log.info("sockets_sent_to_supervisor", sockets=len(self._held) + len(self._shared))

    def close(self) -> None:
        _close_all(self._held)
        _close_all(self._shared)
        self._client.close()


class InProcessSocketProvider:
    """A `SocketProvider` that binds in this process, for tests and for running without a supervisor."""

    def __init__(self) -> None:
        self._held: dict[Port, socket.socket] = {}
        self._shared: dict[str, socket.socket] = {}

    async def bind(self, port: Port) -> socket.socket:
        if port not in self._held:
            self._held[port] = bind_socket(port)
        return _duplicate(self._held[port])

    async def unbind(self, port: Port) -> None:
        sock = self._held.pop(port, None)
        if sock is not None:
            sock.close()

    async def share(self, name: str, make: Callable[[], socket.socket]) -> socket.socket:
        if name not in self._shared:
            self._shared[name] = make()
        return _duplicate(self._shared[name])

    async def retain_shared(self, names: Collection[str]) -> None:
        for name in [name for name in self._shared if name not in names and not name.startswith(NODE_SOCKET_PREFIX)]:
            self._shared.pop(name).close()

    async def watch(self) -> None:
        return  # there is no supervisor to watch

    async def sync_supervisor(self) -> None:
        return

    def close(self) -> None:
        _close_all(self._held)
        _close_all(self._shared)


class PinnedNamespaces:
    """Access to the network namespaces that the worker has pinned (bind-mounted) to files."""

    def identity(self, path: Path) -> int | None:
        """Return the inode of the namespace pinned at `path`; None if none is."""
        if not namespace.is_pinned(path):
            return None
        try:
            return path.stat().st_ino
        except FileNotFoundError:
            return None

    def open_in(self, path: Path, make: Callable[[], T]) -> T:
        """Call `make` inside the namespace pinned at `path` and return its result.

        Raises:
            SwarmError: NOT_FOUND if no namespace is pinned there; PERMISSION_DENIED if this process is not root.
        """
        return namespace.open_in(path, make)


def _duplicate(sock: socket.socket) -> socket.socket:
    """Duplicate a socket.

    Raises:
        SwarmError: UNAVAILABLE if the process is out of file descriptors.
    """
    try:
        return sock.dup()
    except OSError as error:
        code, advice = _classify_error(error)
        raise SwarmError(code, f"cannot share a socket: {advice}") from error


def _classify_error(error: OSError) -> tuple[Code, str]:
    return _BIND_ERRORS.get(error.errno or 0, (Code.UNAVAILABLE, str(error)))


def _close_all(held: dict[Any, socket.socket]) -> None:
    while held:
        held.popitem()[1].close()


def bind_socket(port: Port) -> socket.socket:
    """Return a new non-blocking socket bound to `port`, listening if it is TCP.

    Raises:
        SwarmError: binding failed. The message gives the cause and the fix.
    """
    family = socket.AF_INET6 if ipaddress.ip_address(port.address).version == 6 else socket.AF_INET
    kind = socket.SOCK_STREAM if port.transport == "tcp" else socket.SOCK_DGRAM
    with contextlib.ExitStack() as undo:
        try:
            sock = undo.enter_context(socket.socket(family, kind | socket.SOCK_NONBLOCK))
            if family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
            if kind == socket.SOCK_STREAM:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            sock.bind((port.address, port.port))
            if kind == socket.SOCK_STREAM:
                sock.listen(BACKLOG)
        except OSError as error:
            code, advice = _classify_error(error)
            raise SwarmError(code, f"cannot bind {port}: {advice}") from error
        undo.pop_all()
    return sock
