from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.model.cluster.node import UnservedPort
from swarmpy.model.networking.endpoints import ENCODER, Backend, EndpointsUpdate, Transport
from swarmpy.worker.dataplane.protocol import Applied, PortCleared, PortProblem
from swarmpy.worker.network.task_liveness import PortAddress
from swarmpy.worker.session import endpoints
from swarmpy.worker.session.endpoints import MAX_QUEUED, DataPlaneConnection, EndpointUpdateForwarder
from tests.support.clock import FakeClock, settle
from tests.support.worker_parts import FakeDataPlane


def update(revision: int) -> bytes:
    return ENCODER.encode(EndpointsUpdate(revision=revision))


class Recorder:
    """Records what the link reports to its session and to the port publisher."""

    def __init__(self) -> None:
        self.applied: list[tuple[int, tuple[str, ...]]] = []
        self.stale: list[str] = []
        self.excluded: list[frozenset[PortAddress]] = []

    def on_endpoints_applied(self, revision: int, busy: tuple[str, ...]) -> None:
        self.applied.append((revision, busy))

    def on_endpoints_stale(self, reason: str) -> None:
        self.stale.append(reason)

    def exclude(self, ports: frozenset[PortAddress]) -> None:
        self.excluded.append(ports)

    def on_unserved_ports_change(self) -> None: ...
    def set_bound_revision(self, revision: int) -> None: ...


@dataclass
class LinkHarness:
    clock: FakeClock
    planes: list[FakeDataPlane] = field(default_factory=list)
    recorder: Recorder = field(default_factory=Recorder)
    refusals: int = 0
    revision: int = 0

    def __post_init__(self) -> None:
        self.link = EndpointUpdateForwarder(self.connect, self.clock, random.Random(1), publishing=self.recorder)
        self.link.subscribe(self.recorder)

    async def connect(self) -> DataPlaneConnection:
        if self.refusals:
            self.refusals -= 1
            raise SwarmError(Code.UNAVAILABLE, "no data plane")
        self.planes.append(FakeDataPlane(self.revision))
        return self.planes[-1]


@pytest.fixture
async def harness() -> AsyncIterator[LinkHarness]:
    harness = LinkHarness(FakeClock())
    async with asyncio.TaskGroup() as group:
        running = group.create_task(harness.link.run())
        await settle()
        yield harness
        running.cancel()


async def test_updates_pass_through_untouched(harness: LinkHarness) -> None:
    harness.link.forward(update(1))
    await settle()
    assert harness.planes[0].updates == [update(1)]
    assert harness.link.applied == (1, ())
    assert harness.recorder.stale == []


async def test_undecodable_update_is_rejected(harness: LinkHarness) -> None:
    with pytest.raises(SwarmError, match="cannot decode the endpoints"):
        harness.link.forward(b"nonsense")


async def test_up_to_date_data_plane_is_not_stale_after_reconnecting(harness: LinkHarness) -> None:
    harness.link.forward(update(1))
    await settle()
    harness.revision, harness.refusals = 1, 3
    harness.planes[0].event_queue.put_nowait(None)
    await harness.clock.advance(10.0)
    assert len(harness.planes) == 2
    assert harness.recorder.stale == []


async def test_a_plane_that_missed_updates_is_stale(harness: LinkHarness) -> None:
    harness.refusals = 1
    harness.planes[0].event_queue.put_nowait(None)
    await settle()
    harness.link.forward(update(7))
    await harness.clock.advance(10.0)
    assert harness.recorder.stale == ["the data plane has endpoints of revision 0"]
    harness.link.on_session_start()
    harness.planes[-1].event_queue.put_nowait(None)
    await harness.clock.advance(10.0)
    assert len(harness.recorder.stale) == 1  # the session has begun after what the plane has


async def test_a_plane_that_does_not_keep_up_is_stale(harness: LinkHarness) -> None:
    for revision in range(MAX_QUEUED + 1):
        harness.link.forward(update(revision))
    assert harness.recorder.stale == [f"the data plane is {MAX_QUEUED} updates behind"]


