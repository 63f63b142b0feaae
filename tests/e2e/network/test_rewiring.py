"""Connecting running tasks to networks and disconnecting them, in a real kernel."""

from __future__ import annotations

import asyncio
import random
import socket
import subprocess
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from typing import Final

import pytest
from structlog.testing import capture_logs

from swarmpy.errors import SwarmError
from swarmpy.model.networking.endpoints import EndpointsUpdate, NodeAddress, ServiceEndpoint, ServiceNetwork
from swarmpy.model.networking.network import NetworkRow
from swarmpy.util.clock import SystemClock
from swarmpy.worker.assignments import Assignment
from swarmpy.worker.machine.namespace import open_in
from swarmpy.worker.machine.netfilter.sock import NetfilterSocket
from swarmpy.worker.network.link import names
from swarmpy.worker.network.link.paths import NodeNetworkConfig
from swarmpy.worker.network.link.pool import SUBNET_BITS
from swarmpy.worker.network.networks import NodeNetworks
from swarmpy.worker.network.nft.vips import VipTable
from swarmpy.worker.network.records import TaskNetworkConfigStore
from swarmpy.worker.network.teardown import tear_down_networks
from tests.support.container_rig import FakeNameService
from tests.unit.worker.network.test_wiring import assigned, version

pytestmark = [pytest.mark.e2e, pytest.mark.needs("nftables")]
KEY: Final = "5eed00e1713c"
FRONT = NetworkRow(id="front", subnet="10.201.1.0/24", local=True)
BACK = NetworkRow(id="back", subnet="10.201.2.0/24", local=True, internal=True)


class Node:
    """Networks of a node, with no data plane and in no cluster."""

    def __init__(self, state: Path) -> None:
        self.place = NodeNetworkConfig(state, KEY, IPv4Address("127.0.0.1"))
        self.names = FakeNameService()
        self.networks = NodeNetworks(self.place, names=self.names, clock=SystemClock(), rng=random.Random(1))

    def links(self, task_id: str = "t1") -> set[str]:
        """Return the names of a task's interfaces."""
        return _links(self.place.namespace(task_id)) - {"lo"}

    def bridges(self) -> set[str]:
        """Return the networks that this node has."""
        links = _links(self.place.fabric)
        return {row.id for row in (FRONT, BACK) if names.bridge(row.id) in links}

    def vips(self, task_id: str = "t1") -> set[str]:
        """Return the VIPs that are in force in a task's namespace."""
        with open_in(self.place.namespace(task_id), NetfilterSocket.open) as sock:
            table = VipTable(sock, rng=random.Random(1))
            table.ensure()
            return {str(address) for address in table.vips}


def _links(namespace: Path) -> set[str]:
    command = ["nsenter", f"--net={namespace}", "ip", "-o", "link"]
    lines = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
    return {line.split(": ")[1].partition("@")[0] for line in lines}


@asynccontextmanager
async def node(state: Path) -> AsyncIterator[Node]:
    made = Node(state)
    running = asyncio.create_task(made.networks.run())
    try:
        yield made
    finally:
        running.cancel()
        with suppress(asyncio.CancelledError):
            await running


@pytest.fixture
def state(tmp_path: Path) -> Iterator[Path]:
    (tmp_path / "run").mkdir()
    yield tmp_path
    assert tear_down_networks(tmp_path, KEY) == []


def on(*rows: NetworkRow) -> Assignment:
    return assigned(version(*(row.id for row in rows)), *rows)


async def test_shutdown_removes_network_resources_without_tasks(state: Path) -> None:
    async with node(state) as at:
        await at.networks.attach(on(FRONT), ())
        await at.networks.detach("t1")
    at.place.wiring.rmdir()
    async with node(state) as at:  # the machine is opened, as tasks had addresses before
        await at.networks.sweep(lambda _: False)
        assert at.place.wiring.exists(), "swarmpyd sees by it that there is something to end"
    assert tear_down_networks(state, KEY) == []
    async with node(state) as at:
        await at.networks.sweep(lambda _: False)
        assert names.anchor(KEY) not in {name for _, name in socket.if_nameindex()}


