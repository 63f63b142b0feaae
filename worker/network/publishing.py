"""Has the kernel balance published ports, in place of the data plane (`swarmpyd --publish-driver`).

The balancer listens on all of them all the same. So what the kernel cannot do falls to it by itself: ports by HTTP or
with the PROXY protocol, those without a task that answers, for which connections wait there, and all ports while the
kernel's table is not in force. A port that the balancer cannot have is another program's: the kernel leaves it alone,
and so it does with any port until the balancer has tried to have it.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import AddressValueError, IPv4Address
from typing import Final, Protocol

import structlog

from swarmpy.clock import Clock, wait_at_most
from swarmpy.errors import Code, SwarmError
from swarmpy.model.endpoints import AppProtocol, EndpointsUpdate, PublishMode, ServicePort, TargetPort, backends_for
from swarmpy.worker.dataplane.endpoints import EndpointTable
from swarmpy.worker.dataplane.proxy.pool import backend_address
from swarmpy.worker.network.task_liveness import Ask, Place, TaskLiveness

AGAIN_S: Final = 1.0
LOOK_S: Final = 0.1
LONGEST_LOOK_S: Final = 2.0
WATCHED_S: Final = 600.0
"""How long a withdrawn task's connections are looked after: some drain timeout, and never those of a lost machine."""
_log = structlog.get_logger()


@dataclass(frozen=True, order=True, slots=True)
class Way:
    """One backend of a published port: where clients connect, where the task is reached, and which task it is."""

    entry: Place
    target: Place
    task_id: str


class Kernel(Protocol):
    """Who changes the kernel's table."""

    async def lead(self, ways: Mapping[Place, tuple[Place, ...]]) -> None:
        """Make these the published ports, with the backends of each."""

    async def connected(self, ways: Iterable[Way]) -> frozenset[Way]:
        """Return those of the ways by which there are connections."""


class Record(Protocol):
    """What outlives this process of the ways that are led (`records.WayRecord`)."""

    def read(self) -> frozenset[Way]: ...
    def write(self, ways: frozenset[Way]) -> None: ...