async def test_a_plane_that_is_many_bytes_behind_is_stale(
    harness: LinkHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(endpoints, "MAX_QUEUED_BYTES", 2 * len(update(1)))
    for revision in range(3):
        harness.link.forward(update(revision))
    assert harness.recorder.stale == ["the data plane is 2 updates behind"]
    await settle()
    harness.link.forward(update(4))
    assert len(harness.recorder.stale) == 1


async def test_port_problems_are_tracked_until_cleared(harness: LinkHarness) -> None:
    problem = PortProblem(transport="tcp", address="127.0.0.1", port=80, message="in use")
    harness.planes[0].event_queue.put_nowait(problem)
    harness.planes[0].event_queue.put_nowait(Applied(revision=3, busy=("t",)))
    await settle()
    assert harness.link.problems == {("tcp", "127.0.0.1", 80): "in use"}
    assert harness.link.unserved_ports() == (UnservedPort(port=80, address="127.0.0.1", reason="in use"),)
    assert harness.link.applied == (3, ("t",))
    harness.planes[0].event_queue.put_nowait(PortCleared(transport="tcp", address="127.0.0.1", port=80))
    await settle()
    assert harness.link.problems == {}


async def test_problems_not_repeated_by_a_new_data_plane_are_cleared(harness: LinkHarness) -> None:
    first, second = (
        PortProblem(transport=transport, address="127.0.0.1", port=port, message="in use")
        for transport, port in (("tcp", 80), ("udp", 81))
    )
    excluded = harness.recorder.excluded
    for problem in (first, second):
        harness.planes[0].event_queue.put_nowait(problem)
    harness.planes[0].event_queue.put_nowait(None)
    await harness.clock.advance(10.0)
    assert len(harness.link.problems) == 2, "the next one has not said yet which it has"
    harness.planes[1].event_queue.put_nowait(second)
    harness.planes[1].event_queue.put_nowait(Applied(revision=0))
    await settle()
    assert harness.link.problems == {("udp", "127.0.0.1", 81): "in use"}
    assert excluded[-1] == {PortAddress("127.0.0.1", 81, Transport.UDP)}


class FakeTables:
    """The kernel's tables, as far as a test says."""

    def __init__(self) -> None:
        self.applied = 0
        self.busy: frozenset[str] = frozenset()
        self.taken: list[int] = []
        self.unreachable: frozenset[str] = frozenset()
        self.on_applied: Callable[[], None] = lambda: None

    def reset(self, on_applied: Callable[[], None]) -> None:
        self.applied = 0
        self.on_applied = on_applied

    def apply_update(self, update: EndpointsUpdate) -> None:
        self.taken.append(update.revision)

    def set_unreachable_nodes(self, node_ids: frozenset[str]) -> None:
        self.unreachable = node_ids

    def follow(self, revision: int) -> None:
        self.applied = revision
        self.on_applied()


async def test_revision_is_applied_only_when_kernel_tables_have_it_too() -> None:
    tables, plane = FakeTables(), FakeDataPlane()

    async def connect() -> DataPlaneConnection:
        return plane

    link = EndpointUpdateForwarder(connect, FakeClock(), random.Random(1), (tables,))
    recorder = Recorder()
    link.subscribe(recorder)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(link.run())
        await settle()
        link.forward(update(1))
        await settle()
        assert (tables.taken, link.applied) == ([1], (0, ()))
        tables.follow(1)
        assert link.applied == (1, ())
        tables.busy = frozenset({"t2"})
        tables.follow(2)  # of which the data plane does not know yet
        assert recorder.applied[-1] == (1, ("t2",)), "the kernel has a connection to it"
        running.cancel()


async def test_kernel_tables_get_updates_while_the_data_plane_is_down() -> None:
    tables = FakeTables()

    async def connect() -> DataPlaneConnection:
        raise SwarmError(Code.UNAVAILABLE, "no data plane")

    EndpointUpdateForwarder(connect, FakeClock(), random.Random(1), (tables,)).forward(update(3))
    assert tables.taken == [3]


async def test_unreachable_nodes_reach_all_tables_and_each_data_plane() -> None:
    early, late, lost = FakeTables(), FakeTables(), frozenset({"n2"})
    old, new = FakeDataPlane(), FakeDataPlane()
    planes = [new, old]

    async def connect() -> DataPlaneConnection:
        return planes.pop()

    link = EndpointUpdateForwarder(connect, FakeClock(), random.Random(1), (early,))
    async with asyncio.TaskGroup() as group:
        running = group.create_task(link.run())
        await settle()
        link.set_unreachable_nodes(lost)
        link.add_table(late)
        assert early.unreachable == late.unreachable == lost
        old.event_queue.put_nowait(None)
        await settle()
        link.set_unreachable_nodes(frozenset())
        await settle()
        assert (old.unreachable, new.unreachable) == ([frozenset(), lost], [lost, frozenset()])
        running.cancel()


@pytest.mark.parametrize(
    ("avoided", "saved_revision", "has_session", "taken"),
    [("primary", 7, False, [0]), ("standby", 7, False, []), ("primary", 6, False, []), ("primary", 7, True, [8])],
    ids=["former primary", "standby", "outdated file", "with a manager"],
)
async def test_a_new_worker_uses_the_saved_endpoints_only_to_withdraw_its_own_task(
    avoided: str, saved_revision: int, has_session: bool, taken: list[int]
) -> None:
    backends = (Backend("primary", "db", 1, "n1", ""), Backend("standby", "db", 2, "n1", "", standby=True))

    async def connect() -> DataPlaneConnection:
        return FakeDataPlane(revision=7)

    async def read_saved() -> EndpointsUpdate:
        return EndpointsUpdate(revision=saved_revision, complete=True, backends=backends)

    ports, mesh, haproxy = FakeTables(), FakeTables(), FakeTables()
    link = EndpointUpdateForwarder(
        connect, FakeClock(), random.Random(1), (ports, mesh), balancing_tables=(ports,), read_saved=read_saved
    )
    async with asyncio.TaskGroup() as group:
        running = group.create_task(link.run())
        link.add_table(haproxy)
        await settle()
        if has_session:
            link.forward(ENCODER.encode(EndpointsUpdate(revision=8, complete=True)))
        for _ in range(2):
            link.set_down_tasks(frozenset({avoided}), frozenset({avoided}))
            await settle()
        running.cancel()
    assert ports.taken == haproxy.taken == taken and ports.unreachable == {avoided}
    assert 0 not in mesh.taken and link.applied[0] == 0
