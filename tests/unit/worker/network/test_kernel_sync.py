"""Tests of syncing the kernel's tables with the endpoints, and of the applied revision."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterable, Mapping
from ipaddress import IPv4Address
from pathlib import Path

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import Backend, EndpointsUpdate, NodeAddress, ServiceEndpoint, ServiceNetwork
from swarmpy.model.networking.endpoints import Neighbour as NeighbourRow
from swarmpy.model.networking.network import NetworkAddress, NetworkRow
from swarmpy.worker.network.kernel_sync import BATCH_DELAY_FACTOR, RETRY_DELAY_S, KernelNetworkSync
from swarmpy.worker.network.link.forwarding import Neighbour
from swarmpy.worker.network.nft.vip import Vip
from swarmpy.worker.network.records import TaskNetworkConfigStore
from swarmpy.worker.network.snapshot import NetworkSnapshot, PrivatePort, VipUpdate
from swarmpy.worker.network.wiring import NetworkLink, TaskNetworkConfig
from tests.support.clock import FakeClock, settle

HERE = "10.83.0.1"
VIP, FIRST, SECOND = (IPv4Address(f"10.0.1.{n}") for n in (2, 11, 12))
FRONT = NetworkRow(id="front", subnet="10.0.1.0/24")


def update(revision: int, *ready: int, complete: bool = False) -> EndpointsUpdate:
    return EndpointsUpdate(
        revision=revision,
        complete=complete,
        services=(ServiceEndpoint("web", "web", networks=(ServiceNetwork("front", str(VIP)),)),) if complete else (),
        networks=(FRONT,) if complete else (),
        neighbours=tuple(
            NeighbourRow(f"t{n}", "web", n, "n1", HERE, (NetworkAddress("front", f"10.0.1.{10 + n}"),)) for n in ready
        ),
        backends=tuple(Backend(f"t{n}", "web", n, "n1", HERE) for n in ready),
    )


class Kernel:
    """Remembers what was asked for; each answer is in `answers`, then nothing fails."""

    def __init__(self, clock: FakeClock) -> None:
        self.neighbours: dict[str, tuple[Neighbour, ...]] = {}
        self.nodes: frozenset[IPv4Address] | None = None
        self.balances: list[VipUpdate] = []
        self.private_ports: frozenset[PrivatePort] = frozenset()
        self.calls = 0
        self.untidy = 0
        self.tidied = 0
        self.answers: list[frozenset[str] | SwarmError] = []
        self.may_go_on = asyncio.Event()
        self.may_go_on.set()
        self.clock = clock
        self.takes_s = 0.0

    async def apply_changes(
        self,
        neighbours: Mapping[str, tuple[Neighbour, ...]],
        balances: Iterable[VipUpdate],
        nodes: frozenset[IPv4Address] | None,
        private_ports: frozenset[PrivatePort] | None,
    ) -> frozenset[str]:
        self.private_ports = self.private_ports if private_ports is None else private_ports
        await self.may_go_on.wait()
        self.calls += 1
        self.nodes = self.nodes if nodes is None else nodes
        self.neighbours |= neighbours
        before = len(self.balances)
        self.balances += balances
        if self.takes_s and len(self.balances) > before:
            await self.clock.sleep(self.takes_s)
        answer = self.answers.pop(0) if self.answers else frozenset[str]()
        if isinstance(answer, SwarmError):
            raise answer
        return answer

    async def cleanup_step(self) -> bool:
        self.tidied += 1
        self.untidy = max(0, self.untidy - 1)
        return self.untidy > 0

    def taken(self) -> list[VipUpdate]:
        taken, self.balances = self.balances, []
        return taken


class KernelSyncHarness:
    def __init__(self, directory: Path) -> None:
        self.clock = FakeClock()
        self.records = TaskNetworkConfigStore(directory)
        self.following = KernelNetworkSync(HERE, self.records, self.clock, lambda: None)
        self.kernel = Kernel(self.clock)
        self.applied: list[int] = []
        self.following.reset(lambda: self.applied.append(self.following.applied))

    def join(self, task_id: str = "mine") -> TaskNetworkConfig:
        link = NetworkLink(row=FRONT, address="10.0.1.20", inner="eth0")
        wiring = TaskNetworkConfig(task_id=task_id, links=(link,), way_out="eth1", name_port=53)
        self.records.save(wiring)
        return wiring

    async def take(self, *updates: EndpointsUpdate) -> list[VipUpdate]:
        for one in updates:
            self.following.apply_update(one)
        await settle()
        return self.kernel.taken()


@pytest.fixture
async def harness(tmp_path: Path) -> AsyncIterator[KernelSyncHarness]:
    harness = KernelSyncHarness(tmp_path)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(harness.following.run(harness.kernel))
        yield harness
        running.cancel()


async def test_updates_apply_immediately_without_networked_tasks(harness: KernelSyncHarness) -> None:
    assert await harness.take(update(5, 1, complete=True)) == []
    assert (harness.following.applied, harness.kernel.calls) == (5, 0)


async def test_new_task_gets_a_snapshot_of_its_networks(harness: KernelSyncHarness) -> None:
    await harness.take(update(5, 1, complete=True))
    reach = harness.following.snapshot_for(harness.join())
    neighbour = Neighbour(FIRST, IPv4Address(HERE))
    assert reach == NetworkSnapshot({"front": (neighbour,)}, (Vip(VIP, (FIRST,)),))


async def test_revision_advances_after_task_tables_are_updated(harness: KernelSyncHarness) -> None:
    await harness.take(update(5, 1, complete=True))
    harness.following.snapshot_for(harness.join())
    assert await harness.take(update(6, 2)) == [VipUpdate("mine", (Vip(VIP, (FIRST, SECOND)),))]
    assert harness.applied == [6]
    assert await harness.take(EndpointsUpdate(revision=7, removed_services=("web",))) == [VipUpdate("mine", (), (VIP,))]
    assert await harness.take(EndpointsUpdate(revision=8)) == []
    assert harness.applied == [6, 7, 8]


async def test_node_addresses_are_applied_once_a_task_has_links(harness: KernelSyncHarness) -> None:
    places = [NodeAddress(node_id=f"n{number}", address=f"10.83.0.{number}") for number in (1, 2, 3)]
    await harness.take(EndpointsUpdate(revision=5, complete=True, nodes=tuple(places[:2])))
    wiring = TaskNetworkConfig(task_id="mine", way_out="eth0", name_port=53)
    harness.records.save(wiring)
    reach = harness.following.snapshot_for(wiring)
    assert reach is not None
    assert reach.nodes == {IPv4Address("10.83.0.1"), IPv4Address("10.83.0.2")}
    await harness.take(EndpointsUpdate(revision=6, nodes=(places[2],), removed_nodes=("n1",)))
    assert harness.kernel.nodes == frozenset({IPv4Address("10.83.0.2"), IPv4Address("10.83.0.3")})
    calls = harness.kernel.calls
    await harness.take(EndpointsUpdate(revision=7))
    assert (harness.applied, harness.kernel.calls) == ([6, 7], calls)
    moved = NodeAddress(node_id="n2", address="10.83.0.9")
    harness.kernel.answers = [SwarmError(Code.UNAVAILABLE, "not now")]
    await harness.take(EndpointsUpdate(revision=8, nodes=(moved,)))
    await harness.clock.advance(RETRY_DELAY_S)
    assert harness.kernel.nodes == frozenset({IPv4Address("10.83.0.9"), IPv4Address("10.83.0.3")})
    assert harness.applied == [6, 7, 8]


async def test_updates_arriving_during_a_pass_are_batched(harness: KernelSyncHarness) -> None:
    await harness.take(update(5, complete=True))
    harness.join()
    harness.kernel.may_go_on.clear()
    await harness.take(update(6, 1))
    await harness.take(update(7, 2), EndpointsUpdate(revision=8, removed_backends=("t1",)))
    assert harness.applied == []
    harness.kernel.may_go_on.set()
    await settle()
    assert harness.kernel.calls == 2
    assert harness.kernel.taken()[-1] == VipUpdate("mine", (Vip(VIP, (SECOND,)),))
    assert harness.applied == [6, 8]


async def test_after_a_slow_pass_additions_are_deferred_but_removals_are_not(harness: KernelSyncHarness) -> None:
    await harness.take(update(5, 1, complete=True))
    harness.join()
    harness.kernel.takes_s = 0.05
    assert await harness.take(update(6, 2)) == [VipUpdate("mine", (Vip(VIP, (FIRST, SECOND)),))]
    await harness.clock.advance(0.05)
    assert await harness.take(update(7, 3)) == []
    assert harness.applied == [6, 7], "nothing that was withdrawn is in force"
    assert set(harness.kernel.neighbours) == {"front"}, "who is where is told at once"
    await harness.clock.advance(0.05 * BATCH_DELAY_FACTOR)
    assert [len(balance.vips[0].backends) for balance in harness.kernel.taken()] == [3]
    await harness.clock.advance(0.05)
    await harness.take(update(8, 4))
    (balance,) = await harness.take(EndpointsUpdate(revision=9, removed_backends=("t1",)))
    assert len(balance.vips[0].backends) == 3, "what was put off comes with it"


async def test_cleanup_runs_after_updates_are_applied(harness: KernelSyncHarness) -> None:
    await harness.take(update(5, complete=True))
    harness.join()
    harness.kernel.untidy = 3
    await harness.take(update(6, 1))
    assert (harness.applied, harness.kernel.tidied) == ([6], 3)


async def test_tables_are_untouched_until_the_first_complete_update(harness: KernelSyncHarness) -> None:
    wiring = harness.join()
    assert harness.following.snapshot_for(wiring) is None
    assert await harness.take(EndpointsUpdate(revision=4)) == []
    assert harness.applied == []
    assert await harness.take(update(5, 1, complete=True)) == [VipUpdate("mine", (Vip(VIP, (FIRST,)),), whole=True)]
    assert harness.applied == [5]


async def test_failed_task_gets_a_full_resync(harness: KernelSyncHarness) -> None:
    await harness.take(update(5, 1, complete=True))
    harness.join()
    harness.kernel.answers = [frozenset({"mine"})]
    await harness.take(update(6, 2))
    assert harness.applied == []
    await harness.clock.advance(RETRY_DELAY_S)
    assert harness.kernel.taken() == [VipUpdate("mine", (Vip(VIP, (FIRST, SECOND)),), whole=True)]
    assert harness.applied == [6]


async def test_kernel_error_triggers_a_full_resync(harness: KernelSyncHarness) -> None:
    await harness.take(update(5, 1, complete=True))
    harness.join()
    harness.kernel.answers = [SwarmError(Code.UNAVAILABLE, "not now")]
    await harness.take(update(6, 2))
    harness.kernel.taken()
    harness.kernel.neighbours.clear()
    await harness.clock.advance(RETRY_DELAY_S)
    assert harness.kernel.taken() == [VipUpdate("mine", (Vip(VIP, (FIRST, SECOND)),), whole=True)]
    assert set(harness.kernel.neighbours) == {"front"}
    assert harness.applied == [6]


async def test_reopened_tables_are_resynced(harness: KernelSyncHarness) -> None:
    await harness.take(update(5, 1, complete=True))
    harness.join()
    harness.following.resync()
    await settle()
    assert harness.kernel.taken() == [VipUpdate("mine", (Vip(VIP, (FIRST,)),), whole=True)]


async def test_reset_returns_to_revision_zero(harness: KernelSyncHarness) -> None:
    await harness.take(update(5, 1, complete=True))
    harness.join()
    harness.following.reset(lambda: harness.applied.append(harness.following.applied))
    assert harness.following.applied == 0
    assert await harness.take(EndpointsUpdate(revision=2, complete=True)) == [VipUpdate("mine", (), whole=True)]
    assert harness.applied == [2]
