"""The path MTU test: UDP datagrams with the Don't Fragment bit, which the peer's worker acknowledges.

Every large datagram is followed by a small one. A size has failed only when enough small ones are acknowledged and no
large one is, so neither packet loss nor a busy peer looks like a black hole. An acknowledgment is never larger than its
datagram, so the port cannot amplify traffic.

The same port receives the notices with which a manager announces its new address.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
from collections import Counter
from collections.abc import Callable, Collection
from typing import Final

import structlog

from swarmpy.model.networking.ping import MoveNotice, PathMtu
from swarmpy.util.addresses import ECHO_PORT
from swarmpy.util.aio.cancellation import wait_readable
from swarmpy.util.clock import Clock, wait_with_timeout
from swarmpy.worker.machine.tcp_probes import address_family

PAIRS_PER_BURST: Final = 4
ACKS_FOR_FAILURE: Final = 8
BURST_TIMEOUT_S: Final = 0.5
MAX_SILENT_BURSTS: Final = 3
_REQUEST, _ACK = b"swarmpy?", b"swarmpy!"
_HEADER_BYTES: Final = len(_REQUEST) + 4  # followed by a tag, which the acknowledgment repeats
_READS_PER_WAKEUP: Final = 64
_READ_BYTES: Final = 1024
_IP_FREEBIND: Final = 15
_PMTUDISC_DO: Final = 2
_MTU_OPTIONS: Final = {socket.AF_INET: (socket.IPPROTO_IP, 10, 14), socket.AF_INET6: (socket.IPPROTO_IPV6, 23, 24)}
"""The level, and the numbers of IP_MTU_DISCOVER and IP_MTU or their IPv6 versions, which `socket` does not define."""
_IP_AND_UDP_BYTES: Final = {socket.AF_INET: 28, socket.AF_INET6: 48}
_log: Final = structlog.get_logger()


class EchoResponder:
    """Acknowledges other nodes' MTU test datagrams, and passes a manager's change of address to `on_notice`."""

    def __init__(self, on_notice: Callable[[MoveNotice], None] | None = None) -> None:
        self._on_notice = on_notice
        self._sockets: dict[str, socket.socket] = {}
        self._failed: set[str] = set()

    def listen_on(self, addresses: Collection[str]) -> None:
        """Listen on exactly these addresses. A failure to bind is logged once, and retried on each call."""
        loop = asyncio.get_running_loop()
        for address in self._sockets.keys() - addresses:
            with self._sockets.pop(address) as sock:
                loop.remove_reader(sock)
        for address in set(addresses) - self._sockets.keys():
            try:
                sock = self._sockets[address] = _bound_socket(address, ECHO_PORT)
            except OSError as error:
                if address not in self._failed:
                    _log.warning("echo_port_unavailable", address=address, port=ECHO_PORT, error=str(error))
                self._failed.add(address)
            else:
                loop.add_reader(sock, self._receive, sock)

    def close(self) -> None:
        self.listen_on(())

    def _receive(self, sock: socket.socket) -> None:
        # An OSError means that nothing is left to read, or that an acknowledgment could not be sent. The sender treats
        # a missing acknowledgment as ordinary packet loss.
        with contextlib.suppress(OSError):
            for _ in range(_READS_PER_WAKEUP):
                data, sender = sock.recvfrom(_READ_BYTES)
                if len(data) >= _HEADER_BYTES and data.startswith(_REQUEST):
                    sock.sendto(_ACK + data[len(_REQUEST) : _HEADER_BYTES], sender)
                elif self._on_notice is not None and (notice := MoveNotice.decode(data)) is not None:
                    self._on_notice(notice)


def _bound_socket(address: str, port: int) -> socket.socket:
    sock = socket.socket(address_family(address), socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    try:
        sock.setsockopt(socket.IPPROTO_IP, _IP_FREEBIND, 1)  # a mesh address is assigned before its device is up
        sock.bind((address, port))
    except OSError:
        sock.close()
        raise
    return sock


class _PeerSilentError(Exception):
    """The peer does not acknowledge even small datagrams, so the path MTU cannot be measured."""


async def measure_mtu(source: str, address: str, clock: Clock) -> PathMtu | None:
    """Return the path's MTU, or None if the peer does not acknowledge datagrams.

    Raises:
        OSError: this node cannot open a socket.
    """
    with _bound_socket(source, 0) as sock:
        level, discover, _ = _MTU_OPTIONS[sock.family]
        sock.setsockopt(level, discover, _PMTUDISC_DO)
        if sock.connect_ex((address, ECHO_PORT)):  # no route
            return None
        try:
            return await _MtuSearch(sock, clock).run()
        except _PeerSilentError:
            return None


class _MtuSearch:
    """A binary search for the largest packet that arrives. Sizes include the IP and UDP headers."""

    def __init__(self, sock: socket.socket, clock: Clock) -> None:
        self._sock = sock
        self._clock = clock
        self._smallest = _IP_AND_UDP_BYTES[sock.family] + _HEADER_BYTES
        self._acks: Counter[bytes] = Counter()  # by tag

    async def run(self) -> PathMtu:
        works, fails = self._smallest, self._expected() + 1
        size = fails - 1
        while size > works:
            if await self._arrives(size):
                works = size
            else:
                fails = size
            # An ICMP "fragmentation needed" from a router lowers the kernel's path MTU, which is then the best size to
            # try.
            size = expected if works < (expected := self._expected()) < fails else (works + min(fails, expected)) // 2
        return PathMtu(largest=works, expected=self._expected())

    def _expected(self) -> int:
        level, _, mtu = _MTU_OPTIONS[self._sock.family]
        return min(self._sock.getsockopt(level, mtu), 65535)

    async def _arrives(self, size: int) -> bool:
        large, small = (2 * size).to_bytes(4), (2 * size + 1).to_bytes(4)
        silent_bursts = 0
        while not self._acks[large] and self._acks[small] < ACKS_FOR_FAILURE:
            before = self._acks[small]
            for _ in range(PAIRS_PER_BURST):
                self._send(_REQUEST + large + bytes(size - self._smallest))
                self._send(_REQUEST + small)
            awaited = {large: 1, small: before + PAIRS_PER_BURST}
            await wait_with_timeout(self._clock, BURST_TIMEOUT_S, self._receive_until_any(awaited))
            silent_bursts = 0 if self._acks[large] or self._acks[small] > before else silent_bursts + 1
            if silent_bursts == MAX_SILENT_BURSTS:
                raise _PeerSilentError
        return self._acks[large] > 0

    def _send(self, datagram: bytes) -> None:
        with contextlib.suppress(OSError):  # a send error (too large, refused, no route) counts as a lost datagram
            self._sock.send(datagram)

    async def _receive_until_any(self, awaited: dict[bytes, int]) -> None:
        while all(self._acks[tag] < count for tag, count in awaited.items()):
            await wait_readable(self._sock.fileno())
            with contextlib.suppress(OSError):  # an ICMP error about an earlier datagram
                if (tag := self._sock.recv(_HEADER_BYTES).removeprefix(_ACK)) in awaited:
                    self._acks[tag] += 1
