"""TCP probes that find out which tasks accept connections, because DNAT cannot fail over to another backend.

Each task is probed before it is added to the DNAT rules, so clients never hit one that is not listening yet. After
that, one task per machine is probed each second, in rotation, and less often in large clusters. If a probe times out,
all tasks on that machine count as down until they respond again.

A UDP port cannot be probed without sending the task data. It is ready once it listens (see `health.checks`), so here it
is enough that its machine responds to a TCP probe of the same port, even with a reset.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import errno
import itertools
import select
import socket
import struct
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Final, NamedTuple

from swarmpy.clock import Clock, wait_at_most
from swarmpy.model.endpoints import Transport


class Place(NamedTuple):
    """An address, port and transport."""

    address: str
    port: int
    transport: Transport = Transport.TCP


LOOK_S: Final = 1.0
FIRST_RETRY_S: Final = 0.05
PATIENCE_S: Final = 1.0
AT_ONCE: Final = 256
MACHINES_A_SECOND: Final = 20
_RESET: Final = struct.pack("ii", 1, 0)  # SO_LINGER: on, 0 s


class TcpProbeResult(enum.Enum):
    """The result of a probe. REFUSED means that the machine is up but the task is not listening; NONE, no response."""

    ACCEPTED = enum.auto()
    REFUSED = enum.auto()
    NONE = enum.auto()


_ANSWERS: Final = {0: TcpProbeResult.ACCEPTED, errno.ECONNREFUSED: TcpProbeResult.REFUSED}
_GOOD: Final = {
    Transport.TCP: {TcpProbeResult.ACCEPTED},
    Transport.UDP: {TcpProbeResult.ACCEPTED, TcpProbeResult.REFUSED},
}
Ask = Callable[[Sequence[Place]], Awaitable[Mapping[Place, TcpProbeResult]]]


class TaskLiveness:
    """Probes the wanted backends. `ready` holds those that DNAT may use."""

    def __init__(self, ask: Ask, clock: Clock, on_changed: Callable[[], None]) -> None:
        """Create the prober.

        Args:
            on_changed: called whenever a probe result changes `ready`.
        """
        self._ask = ask
        self._clock = clock
        self._on_changed = on_changed
        self._wanted: frozenset[Place] = frozenset()
        self._wake = asyncio.Event()
        self._turn = 0
        self._silent: set[str] = set()  # addresses of unresponsive machines
        self.ready: frozenset[Place] = frozenset()

    def want(self, places: frozenset[Place]) -> None:
        """Set the full list of backends to probe."""
        if places - self._wanted:
            self._wake.set()
        self._wanted = places
        self.ready &= places

    async def run(self) -> None:
        """Probe until cancelled."""
        pause_s, looks, next_s = FIRST_RETRY_S, 0, self._clock.monotonic() + LOOK_S
        while True:
            if not self._wanted:
                await self._wake.wait()
            if self._wake.is_set():
                self._wake.clear()
                pause_s = FIRST_RETRY_S
            self._turn += 1
            missing = self._wanted - self.ready
            silent = {place for place in missing if place.address in self._silent}
            due = {*(missing - silent), *one_of_each(silent, self._turn)}
            if self._clock.monotonic() >= next_s:
                looks += 1  # separate from `_turn`, which could select the same tasks every time
                watched = one_of_each(self.ready, looks)
                next_s = self._clock.monotonic() + LOOK_S * max(1.0, len(watched) / MACHINES_A_SECOND)
                due.update(watched)
            await self._ask_at(sorted(due))
            if self._wanted <= self.ready:
                pause_s = LOOK_S
            await wait_at_most(self._clock, pause_s, self._wake.wait())
            pause_s = min(2 * pause_s, LOOK_S)

    async def _ask_at(self, places: list[Place]) -> None:
        for start in range(0, len(places), AT_ONCE):
            self._take(await self._ask(places[start : start + AT_ONCE]))

    def _take(self, answers: Mapping[Place, TcpProbeResult]) -> None:
        before = self.ready
        there = {place for place, answer in answers.items() if answer in _GOOD[place.transport]}
        silent = {place.address for place, answer in answers.items() if answer is TcpProbeResult.NONE}
        self._silent = (self._silent - {place.address for place in answers}) | silent
        kept = {place for place in self.ready if place not in answers and place.address not in silent}
        self.ready = frozenset((kept | there) & self._wanted)
        if self.ready != before:
            self._on_changed()


def one_of_each(places: Iterable[Place], turn: int) -> list[Place]:
    """Return one backend per address, rotating through them as `turn` increases."""
    rows = itertools.groupby(sorted(places), key=lambda place: place.address)
    return [there[turn % len(there)] for _, there in ((address, [*group]) for address, group in rows)]


async def ask(places: Sequence[Place], *, source: str, clock: Clock) -> dict[Place, TcpProbeResult]:
    """Probe whether these ports are listening. The handshake is never completed, so the task does not notice.

    Args:
        source: the source address for probes to other machines.
    """
    answers = dict.fromkeys(places, TcpProbeResult.NONE)
    waiting: dict[int, tuple[socket.socket, Place]] = {}
    with select.epoll() as ready:

        async def collect() -> None:
            while waiting:
                await _readable(ready.fileno())
                for descriptor, _ in ready.poll(0):
                    sock, place = waiting.pop(descriptor)
                    error = sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
                    sock.close()
                    answers[place] = _ANSWERS.get(error, TcpProbeResult.NONE)

        try:
            for place in places:
                sock = socket.socket(socket.AF_INET, socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
                waiting[sock.fileno()] = sock, place
                if _begin(sock, place, source):
                    ready.register(sock, select.EPOLLOUT)
                else:
                    del waiting[sock.fileno()]
                    sock.close()
            await wait_at_most(clock, PATIENCE_S, collect())
        finally:
            for sock, _ in waiting.values():
                sock.close()
    return answers


def _begin(sock: socket.socket, place: Place, source: str) -> bool:
    """Start a non-blocking connect. Its result is the socket's SO_ERROR once it becomes writable.

    Return False if it fails immediately, because the source address is gone or there is no route. Such a socket would
    look connected: writable and without an error.
    """
    # Delay the handshake's final ACK, so that the probe is reset before the task sees a connection.
    sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 0)
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET)
    with contextlib.suppress(OSError):
        if not place.address.startswith("127."):
            sock.setsockopt(socket.IPPROTO_IP, socket.IP_BIND_ADDRESS_NO_PORT, 1)
            sock.bind((source, 0))
        return sock.connect_ex((place.address, place.port)) in (0, errno.EINPROGRESS)
    return False


async def _readable(descriptor: int) -> None:
    loop = asyncio.get_running_loop()
    event = asyncio.Event()
    loop.add_reader(descriptor, event.set)
    try:
        await event.wait()
    finally:
        loop.remove_reader(descriptor)