class Publishing:
    """What the cluster's endpoints are to the kernel's published ports of this node.

    `applied` is the endpoints' revision up to which the table follows, and `busy` the withdrawn tasks to which
    connections are led still.
    """

    def __init__(
        self,
        published_on: Sequence[str],
        clock: Clock,
        ask: Ask,
        record: Record,
    ) -> None:
        """
        Args:
            published_on: the addresses of ports that name none.
            ask: tells which tasks take connections.
            record: by which ways a former worker had connections led, and the next one may find them.
        """
        self._published_on = published_on
        self._clock = clock
        self._wake = asyncio.Event()
        self._liveness = TaskLiveness(ask, clock, self._wake.set)
        self._record = record
        self._watched: dict[Way, float] = {}
        self._in_force = record.read()
        self._left_out: frozenset[Place] = frozenset()
        self._is_fresh = True
        self._problem = ""
        self.reset(_nobody_waits)

    def reset(self, on_applied: Callable[[], None]) -> None:
        """Begin anew, as in another cluster: what is in force stays until the first complete update.

        Args:
            on_applied: called whenever `applied` or `busy` has changed, but for calls of `take`.
        """
        self._on_applied = on_applied
        self._table = EndpointTable()
        self._known: dict[str, frozenset[Way]] = {}  # by service: there may be thousands of which one changes
        self._is_known = False
        self._opened = 0
        self._since: dict[Place, int] = {}
        self.applied = 0
        self.busy: frozenset[str] = frozenset()

    def take(self, update: EndpointsUpdate) -> None:
        """Take over an update; `applied` follows."""
        change = self._table.apply(update)
        for service_id in change.changed | change.removed if change is not None else ():
            self._known[service_id] = ways(self._table, service_id, self._published_on)
            if not self._known[service_id]:
                del self._known[service_id]
        self._is_known = self._is_known or update.complete
        self._wake.set()

    def leave_out(self, ports: frozenset[Place]) -> None:
        """Lead all ports but these, which other programs have."""
        if ports != self._left_out:
            self._left_out = ports
            self._wake.set()

    def opened(self, revision: int) -> None:
        """Lead ports of the endpoints up to this revision: the balancer has opened them, or said why it cannot."""
        if revision != self._opened:
            self._opened = revision
            self._wake.set()

    def repeat(self) -> None:
        """Set everything anew: the table has been opened again, and may be another worker's."""
        self._is_fresh = True
        self._wake.set()

    async def run(self, kernel: Kernel) -> None:
        """Follow until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._liveness.run())
            group.create_task(self._follow(kernel))

    async def _follow(self, kernel: Kernel) -> None:
        while True:
            await self._until_due()
            self._wake.clear()
            if self._is_known and not await self._round(kernel):
                await wait_at_most(self._clock, AGAIN_S, self._wake.wait())
                self._wake.set()

    async def _until_due(self) -> None:
        """Return when there is something new, or when it is time to look at connections."""
        if not self._watched:
            await self._wake.wait()
            return
        age_s = self._clock.monotonic() - max(self._watched.values())
        await wait_at_most(self._clock, min(LONGEST_LOOK_S, max(LOOK_S, age_s / 20)), self._wake.wait())

    async def _round(self, kernel: Kernel) -> bool:
        """Bring the table to what is known now, and look who is connected to what it leads to no more."""
        table, revision = self._table, self._table.revision
        known = frozenset[Way]().union(*self._known.values())
        wanted = self._choose(known, revision)
        try:
            if wanted != self._in_force or self._is_fresh:
                self._record.write(self._in_force.union(wanted, self._watched))
                await kernel.lead(grouped(wanted))
                self._is_fresh = False
                now_s = self._clock.monotonic()
                self._watched.update(dict.fromkeys(self._in_force - wanted, now_s))
                self._in_force = wanted
            for way in wanted:
                self._watched.pop(way, None)
            connected = await kernel.connected(self._watched) if self._watched else frozenset[Way]()
        except SwarmError as error:
            if error.message != self._problem and error.code is not Code.UNAVAILABLE:  # then who opens it says why
                _log.warning("published ports are left to the balancer", why=error.message)
            self._problem = error.message
            self._is_fresh = True
            if not self._in_force:  # nothing is led, so nothing is to be withdrawn
                self._tell(revision, frozenset())
            return False
        self._problem = ""
        earliest_s = self._clock.monotonic() - WATCHED_S
        self._watched = {way: at_s for way, at_s in self._watched.items() if way in connected and at_s > earliest_s}
        if table is self._table:
            ready = {way.task_id for way in known}
            self._tell(revision, frozenset(way.task_id for way in self._watched if way.task_id not in ready))
        return True

    def _choose(self, known: frozenset[Way], revision: int) -> frozenset[Way]:
        """Return the ways that the kernel is to lead: ports that nobody else has, and tasks that answer."""
        entries = {way.entry for way in known}
        self._since = {entry: self._since.get(entry, revision) for entry in entries}
        free = {entry for entry in entries - self._left_out if self._since[entry] <= self._opened}
        self._liveness.want(frozenset(way.target for way in known if way.entry in free))
        return frozenset(way for way in known if way.entry in free and way.target in self._liveness.ready)

    def _tell(self, revision: int, busy: frozenset[str]) -> None:
        if (revision, busy) != (self.applied, self.busy):
            self.applied, self.busy = revision, busy
            self._on_applied()


def ways(table: EndpointTable, service_id: str, published_on: Sequence[str]) -> frozenset[Way]:
    """Return what the kernel can lead of a service: plain ports of mode ingress, to the tasks that serve them."""
    service = table.services.get(service_id)
    found: set[Way] = set()
    for port in filter(_is_plain, service.ports if service is not None else ()):
        addresses = filter(_is_ipv4, [port.address] if port.address else published_on)
        entries = [Place(address, port.published, port.transport) for address in addresses]
        for backend in backends_for(table.backends(service_id), TargetPort(port.target, port.transport)):
            target = backend_address(backend, port.target, port.transport)
            if target is not None and _is_ipv4(target[0]):
                found.update(Way(entry, Place(*target, port.transport), backend.task_id) for entry in entries)
    return frozenset(found)


def grouped(found: Iterable[Way]) -> dict[Place, tuple[Place, ...]]:
    """Return the backends of each published port."""
    ports: defaultdict[Place, list[Place]] = defaultdict(list)
    for way in sorted(found):
        ports[way.entry].append(way.target)
    return {entry: tuple(targets) for entry, targets in ports.items()}


def _is_plain(port: ServicePort) -> bool:
    return (
        bool(port.published)
        and port.mode is PublishMode.INGRESS
        and port.app_protocol is AppProtocol.TCP
        and not port.proxy_protocol
    )


def _is_ipv4(address: str) -> bool:
    try:
        IPv4Address(address)
    except AddressValueError:
        return False
    return True


def _nobody_waits() -> None:
    """What is called until a membership listens."""