async def test_network_is_removed_when_its_last_task_leaves(state: Path) -> None:
    async with node(state) as at:
        await at.networks.attach(on(FRONT), ())
        assert await at.networks.update_interfaces(on(FRONT)) is None
        await at.networks.update_interfaces(on(FRONT, BACK))
        assert (at.links(), at.bridges()) == ({"eth0", "eth1", "eth2"}, {"front", "back"})
        await at.networks.update_interfaces(on(BACK))
        assert (at.links(), at.bridges()) == ({"eth1", "eth2"}, {"back"})
        await at.networks.update_interfaces(on())
        assert (at.links(), at.bridges()) == ({"eth1"}, set())


@pytest.mark.parametrize("pauses", range(12))
async def test_task_that_exits_while_connecting_leaves_nothing(state: Path, pauses: int) -> None:
    async with node(state) as at:
        await at.networks.attach(on(FRONT), ())
        joining = asyncio.create_task(at.networks.update_interfaces(on(FRONT, BACK)))
        for _ in range(pauses):
            await asyncio.sleep(0)
        await at.networks.detach("t1")
        with suppress(SwarmError):  # unless it has joined just in time
            await joining
        assert not at.place.namespace("t1").exists()
        assert (TaskNetworkConfigStore(at.place.wiring).rows, at.bridges(), at.names.served) == ({}, set(), {})


async def test_restarted_worker_finishes_interrupted_rewiring(state: Path) -> None:
    async with node(state) as at:
        await at.networks.attach(on(BACK), ())
        kill = asyncio.create_task(at.networks.update_interfaces(on(FRONT)))
        await asyncio.sleep(0)
        assert len(TaskNetworkConfigStore(at.place.wiring).rows["t1"].links) == 2
        kill.cancel()
        with suppress(asyncio.CancelledError, SwarmError):
            await kill
    async with node(state) as at:
        await at.networks.update_interfaces(on(FRONT))
        assert (at.links(), at.bridges()) == ({"eth1", "eth2"}, {"front"})
        assert TaskNetworkConfigStore(at.place.wiring).rows["t1"].enclosed is False


async def test_vips_are_kept_while_no_manager_is_connected(state: Path) -> None:
    """Also for the moment in which links are changed: a connection that begins without its VIP is lost for good."""
    front, back = (ServiceNetwork(row.id, row.subnet.replace("0/24", "2")) for row in (FRONT, BACK))
    async with node(state) as at:
        services = (ServiceEndpoint("web", "web", networks=(front, back)),)
        at.networks.kernel_sync.apply_update(EndpointsUpdate(revision=1, complete=True, services=services))
        await at.networks.attach(on(FRONT, BACK), ())
        assert at.vips() == {front.vip, back.vip}
    async with node(state) as at:
        await at.networks.update_interfaces(on(FRONT))
        assert front.vip in at.vips()
        await at.networks.update_interfaces(on())
        assert at.vips() == set()


async def test_container_subnet_avoids_node_addresses_unless_in_use(state: Path) -> None:
    """Others may be reached by the default route, so that the machine's own routes do not tell of them."""
    async with node(state) as at:
        address = (await at.networks.attach(on(), ())).address
        neighbour = str(IPv4Address(address) + 9)
        others = EndpointsUpdate(revision=1, complete=True, nodes=(NodeAddress("n2", neighbour),))
    with capture_logs() as said:
        async with node(state) as at:
            at.networks.kernel_sync.apply_update(others)
            assert (await at.networks.attach(on(), ())).address == address
            await at.networks.detach("t1")
    assert [line["nodes"] for line in said if line["event"] == "task_subnet_overlaps_nodes"] == [[neighbour]]
    async with node(state) as at:
        at.networks.kernel_sync.apply_update(others)
        gateway = (await at.networks.attach(on(), ())).node
        assert IPv4Address(neighbour) not in IPv4Network(f"{gateway}/{SUBNET_BITS}", strict=False)
