"""Listing and aborting the TCP connections of a network namespace, over the sock_diag netlink interface."""

from __future__ import annotations

import errno
import os
import socket
import struct
from collections.abc import Iterator
from types import TracebackType
from typing import Final, NamedTuple, Self

from swarmpy.errors import SwarmError, precondition
from swarmpy.worker.machine.listening_ports import NETLINK_SOCK_DIAG, RESPONSE_TIMEOUT_S, SOCK_DIAG_BY_FAMILY
from swarmpy.worker.machine.netfilter.attributes import NLM_F_DUMP, NLMSG_DONE, NLMSG_ERROR, messages, netlink_request

_SOCK_DESTROY: Final = 21
_SYN_SENT: Final = 2
_OPEN_STATES: Final = sum(1 << state for state in (1, _SYN_SENT, 4, 5, 8))
"""ESTABLISHED, SYN_SENT, FIN_WAIT1, FIN_WAIT2 and CLOSE_WAIT: the states in which a program can wait for its peer."""
_REQUEST: Final = struct.Struct("=BBxxI48s")  # inet_diag_req_v2: family, protocol, states, socket ID
_ROW: Final = struct.Struct("!B3xHH16s16s28xI")  # inet_diag_msg: family, ports, addresses, inode
_TIMER: Final = struct.Struct("=3xB48xI")  # inet_diag_msg: retransmissions, milliseconds until the next one
_FIRST_SYN_TIMEOUT_S: Final = 1.0
_SOCKET_ID: Final = slice(4, 52)
_IPV4_MAPPED: Final = bytes(10) + b"\xff\xff"
_FAMILIES: Final = (socket.AF_INET, socket.AF_INET6)
_READ_BYTES: Final = 1 << 16


class TcpConnection(NamedTuple):
    """An IPv4 connection, possibly on an IPv6 socket. `identity` is the request that selects its socket."""

    local: tuple[str, int]
    peer: tuple[str, int]
    identity: bytes


class TcpSockets:
    """The TCP sockets of the network namespace in which this object was created.

    Methods raise `OSError` if the kernel does not respond.
    """

    def __init__(self) -> None:
        self._sock = socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, NETLINK_SOCK_DIAG)
        self._sock.settimeout(RESPONSE_TIMEOUT_S)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: type[BaseException] | None, error: BaseException | None, at: TracebackType | None) -> None:
        self._sock.close()

    def connections(self) -> list[TcpConnection]:
        """Return the open IPv4 connections, except those whose socket no process holds."""
        rows = (row for family in _FAMILIES for row in self._dump(family, _OPEN_STATES))
        return [connection for connection in map(_decode, rows) if connection is not None]

    def pending_connects(self, min_wait_s: float = 0.0) -> list[TcpConnection]:
        """Return the connections whose SYN has had no response for at least `min_wait_s`, which must be below 1 s."""
        rows = (row for family in _FAMILIES for row in self._dump(family, 1 << _SYN_SENT))
        waiting = (row for row in rows if not min_wait_s or _has_waited(row, min_wait_s))
        return [connection for connection in map(_decode, waiting) if connection is not None]

    def abort(self, connection: TcpConnection) -> None:
        """Close a connection. Its program gets ECONNABORTED, even from a call that is already blocked.

        Raises:
            SwarmError: FAILED_PRECONDITION if the kernel cannot do that.
        """
        self._sock.send(netlink_request(_SOCK_DESTROY, 0, connection.identity))
        _, body = next(messages(self._sock.recv(_READ_BYTES)))
        number = -struct.unpack_from("=i", body)[0]
        if number not in (0, errno.ENOENT, errno.ESTALE):  # the last two: it is closed already
            raise _abort_error(number)

    def _dump(self, family: int, states: int) -> Iterator[bytes]:
        request = _REQUEST.pack(family, socket.IPPROTO_TCP, states, b"")
        self._sock.send(netlink_request(SOCK_DIAG_BY_FAMILY, NLM_F_DUMP, request, ack=False))
        while True:
            for header, body in messages(self._sock.recv(_READ_BYTES)):
                if header.type in (NLMSG_DONE, NLMSG_ERROR):
                    return
                yield body


def _has_waited(row: bytes, wait_s: float) -> bool:
    retransmissions, remaining_ms = _TIMER.unpack_from(row)
    return bool(retransmissions or _FIRST_SYN_TIMEOUT_S - remaining_ms / 1000 >= wait_s)


def _decode(row: bytes) -> TcpConnection | None:
    family, port, peer_port, address, peer, inode = _ROW.unpack_from(row)
    if not inode or (family == socket.AF_INET6 and not peer.startswith(_IPV4_MAPPED)):
        return None
    ipv4 = slice(0, 4) if family == socket.AF_INET else slice(12, 16)
    identity = _REQUEST.pack(family, socket.IPPROTO_TCP, _OPEN_STATES, row[_SOCKET_ID])
    return TcpConnection((socket.inet_ntoa(address[ipv4]), port), (socket.inet_ntoa(peer[ipv4]), peer_port), identity)


def _abort_error(number: int) -> SwarmError:
    hint = "; use a kernel with CONFIG_INET_DIAG_DESTROY" if number == errno.EOPNOTSUPP else ""
    return precondition(f"cannot abort a TCP connection: {os.strerror(number)}{hint}")
