"""Tests of `NodeNetworks`, especially the order of its work after a worker restart."""

from __future__ import annotations

import asyncio
import random
import threading
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from ipaddress import IPv4Address, IPv4Interface, IPv4Network
from pathlib import Path

import pytest

from swarmpy.daemon.node_file import NAME
from swarmpy.daemon.publish_drivers import FORWARDED_PORTS_FILE
from swarmpy.model.networking.endpoints import EndpointsUpdate
from swarmpy.model.networking.network import NetworkRow
from swarmpy.worker.network import host_network
from swarmpy.worker.network.link.paths import VXLAN_PORT, NodeNetworkConfig, load_vxlan_port
from swarmpy.worker.network.link.pool import pick_subnet
from swarmpy.worker.network.link.veth import VethPair
from swarmpy.worker.network.networks import REPAIR_DELAY_S, NodeNetworks
from swarmpy.worker.network.port_publisher import DnatRoute
from swarmpy.worker.network.records import DnatRouteRecord, TaskNetworkConfigStore
from swarmpy.worker.network.repair_loop import REPAIR_INTERVAL_S
from swarmpy.worker.network.task_liveness import PortAddress as Port
from swarmpy.worker.network.wiring import NetworkLink, TaskNetworkConfig
from tests.support.clock import FakeClock, settle
from tests.support.container_rig import FakeNameService
from tests.unit.worker.network.test_kernel_sync import FRONT
from tests.unit.worker.network.test_wiring import assigned, version


class Machine:
    """Notes what is done to the kernel, and in which order.

    `idle` is set after the links of task "two", and `kept` when what others have changed is put back. No links are
    looked at, or taken away, before `may_mend` is set.
    """

    done: list[str]
    idle: threading.Event
    kept: threading.Event
    may_mend: threading.Event

    port: int

    def __init__(self, place: NodeNetworkConfig, *_: object) -> None:
        Machine.port = place.vxlan_port
        self.kernel_ports = self.links = self.ipsec = self
        self.address = IPv4Interface("172.18.0.1/20")
        self.subnet = self.address.network
        self.problems = ("a chain drops",)

    def gateway(self) -> Machine:
        """Return what has the subnet of the node's tasks, and its address there."""
        return self

    def free_subnet(self, used: Iterable[IPv4Network], pools: Sequence[IPv4Network]) -> IPv4Network:
        return pick_subnet((*used, IPv4Network("172.18.16.0/24")), pools)

    def connected_networks(self) -> frozenset[IPv4Network]:
        return frozenset({IPv4Network("192.168.1.0/24")})

    def delete_links(self, wiring: TaskNetworkConfig) -> None:
        assert self.may_mend.wait(10.0)
        self.done.append(f"links of {wiring.task_id} taken away")

    def attach(self, wiring: TaskNetworkConfig, _reach: object) -> None:
        self.done.append(f"{wiring.task_id} is here")

    def detach(self, task_id: str, unused: Iterable[str]) -> None:
        self.done.append(f"{task_id} has left")
        self.remove_networks(unused)

    def set_gateways(self, gateways: Iterable[IPv4Interface]) -> None:
        self.done += [f"gateway {gateway}" for gateway in gateways]

    def reattach(self, wirings: Iterable[TaskNetworkConfig]) -> None:
        self.done += [f"tables of {wiring.task_id}" for wiring in wirings]

    def repair_links(self, wiring: TaskNetworkConfig) -> None:
        assert self.may_mend.wait(10.0)
        self.done.append(f"links of {wiring.task_id}")
        if wiring.task_id == "two":
            self.idle.set()

    def rewire(self, _before: TaskNetworkConfig, wiring: TaskNetworkConfig, _reach: object) -> VethPair:
        self.done.append(f"other links of {wiring.task_id}")
        return VethPair(wiring.way_out, IPv4Interface("172.18.0.2"), None, "", 1500, Path(wiring.task_id))

    def remove_networks(self, network_ids: Iterable[str]) -> None:
        self.done += [f"no network {network_id}" for network_id in network_ids]

    def apply_changes(
        self, _neighbours: Mapping[str, object], _balances: Iterable[object], _nodes: object, _ports: object
    ) -> frozenset[str]:
        self.done.append("endpoints")
        return frozenset()

    def set_ports(self, _ways: object) -> None:
        self.done.append("published ports")

    def routes_in_use(self, _ways: object) -> frozenset[DnatRoute]:
        return frozenset()

    def remove(self) -> None:
        """No port was led."""

    def set_keys(self, ring: object) -> None:
        """No network is encrypted."""

    def sync(self) -> None:
        self.kept.set()

    def cleanup_step(self) -> bool:
        return False

    def close(self, *, leads_on: bool) -> None:
        """All stays as it is."""


