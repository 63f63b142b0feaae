"""TCP probes of a network path. A probe is a SYN, which the remote kernel answers with a reset or a SYN-ACK."""

from __future__ import annotations

import contextlib
import errno
import select
import socket
import struct
from collections.abc import Awaitable, Callable
from typing import Final

from swarmpy.util.aio.cancellation import wait_readable
from swarmpy.util.clock import Clock, wait_with_timeout

CLOSED_TASK_PORT: Final = 1
"""The port to probe on a task's address. The kernel resets a connection to a closed port even if the task is busy."""
SERIES_PROBES: Final = 13
"""The number of probes in a series.

Even with 10 % packet loss in each direction, only one series in two billion loses all its probes.
"""
SERIES_S: Final = 3.0
LAST_ANSWER_S: Final = 1.0
PROBE_TTL: Final = 200
"""Tells probes from traffic. Other packets start at 64, 128 or 255, and do not pass enough routers to get here."""
_RESET: Final = struct.pack("ii", 1, 0)  # SO_LINGER: on, 0 s
_SEGMENTS_IN: Final = slice(140, 144)  # `tcpi_segs_in` in `struct tcp_info`
_LOCAL_ERRORS: Final = frozenset({errno.EADDRNOTAVAIL, errno.EADDRINUSE, errno.ENOBUFS, errno.ENOMEM, errno.EAGAIN})


def hide_handshake(sock: socket.socket) -> None:
    """Delay the handshake's final ACK, so that a probe is reset before a listening program sees a connection.

    This also marks the socket's packets, so that they do not count as traffic to a peer.
    """
    sock.setsockopt(socket.IPPROTO_IP, socket.IP_TTL, PROBE_TTL)
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)


def address_family(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def open_probe_socket(source: str, port: int = 0) -> socket.socket:
    """Return a non-blocking socket for probes from the address `source`. Several sockets may share the local `port`.

    Raises:
        OSError: this node does not have the address, or has no file descriptor left.
    """
    sock = socket.socket(address_family(source), socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    try:
        hide_handshake(sock)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind((source, port))
    except OSError:
        sock.close()
        raise
    return sock


def send_probe(sock: socket.socket, address: str, port: int) -> bool:
    """Send a SYN. Return False if there is no route to the peer, which counts as a lost probe.

    Raises:
        OSError: this node lacks the resources.
    """
    error = sock.connect_ex((address, port))
    if error in _LOCAL_ERRORS:
        raise OSError(error, errno.errorcode[error])
    return error == errno.EINPROGRESS


def was_answered(sock: socket.socket) -> bool:
    """Return whether a probe that has ended got a reset, or a SYN-ACK from a program that listens on the port.

    This counts the received TCP segments instead of checking the error code. A firewall's ICMP rejection, which is sent
    only once a second, gives ECONNREFUSED just as a reset does.
    """
    return any(sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _SEGMENTS_IN.stop)[_SEGMENTS_IN])


def start_probe(source: str, address: str, port: int) -> socket.socket:
    """Return a new socket that has sent a probe. Raises OSError if this node cannot send it."""
    sock = open_probe_socket(source)
    try:
        send_probe(sock, address, port)
    except OSError:
        sock.close()
        raise
    return sock


async def probe_until_answered(
    start: Callable[[int], Awaitable[socket.socket | None]], count: int, clock: Clock
) -> bool | None:
    """Send up to `count` probes, spread over `SERIES_S`, and return whether any is answered. Stop at the first answer.

    Args:
        start: sends the probe with this number, and returns its socket. If `start` returns None, this function returns
            None.
    """
    sockets: list[socket.socket] = []
    with select.epoll() as poller, contextlib.ExitStack() as stack:

        async def wait_for_answer() -> None:
            while not any(map(was_answered, sockets)):
                await wait_readable(poller.fileno())
                poller.poll(0)

        for number in range(count):
            if (sock := await start(number)) is None:
                return None
            sockets.append(stack.enter_context(sock))
            poller.register(sock, select.EPOLLOUT | select.EPOLLET)
            await wait_with_timeout(clock, SERIES_S / count if number < count - 1 else LAST_ANSWER_S, wait_for_answer())
            if any(map(was_answered, sockets)):
                return True
    return False
