"""Tests of the DNAT control loop for published ports: routes, applied revision and busy tasks."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager

import msgspec
import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import (
    AppProtocol,
    Backend,
    EndpointsUpdate,
    HostPort,
    PublishMode,
    ServiceEndpoint,
    ServicePort,
    TargetPort,
    Transport,
)
from swarmpy.worker.dataplane.endpoints import EndpointTable
from swarmpy.worker.network.port_publisher import (
    MAX_DRAIN_WATCH_S,
    MIN_POLL_INTERVAL_S,
    RETRY_DELAY_S,
    DnatRoute,
    PortPublisher,
    group_by_port,
    service_routes,
)
from swarmpy.worker.network.task_liveness import PROBE_INTERVAL_S as ASK_S
from swarmpy.worker.network.task_liveness import PortAddress, TcpProbeResult
from tests.support.clock import FakeClock, settle

HERE, THERE = "10.83.0.1", "10.83.0.2"
PLAIN = ServicePort(target=80, published=8080)
ENTRY = PortAddress(HERE, 8080)


def update(revision: int, *ready: int, complete: bool = False, port: ServicePort = PLAIN) -> EndpointsUpdate:
    return EndpointsUpdate(
        revision=revision,
        complete=complete,
        services=(ServiceEndpoint("web", "web", ports=(port,)),) if complete else (),
        backends=tuple(Backend(f"t{n}", "web", n, "n1", THERE, (HostPort(target=80, port=20000 + n),)) for n in ready),
    )


def without(revision: int, *gone: int) -> EndpointsUpdate:
    return EndpointsUpdate(revision=revision, removed_backends=tuple(f"t{n}" for n in gone))


def way(number: int) -> DnatRoute:
    return DnatRoute(ENTRY, PortAddress(THERE, 20000 + number), f"t{number}")


def table(*updates: EndpointsUpdate) -> EndpointTable:
    made = EndpointTable()
    for one in updates:
        made.apply(one)
    return made


def test_plain_ports_are_routed_to_each_ready_task() -> None:
    found = service_routes(table(update(1, 1, 2, complete=True)), "web", (HERE,))
    assert found == {way(1), way(2)}
    assert group_by_port(found) == {ENTRY: (PortAddress(THERE, 20001), PortAddress(THERE, 20002))}
    chosen = msgspec.structs.replace(PLAIN, address="0.0.0.0")
    assert {w.entry for w in service_routes(table(update(1, 1, complete=True, port=chosen)), "web", (HERE,))} == {
        PortAddress("0.0.0.0", 8080)
    }


def test_udp_port_is_routed_to_the_tasks_udp_port() -> None:
    port = msgspec.structs.replace(PLAIN, transport=Transport.UDP)
    ports = (HostPort(80, 20001), HostPort(80, 20002, Transport.UDP))
    both = EndpointsUpdate(
        revision=1,
        complete=True,
        services=(ServiceEndpoint("web", "web", ports=(PLAIN, port)),),
        backends=(Backend("t1", "web", 1, "n1", THERE, ports),),
    )
    led = group_by_port(service_routes(table(both), "web", (HERE,)))
    by_udp = PortAddress(HERE, 8080, Transport.UDP)
    assert led == {ENTRY: (PortAddress(THERE, 20001),), by_udp: (PortAddress(THERE, 20002, Transport.UDP),)}


def test_unsupported_ports_get_no_dnat_route() -> None:
    for change in (
        {"app_protocol": AppProtocol.HTTP},
        {"mode": PublishMode.HOST},
        {"proxy_protocol": 1},
        {"published": 0},
        {"address": "::1"},
    ):
        port = msgspec.structs.replace(PLAIN, **change)
        assert not service_routes(table(update(1, 1, complete=True, port=port)), "web", (HERE,)), change
    assert not service_routes(table(update(1, complete=True)), "web", (HERE,))


class Kernel:
    """Remembers what it was told, and has the connections that a test says."""

    def __init__(self) -> None:
        self.ports: Mapping[PortAddress, tuple[PortAddress, ...]] | None = None
        self.calls = 0
        self.open: set[DnatRoute] = set()
        self.refuses = False

    async def set_ports(self, ports: Mapping[PortAddress, tuple[PortAddress, ...]]) -> None:
        self.calls += 1
        if self.refuses:
            raise SwarmError(Code.INTERNAL, "a test says so")
        self.ports = ports

    async def routes_in_use(self, asked: Iterable[DnatRoute]) -> frozenset[DnatRoute]:
        return frozenset(self.open.intersection(asked))


class Notes:
    """What a worker leaves to the next one."""

    def __init__(self) -> None:
        self.ways: frozenset[DnatRoute] = frozenset()

    def read(self) -> frozenset[DnatRoute]:
        return self.ways

    def write(self, ways: frozenset[DnatRoute]) -> None:
        self.ways = ways


class Rig:
    """`answers` are those that tasks do not accept, by port."""

    def __init__(self, notes: Notes | None = None) -> None:
        self.clock = FakeClock()
        self.kernel = Kernel()
        self.answers: dict[int, TcpProbeResult] = {}
        self.notes = notes or Notes()
        self.publishing = PortPublisher((HERE,), self.clock, self.ask, self.notes)
        self.told: list[tuple[int, frozenset[str]]] = []
        self.publishing.reset(lambda: self.told.append((self.publishing.applied, self.publishing.busy)))

    async def ask(self, places: Sequence[PortAddress]) -> dict[PortAddress, TcpProbeResult]:
        return {place: self.answers.get(place[1], TcpProbeResult.ACCEPTED) for place in places}

    async def take(self, change: EndpointsUpdate) -> None:
        self.publishing.apply_update(change)
        self.publishing.set_bound_revision(change.revision)
        await settle()


@asynccontextmanager
async def running(notes: Notes | None = None) -> AsyncIterator[Rig]:
    rig = Rig(notes)
    async with asyncio.TaskGroup() as group:
        life = group.create_task(rig.publishing.run(rig.kernel))
        yield rig
        life.cancel()


async def test_table_is_updated_before_the_revision_is_reported() -> None:
    async with running() as rig:
        await rig.take(update(1, 1))
        assert not rig.kernel.calls, "nothing is known before the first complete update"
        await rig.take(update(2, 1, 2, complete=True))
        assert rig.kernel.ports == group_by_port({way(1), way(2)})
        assert rig.told == [(2, frozenset())]
        calls = rig.kernel.calls
        await rig.take(EndpointsUpdate(revision=3, services=(ServiceEndpoint("other", "other"),)))
        assert (rig.kernel.calls, rig.told[-1]) == (calls, (3, frozenset()))


async def test_task_on_an_unreachable_node_is_drained_without_a_new_revision() -> None:
    near = Backend("t2", "web", 2, "n2", HERE, (HostPort(target=80, port=20002),))
    async with running() as rig:
        await rig.take(update(1, 1, complete=True))
        await rig.take(EndpointsUpdate(revision=2, backends=(near,)))
        both = rig.kernel.ports
        rig.kernel.open.add(way(1))
        rig.publishing.set_unreachable_nodes(frozenset({"n1"}))
        await settle()
        assert rig.kernel.ports == {ENTRY: (PortAddress(HERE, 20002),)}
        assert rig.told[-1] == (2, {"t1"})
        rig.publishing.set_unreachable_nodes(frozenset())
        await settle()
        assert (rig.kernel.ports, rig.told[-1]) == (both, (2, frozenset()))


async def test_port_held_by_another_program_is_excluded() -> None:
    async with running() as rig:
        rig.publishing.exclude(frozenset({ENTRY}))
        await rig.take(update(1, 1, complete=True))
        assert not rig.kernel.ports
        assert rig.told == [(1, frozenset())]
        rig.publishing.exclude(frozenset())
        await settle()
        assert rig.kernel.ports == group_by_port({way(1)})
        rig.publishing.exclude(frozenset({ENTRY}))
        await settle()
        assert rig.kernel.ports == {}


async def test_a_withdrawn_task_is_busy_until_its_connections_have_ended() -> None:
    async with running() as rig:
        await rig.take(update(1, 1, 2, complete=True))
        rig.kernel.open = {way(1), way(2)}
        await rig.take(without(2, 1))
        assert rig.kernel.ports == group_by_port({way(2)})
        assert rig.told[-1] == (2, frozenset({"t1"}))
        await rig.clock.advance(MIN_POLL_INTERVAL_S)
        assert rig.told[-1] == (2, frozenset({"t1"}))
        rig.kernel.open = {way(2)}
        await rig.clock.advance(10 * MIN_POLL_INTERVAL_S)
        assert rig.told[-1] == (2, frozenset())


async def test_a_task_that_is_ready_again_is_not_busy() -> None:
    async with running() as rig:
        await rig.take(update(1, 1, complete=True))
        rig.kernel.open = {way(1)}
        await rig.take(without(2, 1))
        await rig.take(update(3, 1))
        assert rig.told[-1] == (3, frozenset())


async def test_connections_of_a_lost_machine_are_not_watched_for_ever() -> None:
    async with running() as rig:
        await rig.take(update(1, 1, complete=True))
        rig.kernel.open = {way(1)}
        await rig.take(without(2, 1))
        for _ in range(2000):
            if not rig.publishing.busy:
                break
            await rig.clock.advance(1.0)
        assert rig.clock.monotonic() >= MAX_DRAIN_WATCH_S
        assert rig.told[-1] == (2, frozenset())


async def test_kernel_errors_do_not_block_the_revision() -> None:
    async with running() as rig:
        rig.kernel.refuses = True
        await rig.take(update(1, 1, complete=True))
        assert rig.told == [(1, frozenset())], "the balancer serves all"
        rig.kernel.refuses = False
        await rig.clock.advance(RETRY_DELAY_S)
        assert rig.kernel.ports == group_by_port({way(1)})
        rig.kernel.refuses = True
        await rig.take(without(2, 1))
        assert rig.told[-1] == (1, frozenset()), "what is led there still must not be stopped"
        rig.kernel.refuses = False
        await rig.clock.advance(RETRY_DELAY_S)
        assert (rig.kernel.ports, rig.told[-1]) == ({}, (2, frozenset()))


async def test_reopened_table_is_resynced() -> None:
    async with running() as rig:
        await rig.take(update(1, 1, complete=True))
        calls = rig.kernel.calls
        rig.publishing.resync()
        await settle()
        assert rig.kernel.calls == calls + 1


async def test_dnat_waits_until_the_load_balancer_has_tried_the_port() -> None:
    """Until then it may be another program's, of which nobody has told yet."""
    async with running() as rig:
        rig.publishing.apply_update(update(5, 1, complete=True))
        rig.publishing.set_bound_revision(4)
        await settle()
        assert not rig.kernel.ports
        assert rig.told == [(5, frozenset())]
        rig.publishing.set_bound_revision(5)
        await settle()
        assert rig.kernel.ports == group_by_port({way(1)})