@pytest.fixture
def done(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    Machine.done, Machine.idle, Machine.kept, Machine.may_mend = [], *(threading.Event() for _ in range(3))
    Machine.may_mend.set()
    monkeypatch.setattr(host_network, "HostNetwork", Machine)
    return Machine.done


@asynccontextmanager
async def running(networks: NodeNetworks) -> AsyncIterator[None]:
    async with asyncio.TaskGroup() as group:
        task = group.create_task(networks.run())
        yield
        task.cancel()


async def test_endpoints_are_applied_before_links_are_repaired(tmp_path: Path, done: list[str]) -> None:
    place = NodeNetworkConfig(tmp_path, "key", IPv4Address("127.0.0.1"))
    for task_id in ("one", "two"):
        link = NetworkLink(row=FRONT, address="10.0.1.20", inner="eth0")
        TaskNetworkConfigStore(place.wiring).save(TaskNetworkConfig(task_id=task_id, links=(link,), way_out="eth1"))
        place.namespace(task_id).parent.mkdir(parents=True, exist_ok=True)
        place.namespace(task_id).touch()
    clock = FakeClock()
    began_s = clock.now()
    networks = NodeNetworks(place, names=FakeNameService(), clock=clock, rng=random.Random(1))
    applied = asyncio.Event()
    networks.kernel_sync.reset(applied.set)
    async with running(networks):
        networks.kernel_sync.apply_update(EndpointsUpdate(revision=7, complete=True))
        await applied.wait()
        assert networks.kernel_sync.applied == 7
        assert done[:3] == ["tables of one", "tables of two", "endpoints"]
        assert clock.now() == began_s
        await clock.advance(REPAIR_DELAY_S)
        assert await asyncio.to_thread(Machine.idle.wait, 10.0)
        assert [what for what in done if what.startswith("links")] == ["links of one", "links of two"]


async def test_repair_does_not_restore_a_network_being_disconnected(tmp_path: Path, done: list[str]) -> None:
    place = NodeNetworkConfig(tmp_path, "key", IPv4Address("127.0.0.1"))
    place.namespace("t1").parent.mkdir(parents=True)
    place.namespace("t1").touch()
    links = (NetworkLink(row=FRONT, address="10.0.1.20", inner="eth0"),)
    for wiring in (
        TaskNetworkConfig(task_id="one", way_out="eth0"),
        TaskNetworkConfig(task_id="t1", links=links, way_out="eth1", name_port=53),
    ):
        TaskNetworkConfigStore(place.wiring).save(wiring)
    clock = FakeClock()
    networks = NodeNetworks(place, names=FakeNameService(), clock=clock, rng=random.Random(1))
    applied = asyncio.Event()
    networks.kernel_sync.reset(applied.set)
    async with running(networks):
        networks.kernel_sync.apply_update(EndpointsUpdate(revision=7, complete=True))
        await applied.wait()
        Machine.may_mend.clear()
        await clock.advance(REPAIR_DELAY_S)
        leaving = asyncio.create_task(networks.update_interfaces(assigned(version())))
        await settle()
        Machine.may_mend.set()
        await leaving
        assert [what for what in done if "links" in what] == ["links of one", "other links of t1"]


async def test_cluster_vxlan_port_survives_a_restart(tmp_path: Path, done: list[str]) -> None:
    place = NodeNetworkConfig(tmp_path, "key", IPv4Address("127.0.0.1"), load_vxlan_port(tmp_path))
    networks = NodeNetworks(place, names=FakeNameService(), clock=FakeClock(), rng=random.Random(1))
    networks.set_vxlan_port(7789)
    assert load_vxlan_port(tmp_path) == 7789
    async with running(networks):
        await networks.bridge()
        assert Machine.port == 7789
    networks.set_vxlan_port(0)
    assert load_vxlan_port(tmp_path) == VXLAN_PORT


async def test_published_ports_count_as_applied_only_after_the_sync(tmp_path: Path, done: list[str]) -> None:
    """What a killed worker had the kernel lead, it leads until the next one has changed it."""
    place = NodeNetworkConfig(tmp_path, "key", IPv4Address("127.0.0.1"))
    (tmp_path / "run").mkdir()
    DnatRouteRecord(tmp_path / "run" / FORWARDED_PORTS_FILE).write(
        frozenset({DnatRoute(Port("127.0.0.1", 80), Port("127.0.0.1", 20000), "t1")})
    )
    clock = FakeClock()
    networks = NodeNetworks(
        place, names=FakeNameService(), clock=clock, rng=random.Random(1), dnat_addresses=("127.0.0.1",)
    )
    assert networks.publishing is not None
    applied = asyncio.Event()
    networks.publishing.reset(applied.set)
    async with running(networks):
        networks.publishing.apply_update(EndpointsUpdate(revision=7, complete=True))
        await applied.wait()
        assert done == ["published ports"]
        assert not Machine.kept.is_set()
        await clock.advance(REPAIR_INTERVAL_S)
        assert await asyncio.to_thread(Machine.kept.wait, 10.0)
        assert networks.problems == ("a chain drops",), "which `swarmpy info` shows"


async def test_host_is_untouched_without_published_ports(tmp_path: Path, done: list[str]) -> None:
    place = NodeNetworkConfig(tmp_path, "key", IPv4Address("127.0.0.1"))
    (tmp_path / "run").mkdir()
    networks = NodeNetworks(
        place, names=FakeNameService(), clock=FakeClock(), rng=random.Random(1), dnat_addresses=("127.0.0.1",)
    )
    assert networks.publishing is not None
    applied = asyncio.Event()
    networks.publishing.reset(applied.set)
    async with running(networks):
        networks.publishing.apply_update(EndpointsUpdate(revision=7, complete=True))
        await applied.wait()
        assert networks.publishing.applied == 7
    assert not done
    assert not [*(tmp_path / "run").iterdir()]


async def test_links_in_a_shared_namespace_are_deleted(tmp_path: Path, done: list[str]) -> None:
    place = NodeNetworkConfig(tmp_path, "key", IPv4Address("127.0.0.1"))
    for task_id in ("alone", "shared"):
        TaskNetworkConfigStore(place.wiring).save(TaskNetworkConfig(task_id=task_id, way_out="eth0"))
    before = NodeNetworks(place, names=FakeNameService(), clock=FakeClock(), rng=random.Random(1))
    before.mark_shared("shared")
    before.mark_shared("on the node's own network")
    networks = NodeNetworks(
        place, names=FakeNameService(), clock=FakeClock(), rng=random.Random(1)
    )  # the next worker's
    async with running(networks):
        for task_id in ("alone", "shared"):
            place.namespace(task_id).parent.mkdir(parents=True, exist_ok=True)
            place.namespace(task_id).touch()
            await networks.detach(task_id)
    assert [what for what in done if "tables" not in what] == [
        "alone has left",
        "links of shared taken away",
        "shared has left",
    ]


async def test_attach_during_the_last_detach_keeps_the_network(tmp_path: Path, done: list[str]) -> None:
    place = NodeNetworkConfig(tmp_path, "key", IPv4Address("127.0.0.1"))
    links = (NetworkLink(row=FRONT, address="10.0.1.20", inner="eth0"),)
    TaskNetworkConfigStore(place.wiring).save(
        TaskNetworkConfig(task_id="last", links=links, way_out="eth1", shared=True)
    )
    place.namespace("last").parent.mkdir(parents=True)
    place.namespace("last").touch()
    networks = NodeNetworks(place, names=FakeNameService(), clock=FakeClock(), rng=random.Random(1))
    async with running(networks), asyncio.TaskGroup() as group:
        Machine.may_mend.clear()
        group.create_task(networks.detach("last"))
        await settle()
        group.create_task(networks.attach(assigned(version("front"), FRONT), ()))
        while not TaskNetworkConfigStore(place.wiring).tasks_on("front")[1:]:  # noqa: ASYNC110  # a thread reads the machine's resolver
            await asyncio.sleep(0)
        Machine.may_mend.set()
    assert done.index("t1 is here") < done.index("last has left")
    assert "no network front" not in done


async def test_free_subnet_avoids_all_known_subnets(tmp_path: Path, done: list[str]) -> None:
    (tmp_path / NAME).write_text('[network]\naddress-pools = ["172.18.0.0/18", "172.18.64.0/20"]')
    networks = NodeNetworks(
        NodeNetworkConfig(tmp_path, "key", IPv4Address("127.0.0.1")),
        names=FakeNameService(),
        clock=FakeClock(),
        rng=random.Random(1),
        gateways=lambda: (IPv4Interface("172.18.32.1/20"),),
    )
    cluster = NetworkRow(id="front", subnet="172.18.48.0/24", vni=7)
    networks.kernel_sync.apply_update(EndpointsUpdate(revision=7, complete=True, networks=(cluster,)))
    async with running(networks):
        occupied = ("172.18.0.0/20", "172.18.48.0/24", "192.168.1.0/24")
        assert await networks.occupied_subnets() == set(map(IPv4Network, occupied))
        assert await networks.free_subnet() == IPv4Network("172.18.64.0/20")
        assert await networks.bridge() == IPv4Interface("172.18.0.1/20")
