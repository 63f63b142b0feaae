"""Local networks: creation, persistence across worker restarts, and removal."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from dataclasses import dataclass, field
from ipaddress import IPv4Interface, IPv4Network
from pathlib import Path

import msgspec
import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.event_bus import EventBus
from swarmpy.model.networking.network import NetworkRow, NetworkSpec
from swarmpy.model.spec.container import ContainerConfig
from swarmpy.model.spec.service_spec import NetworkAttachment, TaskSpec
from swarmpy.model.states import NetworkDriver
from swarmpy.model.workload.network_rows import to_network_row
from swarmpy.worker.assignments import Assignment, TaskNetworkAttachment
from swarmpy.worker.standalone.lifecycle import to_assignment
from swarmpy.worker.standalone.local.api import NetworkApi
from swarmpy.worker.standalone.local.store import LocalNetworks
from swarmpy.worker.standalone.record import ContainerRecord
from tests.support.api import expect_error
from tests.support.container_api import ContainerApiHarness, container_api


@dataclass
class Around:
    """Gives subnets beside those that `networks` has."""

    networks: LocalNetworks
    taken: frozenset[IPv4Network] = frozenset({IPv4Network("172.18.0.0/20")})
    pool: IPv4Network = field(default=IPv4Network("172.20.0.0/14"))

    async def occupied_subnets(self) -> frozenset[IPv4Network]:
        await asyncio.sleep(0)
        return self.taken

    async def bridge(self) -> IPv4Interface:
        await asyncio.sleep(0)
        return IPv4Interface("172.18.0.1/20")

    async def free_subnet(self) -> IPv4Network:
        await asyncio.sleep(0)
        return next(one for one in self.pool.subnets(new_prefix=20) if one not in self.networks.subnets())

    async def sync_gateways(self) -> None:
        """There is no machine."""


def spec(name: str, *, subnet: str = "", driver: NetworkDriver = NetworkDriver.BRIDGE) -> NetworkSpec:
    return NetworkSpec(name=name, driver=driver, subnet=subnet)


def api(node: ContainerApiHarness, directory: Path) -> NetworkApi:
    networks = LocalNetworks(directory)

    def tasks() -> Iterable[Assignment]:
        return map(to_assignment, node.manager.records.values())

    return NetworkApi(networks, node.manager, Around(networks), tasks, EventBus(node.clock), node.clock)


def on(network: NetworkRow, name: str = "db", *, live: bool = True) -> ContainerRecord:
    """Return a container on a network."""
    joined = (NetworkAttachment(target=network.id),)
    config = ContainerConfig(task=TaskSpec(networks=joined))
    place = TaskNetworkAttachment(row=network, address="172.20.0.2", own=True)
    return ContainerRecord(id=name, name=name, config=config, networks=(place,), run=int(live), ended_run=0)


async def test_default_bridge_has_a_subnet_and_is_not_listed(tmp_path: Path) -> None:
    async with container_api(tmp_path) as node:
        at = api(node, tmp_path / "kept")
        bridge = await at.bridge()
        assert (bridge.id, bridge.subnet, bridge.gateway) == ("bridge", "172.18.0.0/20", "172.18.0.1")
        assert at.list() == []


async def test_networks_outlive_the_worker(tmp_path: Path) -> None:
    async with container_api(tmp_path) as node:
        made = await api(node, tmp_path / "kept").create(spec("front"))
        assert (made.subnet, made.gateway) == ("172.20.0.0/20", "172.20.0.1")
        again = api(node, tmp_path / "kept")
        assert again.list() == [made] == [again.get("front")] == [again.get(made.id[:5])]
        assert await again.remove("front") == made
        assert api(node, tmp_path / "kept").list() == []


async def test_concurrent_creates_get_different_subnets(tmp_path: Path) -> None:
    async with container_api(tmp_path) as node:
        networks = api(node, tmp_path / "kept")
        made = await asyncio.gather(*(networks.create(spec(name)) for name in ("front", "back")))
        assert len({one.subnet for one in made}) == 2


async def test_a_name_is_free_text_as_in_docker(tmp_path: Path) -> None:
    async with container_api(tmp_path) as node:
        networks = api(node, tmp_path / "kept")
        for name in ("a b", "_job_", "ci@7"):
            assert await networks.create(spec(name)) == networks.get(name)


async def test_invalid_networks_are_rejected(tmp_path: Path) -> None:
    async with container_api(tmp_path) as node:
        networks = api(node, tmp_path / "kept")
        await networks.create(spec("front", subnet="10.5.0.0/24"))
        assert (await expect_error(networks.create(spec("front")))).code is Code.ALREADY_EXISTS
        assert "overlaps" in (await expect_error(networks.create(spec("back", subnet="10.5.0.0/25")))).message
        assert (
            "needs a swarm" in (await expect_error(networks.create(spec("all", driver=NetworkDriver.OVERLAY)))).message
        )
        assert (await expect_error(networks.create(spec("no/good")))).code is Code.INVALID_ARGUMENT
        assert "address-pools" in (await expect_error(networks.create(spec("own", subnet="172.18.0.0/16")))).message
        assert [one.name for one in networks.list()] == ["front"]


async def test_lan_network_may_overlap_the_host_and_needs_no_gateway(tmp_path: Path) -> None:
    async with container_api(tmp_path) as node:
        networks = api(node, tmp_path / "kept")
        lan = NetworkSpec(name="lan", driver=NetworkDriver.MACVLAN, options={"parent": "eth0"}, subnet="172.18.0.0/24")
        made = await networks.create(lan)
        assert (made.subnet, to_network_row(made).parent) == ("172.18.0.0/24", "eth0")
        configuration = msgspec.structs.replace(lan, name="here", driver=NetworkDriver.BRIDGE, config_only=True)
        assert (await networks.create(configuration)).subnet == ""
        kept = LocalNetworks(tmp_path / "kept")
        assert (kept.gateways(), kept.subnets()) == ((), (IPv4Network("172.18.0.0/24"),))
        assert [kept.parent_interface(name) for name in ("here", "lan", "nowhere")] == ["eth0", "", ""]
        record = msgspec.structs.replace(on(to_network_row(made)), networks=())
        wanted = msgspec.structs.replace(record.config.task, networks=(NetworkAttachment(target="here"),))
        record = msgspec.structs.replace(record, config=msgspec.structs.replace(record.config, task=wanted))
        with pytest.raises(SwarmError, match="here is a config-only network"):
            kept.allocate_addresses(record, (), starts=True)


async def test_options_of_other_engines_are_kept(tmp_path: Path) -> None:
    async with container_api(tmp_path) as node:
        options = {"com.docker.network.bridge.name": "br-shop"}
        made = await api(node, tmp_path / "kept").create(
            NetworkSpec(name="front", driver=NetworkDriver.BRIDGE, options=options)
        )
        assert made.spec.options == options


async def test_network_with_running_containers_cannot_be_removed(tmp_path: Path) -> None:
    async with container_api(tmp_path) as node:
        networks = api(node, tmp_path / "kept")
        made = await networks.create(spec("front"))
        node.manager.add(on(to_network_row(made)))
        with pytest.raises(SwarmError, match="has active endpoints: in use by containers db"):
            await networks.remove("front")
        node.manager.update(node.manager.get("db"), ended_run=1)
        await networks.remove("front")


async def test_cluster_networks_are_listed_while_containers_are_attached(tmp_path: Path) -> None:
    async with container_api(tmp_path) as node:
        networks = api(node, tmp_path / "kept")
        node.manager.add(on(to_network_row(await networks.create(spec("front")))))
        assert networks.attached_cluster_networks() == ()
        overlay = TaskNetworkAttachment(row=NetworkRow(id="n7", name="all", vni=7), address="10.0.1.2")
        node.manager.update(node.manager.get("db"), networks=(overlay,))
        assert networks.attached_cluster_networks() == (overlay.row,)


def test_corrupt_record_is_moved_aside(tmp_path: Path) -> None:
    (tmp_path / "n1.msgpack").write_bytes(b"\xc1")
    assert not LocalNetworks(tmp_path).rows
    assert (tmp_path / "n1.damaged").exists()