async def test_task_that_is_not_listening_gets_no_route() -> None:
    async with running() as rig:
        rig.answers = {20001: TcpProbeResult.REFUSED}
        await rig.take(update(1, 1, 2, complete=True))
        assert rig.kernel.ports == group_by_port({way(2)})
        rig.answers = {}
        await rig.clock.advance(ASK_S)
        assert rig.kernel.ports == group_by_port({way(1), way(2)})


async def test_unresponsive_task_is_excluded_but_not_reported_busy() -> None:
    async with running() as rig:
        await rig.take(update(1, 1, 2, complete=True))
        rig.kernel.open = {way(1)}
        rig.answers = {20001: TcpProbeResult.REFUSED}
        await rig.clock.advance(3 * ASK_S)
        assert rig.kernel.ports == group_by_port({way(2)})
        assert rig.told[-1] == (1, frozenset())


async def test_restarted_worker_tracks_existing_connections() -> None:
    notes = Notes()
    async with running(notes) as rig:
        await rig.take(update(1, 1, 2, complete=True))
    async with running(notes) as rig:
        rig.kernel.open = {way(1)}
        await rig.take(update(2, 2, complete=True))
        assert rig.told == [(2, frozenset({"t1"}))]
        rig.kernel.open = set()
        await rig.clock.advance(MIN_POLL_INTERVAL_S)
        assert rig.told[-1] == (2, frozenset())


