"""TCP probes that find out which tasks accept connections, because DNAT cannot fail over to another backend.

Each task is probed before it is added to the DNAT rules, so clients never hit one that is not listening yet. After
that, one task per machine is probed each second, in rotation, and less often in large clusters. If a probe times out,
all tasks on that machine count as down until they respond again. The ready tasks of a machine that gets no traffic from
this node are not probed: the first packet to it ends that.

A UDP port cannot be probed without sending data to the task. The task's own node checks that it listens (see
`health.checks`), so here it is enough that the task's machine responds to a TCP probe of the same port, even with a
reset.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import errno
import itertools
import select
import socket
from collections.abc import Awaitable, Callable, Container, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from swarmpy.model.networking.endpoints import Transport
from swarmpy.util.aio.cancellation import wait_readable
from swarmpy.util.clock import Clock, wait_with_timeout
from swarmpy.worker.machine.tcp_probes import hide_handshake


class PortAddress(NamedTuple):
    """An address, port and transport."""

    address: str
    port: int
    transport: Transport = Transport.TCP


PROBE_INTERVAL_S: Final = 1.0
FIRST_RETRY_S: Final = 0.05
PROBE_TIMEOUT_S: Final = 1.0
MAX_CONCURRENT_PROBES: Final = 256
HOSTS_PER_SECOND: Final = 20


class TcpProbeResult(enum.Enum):
    """The result of a probe. REFUSED means that the machine is up but the task is not listening; NONE, no response."""

    ACCEPTED = enum.auto()
    REFUSED = enum.auto()
    NONE = enum.auto()


_RESULT_BY_ERRNO: Final = {0: TcpProbeResult.ACCEPTED, errno.ECONNREFUSED: TcpProbeResult.REFUSED}
_READY_RESULTS: Final = {
    Transport.TCP: {TcpProbeResult.ACCEPTED},
    Transport.UDP: {TcpProbeResult.ACCEPTED, TcpProbeResult.REFUSED},
}
ProbeFunction = Callable[[Sequence[PortAddress]], Awaitable[Mapping[PortAddress, TcpProbeResult]]]


class BackendLivenessProber:
    """Probes the backends of published ports. `ready` holds those that respond, which DNAT may use."""

    def __init__(self, probe: ProbeFunction, clock: Clock, on_changed: Callable[[], None]) -> None:
        """Create the prober.

        Args:
            on_changed: called whenever a probe result changes `ready`.
        """
        self._probe = probe
        self._clock = clock
        self._on_changed = on_changed
        self._backends: frozenset[PortAddress] = frozenset()
        self._wake = asyncio.Event()
        self._round = 0
        self._idle_hosts: Callable[[], Container[str]] = frozenset
        self._unresponsive: set[str] = set()  # addresses of unresponsive machines
        self.ready: frozenset[PortAddress] = frozenset()

    def follow_idle_hosts(self, idle_hosts: Callable[[], Container[str]]) -> None:
        """Take the addresses that get no traffic from `idle_hosts`, which replaces that of an earlier membership."""
        self._idle_hosts = idle_hosts

    def set_backends(self, addresses: frozenset[PortAddress]) -> None:
        """Set the full list of backends to probe."""
        if addresses - self._backends:
            self._wake.set()
        self._backends = addresses
        self.ready &= addresses

    async def run(self) -> None:
        """Probe until cancelled."""
        pause_s, checks, next_s = FIRST_RETRY_S, 0, self._clock.monotonic() + PROBE_INTERVAL_S
        while True:
            if not self._backends:
                await self._wake.wait()
            if self._wake.is_set():
                self._wake.clear()
                pause_s = FIRST_RETRY_S
            self._round += 1
            missing = self._backends - self.ready
            unresponsive = {backend for backend in missing if backend.address in self._unresponsive}
            due = {*(missing - unresponsive), *one_per_host(unresponsive, self._round)}
            if self._clock.monotonic() >= next_s:
                # Rotate through each host's ready tasks with a separate counter. `_round` can advance by several steps
                # between two checks, and so could select the same tasks every time.
                checks += 1
                idle = self._idle_hosts()
                watched = one_per_host((backend for backend in self.ready if backend.address not in idle), checks)
                next_s = self._clock.monotonic() + PROBE_INTERVAL_S * max(1.0, len(watched) / HOSTS_PER_SECOND)
                due.update(watched)
            await self._probe_all(sorted(due))
            if self._backends <= self.ready:
                pause_s = PROBE_INTERVAL_S
            await wait_with_timeout(self._clock, pause_s, self._wake.wait())
            pause_s = min(2 * pause_s, PROBE_INTERVAL_S)

    async def _probe_all(self, backends: list[PortAddress]) -> None:
        for start in range(0, len(backends), MAX_CONCURRENT_PROBES):
            self._record_results(await self._probe(backends[start : start + MAX_CONCURRENT_PROBES]))

    def _record_results(self, results: Mapping[PortAddress, TcpProbeResult]) -> None:
        before = self.ready
        there = {backend for backend, result in results.items() if result in _READY_RESULTS[backend.transport]}
        unresponsive = {backend.address for backend, result in results.items() if result is TcpProbeResult.NONE}
        self._unresponsive = (self._unresponsive - {backend.address for backend in results}) | unresponsive
        kept = {backend for backend in self.ready if backend not in results and backend.address not in unresponsive}
        self.ready = frozenset((kept | there) & self._backends)
        if self.ready != before:
            self._on_changed()


def one_per_host(backends: Iterable[PortAddress], round_number: int) -> list[PortAddress]:
    """Return one backend per address, rotating through them as `round_number` increases."""
    rows = itertools.groupby(sorted(backends), key=lambda backend: backend.address)
    return [there[round_number % len(there)] for _, there in ((address, [*group]) for address, group in rows)]


async def probe_ports(
    backends: Sequence[PortAddress],
    *,
    source: str,
    clock: Clock,
    open_socket: Callable[[PortAddress], socket.socket] = lambda _: probe_socket(),
) -> dict[PortAddress, TcpProbeResult]:
    """Probe whether these ports are listening. The handshake is never completed, so the task does not notice.

    Args:
        source: the source address for probes to other machines; empty to let the kernel choose.
        open_socket: returns the `probe_socket` for a backend, which may be in another network namespace.
    """
    results = dict.fromkeys(backends, TcpProbeResult.NONE)
    waiting: dict[int, tuple[socket.socket, PortAddress]] = {}
    with select.epoll() as ready:

        async def collect() -> None:
            while waiting:
                await wait_readable(ready.fileno())
                for descriptor, _ in ready.poll(0):
                    sock, backend = waiting.pop(descriptor)
                    error = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
                    sock.close()
                    results[backend] = _RESULT_BY_ERRNO.get(error, TcpProbeResult.NONE)

        try:
            for backend in backends:
                sock = open_socket(backend)
                waiting[sock.fileno()] = sock, backend
                if _start_connect(sock, backend, source):
                    ready.register(sock, select.EPOLLOUT)
                else:
                    del waiting[sock.fileno()]
                    sock.close()
            await wait_with_timeout(clock, PROBE_TIMEOUT_S, collect())
        finally:
            for sock, _ in waiting.values():
                sock.close()
    return results


def probe_socket() -> socket.socket:
    return socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)


def _start_connect(sock: socket.socket, backend: PortAddress, source: str) -> bool:
    """Start a non-blocking connect. Its result is the socket's SO_ERROR once it becomes writable.

    Return False if it fails immediately, because the source address is gone or there is no route. Such a socket would
    look connected: writable and without an error.
    """
    hide_handshake(sock)
    with contextlib.suppress(OSError):
        if source and not backend.address.startswith("127."):
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_BIND_ADDRESS_NO_PORT, 1)
            sock.bind((source, 0))
        return sock.connect_ex((backend.address, backend.port)) in (0, errno.EINPROGRESS)
    return False
