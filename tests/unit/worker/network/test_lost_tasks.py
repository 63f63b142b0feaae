"""Tests of when the connections to another node's tasks are reset."""

import asyncio
import contextlib

import pytest

from swarmpy.errors import precondition
from swarmpy.model.networking.endpoints import EndpointsUpdate, HostPort, Neighbour, NodeAddress, TaskHostPorts
from swarmpy.model.networking.network import NetworkAddress
from swarmpy.worker.network.lost_tasks import MAX_RETRANSMIT_WAIT_S, ROUND_S, SUSPECT_FOR_S, LostTaskMonitor
from swarmpy.worker.network.task_liveness import TcpProbeResult
from swarmpy.worker.network.view import NetworkView, TaskAddress
from tests.support.clock import FakeClock, settle

THERE = "10.83.0.2"
ON_NETWORK, HOST_PORT = TaskAddress("t", "10.0.1.5", 0, "front"), TaskAddress("t", THERE, 20001)
BOTH = {ON_NETWORK, HOST_PORT}
DOWN = {"nodes": (NodeAddress("n2", THERE, is_down=True, boot_id="first"),)}
STOPPED = {"removed_neighbours": ("t",), "removed_host_ports": ("t",)}


class World:
    """A monitor whose node has connections to both addresses of a task on another node."""

    def __init__(self):
        self.clock, self.view = FakeClock(), NetworkView("10.83.0.1")
        self.connected = set(BOTH)
        self.result = TcpProbeResult.NONE
        self.error = None
        self.probes = 0
        self.unresponsive = frozenset()
        self.monitor = LostTaskMonitor(lambda: self.view, lambda: self, self.clock)
        self.monitor.subscribe(lambda ports: setattr(self, "unresponsive", ports))

    async def probe(self, if_connected, host_ports):
        self.probes += 1
        return dict.fromkeys(self.connected.intersection(if_connected).union(host_ports), self.result)

    async def reset(self, addresses):
        if self.error:
            raise self.error
        count = len(self.connected.intersection(addresses))
        self.connected.difference_update(addresses)
        return count

    async def update(self, **rows):
        self.view.apply(EndpointsUpdate(revision=self.view.revision + 1, **rows))
        self.monitor.wake()
        await settle()

    async def cut_network(self, duration_s):
        for unreachable, wait_s in (({"n2"}, duration_s), ((), 0)):
            self.view.set_unreachable_nodes(frozenset(unreachable))
            self.monitor.wake()
            await settle()
            await self.clock.advance(wait_s)

    async def rounds(self, count):
        for _ in range(count):
            await self.clock.advance(ROUND_S)


@contextlib.asynccontextmanager
async def running_world(*, is_restarted):
    made = World()
    running = asyncio.create_task(made.monitor.run(is_restarted=is_restarted))
    await settle()
    await made.update(
        complete=True,
        nodes=(NodeAddress("n2", THERE, boot_id="first"),),
        neighbours=(Neighbour("t", "db", 1, "n2", THERE, (NetworkAddress("front", "10.0.1.5"),)),),
        host_ports=(TaskHostPorts("t", "n2", THERE, (HostPort(80, 20001),)),),
    )
    yield made
    running.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await running


@pytest.fixture
async def world():
    async with running_world(is_restarted=False) as made:
        yield made


@pytest.mark.parametrize(
    "loss",
    [DOWN, DOWN | STOPPED, {"removed_nodes": ("n2",)} | STOPPED, {"nodes": (NodeAddress("n2", THERE, boot_id="new"),)}],
    ids=["down", "down and deleted", "removed", "rebooted"],
)
async def test_connections_are_reset_after_two_failed_probes(world, loss):
    await world.update(**loss)
    assert (world.connected, world.unresponsive) == (BOTH, {(THERE, 20001)})
    await world.rounds(1)
    assert world.connected == set()


async def test_task_that_stops_on_a_healthy_node_is_not_probed(world):
    await world.update(**STOPPED)
    await world.rounds(3)
    assert (world.connected, world.probes) == (BOTH, 0)


@pytest.mark.parametrize("duration_s", [1, 10 * MAX_RETRANSMIT_WAIT_S])
async def test_connections_are_reset_if_a_task_stops_soon_after_a_network_cut(world, duration_s):
    await world.cut_network(duration_s)
    await world.clock.advance(MAX_RETRANSMIT_WAIT_S - 1)
    assert (world.connected, world.probes) == (BOTH, 0)
    await world.update(**STOPPED)
    await world.rounds(1)
    assert world.connected == set()
    await world.rounds(int(SUSPECT_FOR_S) + 1)
    assert world.unresponsive == set()


async def test_connections_are_reset_if_a_task_stops_during_a_network_cut(world):
    world.view.set_unreachable_nodes(frozenset({"n2"}))
    await world.update()
    await world.update(**STOPPED)
    await world.rounds(1)
    assert world.connected == set()


async def test_task_that_stops_long_after_a_network_cut_is_not_probed(world):
    await world.cut_network(30)
    await world.clock.advance(MAX_RETRANSMIT_WAIT_S + 1)
    await world.update(**STOPPED)
    await world.rounds(3)
    assert (world.connected, world.probes) == (BOTH, 0)


@pytest.mark.parametrize("result", [TcpProbeResult.ACCEPTED, TcpProbeResult.REFUSED])
async def test_task_that_responds_keeps_its_connections_despite_lost_probes(world, result):
    await world.update(**DOWN)
    for world.result in (result, result, TcpProbeResult.NONE, result, TcpProbeResult.NONE, result):
        await world.rounds(1)
    assert (world.connected, world.unresponsive) == (BOTH, set())


async def test_refused_host_port_is_lost_once_its_task_is_known_to_have_stopped(world):
    world.result = TcpProbeResult.REFUSED
    await world.update(nodes=(NodeAddress("n2", THERE, boot_id="new"),))
    await world.update(**STOPPED)
    await world.rounds(2)
    assert HOST_PORT not in world.connected


async def test_host_port_stays_unresponsive_without_connections_until_it_responds(world):
    await world.update(**DOWN)
    await world.rounds(2 * int(SUSPECT_FOR_S))
    assert world.unresponsive == {(THERE, 20001)}
    world.result = TcpProbeResult.ACCEPTED
    await world.rounds(1)
    assert world.unresponsive == set()


async def test_probing_ends_after_the_node_is_back(world):
    await world.update(**DOWN)
    await world.update(nodes=(NodeAddress("n2", THERE, boot_id="first"),))
    await world.rounds(int(SUSPECT_FOR_S) + 2)
    probes = world.probes
    await world.rounds(3)
    assert (world.probes, world.unresponsive) == (probes, set())


async def test_failed_reset_is_retried(world):
    world.error = precondition("cannot abort a TCP connection")
    await world.update(**DOWN)
    await world.rounds(2)
    world.error = None
    await world.rounds(1)
    assert world.connected == set()


@pytest.mark.parametrize(("age_s", "connected"), [(1, set()), (MAX_RETRANSMIT_WAIT_S + 1, BOTH)])
async def test_restarted_worker_allows_for_a_network_cut_just_before_its_start(age_s, connected):
    async with running_world(is_restarted=True) as world:
        await world.clock.advance(age_s)
        assert world.probes == 0
        await world.update(**STOPPED)
        await world.rounds(2)
        assert world.connected == connected