def test_a_port_is_forwarded_only_to_tasks_that_listen_on_it() -> None:
    def forwarded_to(*, closed: int, starting: bool, others: tuple[int, ...]) -> frozenset[DnatRoute]:
        (row,) = update(2, 1).backends
        row = msgspec.structs.replace(row, closed_ports=(TargetPort(closed),), starting=starting)
        later = EndpointsUpdate(revision=2, starting_backends=(row,))
        return service_routes(table(update(1, *others, complete=True), later), "web", (HERE,))

    assert forwarded_to(closed=80, starting=True, others=()) == frozenset()
    assert forwarded_to(closed=443, starting=True, others=(2,)) == {way(1), way(2)}
    assert forwarded_to(closed=80, starting=False, others=(2,)) == {way(2)}
    assert forwarded_to(closed=80, starting=False, others=()) == {way(1)}, "it may listen where probes do not see it"


@pytest.mark.parametrize(("others", "expected"), [((2,), 2), ((), 1)])
def test_a_task_that_waits_for_an_undeclared_port_gets_traffic_only_if_none_is_ready(others, expected) -> None:
    (row,) = update(2, 1).backends
    later = EndpointsUpdate(revision=2, starting_backends=(msgspec.structs.replace(row, starting=True),))
    assert service_routes(table(update(1, *others, complete=True), later), "web", (HERE,)) == {way(expected)}
