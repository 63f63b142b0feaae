"""Listening sockets that the supervisor holds for the data plane, so that they survive its restarts.

A socket that no data plane claims for a while is closed, because clients would hang in its backlog.
"""

from __future__ import annotations

import contextlib
import errno
import os
import socket

from swarmpy.daemon.handover import UNCLAIMED_TIMEOUT_S
from swarmpy.daemon.node_address import address_family, canonical_address
from swarmpy.linux.json_lines import log_line
from swarmpy.linux.json_request import Request, RequestError

TYPE_CHECKING = False  # `typing` itself is not imported at run time: it costs memory here
if TYPE_CHECKING:
    from collections.abc import Iterator

    from swarmpy.linux.epoll_loop import Loop

BACKLOG = 4096
UDP_BUFFER_BYTES = 4 << 20
_SO_RCVBUFFORCE, _IP_FREEBIND = 33, 15  # not named by the socket module
_LISTENING = "0A"  # TCP_LISTEN in /proc/net/tcp
_WILDCARD_ADDRESSES = frozenset(("0.0.0.0", "::"))
_SOCKET_TYPES = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}

BindKey = tuple[str, str, int]  # transport, canonical address, port


class BoundSocketRegistry:
    """The bound sockets that the supervisor holds for the data plane.

    This class handles the `bind`, `unbind` and `give` requests. A repeated `bind` returns the same socket until
    `unbind` is called.
    """

    def __init__(self, loop: Loop) -> None:
        self._loop = loop
        self._sockets: dict[BindKey, socket.socket] = {}
        self._unclaimed: dict[BindKey, float] = {}  # when to close each socket that no data plane has claimed

    def bind(self, request: Request, mesh_addr: str = "") -> None:
        """Reply with a copy of the requested socket, binding it first if necessary.

        `mesh_addr` is the node's WireGuard address. Binding to it is allowed before any interface has that address,
        because after a reboot the worker assigns it only a moment later.
        """
        key = _parse_key(request)
        sock = self._sockets.get(key)
        if sock is None:
            sock = self._sockets[key] = self._bind_replacing_conflicts(key, is_expected=key[1] == mesh_addr)
        self._unclaimed.pop(key, None)
        request.respond({"ok": True}, [sock.fileno()])

    def _bind_replacing_conflicts(self, key: BindKey, *, is_expected: bool) -> socket.socket:
        """Bind a new socket, closing conflicting ones that the current data plane has not claimed."""
        try:
            return _bind(*key, is_expected=is_expected)
        except RequestError as bind_failure:
            conflicting = [held for held in self._sockets if _conflicts(held, key)]
            if bind_failure.code != "in_use" or not conflicting or not self._unclaimed.keys() >= {*conflicting}:
                raise
            if key[1] in _WILDCARD_ADDRESSES and self._is_shared(key):
                raise  # keep our sockets: closing them would not help, because another program also has the port
        for held in conflicting:
            self._close(held)
        return _bind(*key, is_expected=is_expected)

    def _is_shared(self, key: BindKey) -> bool:
        """Return whether another program has bound the same port on any address."""
        transport, _, port = key
        ours = {os.fstat(sock.fileno()).st_ino for sock in self._sockets.values()}
        return any(inode not in ours for inode in _socket_inodes(transport, port))

    def unbind(self, request: Request) -> None:
        """Close the supervisor's copy of a socket. The port is free once the client has closed its copies too."""
        request.respond_ok(held=self._close(_parse_key(request)))

    def receive(self, request: Request) -> None:
        """Store a socket that the data plane sends.

        After a supervisor crash, this is how the new supervisor gets back the sockets that the old one held.
        """
        key = _parse_key(request)
        sock = socket.socket(fileno=request.take_fd())
        try:
            _check_received_socket(sock, key)
        except RequestError:
            sock.close()
            raise
        if key in self._sockets:
            sock.close()
        else:
            sock.setblocking(False)
            self._sockets[key] = sock
        self._unclaimed.pop(key, None)
        request.respond_ok()

    def mark_all_unclaimed(self) -> None:
        """Mark all sockets as unclaimed. The next data plane has `UNCLAIMED_TIMEOUT_S` to claim those it needs."""
        due_s = self._loop.monotonic() + UNCLAIMED_TIMEOUT_S
        for key in self._sockets:
            self._unclaimed.setdefault(key, due_s)
        self._loop.call_later(UNCLAIMED_TIMEOUT_S, self._close_unclaimed)

    def _close_unclaimed(self) -> None:
        due = [key for key, due_s in self._unclaimed.items() if due_s <= self._loop.monotonic()]
        for key in due:
            self._close(key)
        if due:
            log_line(f"swarmpyd: closed {len(due)} port(s) that no data plane claimed within {UNCLAIMED_TIMEOUT_S:g} s")

    def _close(self, key: BindKey) -> bool:
        self._unclaimed.pop(key, None)
        sock = self._sockets.pop(key, None)
        if sock is not None:
            sock.close()
        return sock is not None

    def detach_all(self) -> dict[str, int]:
        """Remove and return all sockets by name, for the next supervisor's `inherit`; the caller owns them."""
        detached = {"/".join(map(str, key)): sock.detach() for key, sock in self._sockets.items()}
        self._sockets.clear()
        return detached

    def inherit(self, name: str, fd: int) -> None:
        """Store a socket handed over by the previous supervisor."""
        transport, address, port = name.split("/")
        self._sockets[transport, address, int(port)] = socket.socket(fileno=fd)

    def close(self) -> None:
        """Close every socket held."""
        for key in tuple(self._sockets):
            self._close(key)

    def __len__(self) -> int:
        return len(self._sockets)


def _parse_key(request: Request) -> BindKey:
    transport = request.get_str("transport", longest=8)
    address = request.get_str("address", longest=64)
    port = request.get_int("port", minimum=1, maximum=65535)
    if transport not in _SOCKET_TYPES:
        raise RequestError("invalid", f"the transport {transport!r} is neither tcp nor udp")
    if address_family(address) is None:
        raise RequestError("invalid", f"{address!r} is not an IP address")
    return transport, canonical_address(address), port


def _bind(transport: str, address: str, port: int, *, is_expected: bool) -> socket.socket:
    """Bind a socket. With `is_expected`, the bind succeeds even if the address is not on an interface yet."""
    family = address_family(address)
    assert family is not None, "the key was checked"
    try:
        sock = socket.socket(family, _SOCKET_TYPES[transport] | socket.SOCK_NONBLOCK)
    except OSError as error:
        raise _bind_error(error, transport, address, port) from error
    try:
        if family == socket.AF_INET6:
            sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        if transport == "tcp":
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if is_expected:
            sock.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)
        sock.bind((address, port))
        if transport == "tcp":
            sock.listen(BACKLOG)
        else:
            _enlarge_receive_buffer(sock)
    except OSError as error:
        sock.close()
        raise _bind_error(error, transport, address, port) from error
    return sock


def _conflicts(key: BindKey, other: BindKey) -> bool:
    """Return whether two bindings conflict because they share a port and one has the wildcard address."""
    bindings = [(transport, port, address_family(address)) for transport, address, port in (key, other)]
    return bindings[0] == bindings[1] and not _WILDCARD_ADDRESSES.isdisjoint((key[1], other[1]))


def _socket_inodes(transport: str, port: int) -> Iterator[int]:
    """Yield the inode of each socket bound to `port` on any address; for TCP, only listening sockets."""
    for table in (f"/proc/self/net/{transport}", f"/proc/self/net/{transport}6"):
        with contextlib.suppress(FileNotFoundError), open(table, encoding="ascii") as rows:
            next(rows)
            for row in rows:
                _, local, _, state, *_, inode = row.split()[:10]
                if transport == "tcp" and state != _LISTENING:
                    break  # listening sockets come first, and there may be many connections
                if int(local.rpartition(":")[2], 16) == port:
                    yield int(inode)


def _enlarge_receive_buffer(sock: socket.socket) -> None:
    """Enlarge the receive buffer, beyond the system limit if permitted, so that bursts are not dropped."""
    try:
        sock.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, UDP_BUFFER_BYTES)
    except OSError:
        with contextlib.suppress(OSError):
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, UDP_BUFFER_BYTES)


def _check_received_socket(sock: socket.socket, key: BindKey) -> None:
    transport, address, port = key
    try:
        name = sock.getsockname()
        is_match = sock.type == _SOCKET_TYPES[transport] and (canonical_address(str(name[0])), name[1]) == (
            address,
            port,
        )
        if is_match and transport == "tcp":
            is_match = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN) == 1
    except (OSError, IndexError) as error:
        raise RequestError("invalid", f"the received descriptor is not a bound socket: {error}") from error
    if not is_match:
        raise RequestError("invalid", f"the received socket is not the {transport} socket of {address} port {port}")


def _bind_error(error: OSError, transport: str, address: str, port: int) -> RequestError:
    where = f"port {port} on {address}"
    match error.errno:
        case errno.EADDRINUSE:
            return RequestError("in_use", f"{where} is used by another program ({transport})")
        case errno.EACCES | errno.EPERM:
            return RequestError(
                "denied", f"{where} may not be bound: ports below 1024 need root or CAP_NET_BIND_SERVICE"
            )
        case errno.EADDRNOTAVAIL:
            return RequestError("unavailable", f"{where} cannot be bound: the address is not on this machine")
        case number:
            return RequestError("unavailable", f"{where} cannot be bound: {os.strerror(number or 0).lower()}")
