"""Cut links between managers, with real Raft members on an in-memory network."""

from __future__ import annotations

import asyncio
import itertools
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.manager.dispatcher.heartbeats import MAX_MISSED_HEARTBEATS
from swarmpy.manager.membership.hand_over import TRANSFER_PAUSE_S
from swarmpy.manager.membership.links import PROBE_TIMEOUT_S, LinkMonitor
from swarmpy.manager.raft.settings import RaftThreadConfig
from swarmpy.manager.store.tables import NODES
from swarmpy.model import features
from swarmpy.model.cluster import ClusterSpec
from swarmpy.model.node import ManagerStatus, Node, NodeSpec
from swarmpy.model.states import NodeRole
from tests.support.clock import FakeClock
from tests.support.raft_net import RaftNetwork
from tests.support.store import FakeProposer, put, running_store

TICK_S = RaftThreadConfig().tick_s
READ_S = 2.0


class Managers:
    """Member 1 leads at first. A `stalled` member responds to probes, although its Raft thread has stopped.

    In a `firewalled` pair, the first cannot connect to the second, but responds on that one's connections.
    """

    def __init__(self, count, store):
        self.net, self.clock, self.store = RaftNetwork(count), FakeClock(), store
        self.stalled, self.transfers, self.probes = set(), [], 0
        self.firewalled, self.without_worker = set(), set()
        self.lead(1)

    def lead(self, member_id):
        if (leader := self.net.leader()).member_id != member_id:
            leader.node.transfer(member_id, object())
        self.net.tick(2)

    def cut(self, *pairs):
        self.net.cut |= {*pairs, *(pair[::-1] for pair in pairs)}

    def status(self):
        return self.net.leader().node.status()

    async def transfer(self, to=0):
        self.transfers.append(to)
        self.net.leader().node.transfer(to, object())

    async def probe(self, address):
        self.probes += 1
        alive = {member.member_id for member in self.net.running} | self.stalled
        reached = frozenset(other for other in alive if (int(address), other) not in self.net.cut | self.firewalled)
        await self.clock.sleep(PROBE_TIMEOUT_S)
        return reached

    async def demote(self, member_id):
        node = self.store.view().get(NODES, str(member_id))
        await put(self.store, NODES, replace(node, spec=replace(node.spec, role=NodeRole.WORKER)))

    def is_silent(self, node_id):
        return int(node_id) in self.without_worker or (int(node_id), self.status().member_id) in self.firewalled

    async def wait(self, seconds):
        for _ in range(round(seconds / TICK_S)):
            self.net.tick()
            await self.clock.advance(TICK_S)

    async def serves_reads(self, member_id):
        self.net[member_id].node.read(waiter := object())
        await self.wait(READ_S)
        return not isinstance(self.net[member_id].outcomes[waiter], SwarmError)


@asynccontextmanager
async def managers(count):
    async with running_store(FakeProposer()) as store, asyncio.TaskGroup() as group:
        for number in range(1, count + 1):
            status = ManagerStatus(raft_id=number, addr=str(number), feature_level=features.LEVEL)
            await put(
                store,
                NODES,
                Node(id=str(number), spec=NodeSpec(name=f"m{number}", role=NodeRole.MANAGER), manager=status),
            )
        running = Managers(count, store)
        monitor = group.create_task(LinkMonitor(store, running, running.clock, running.probe, running.is_silent).run())
        yield running
        monitor.cancel()
        running.net.close()


async def test_a_cut_off_manager_has_a_leader_again_before_its_node_is_marked_down():
    async with managers(3) as group:
        group.cut((1, 3))
        assert not await group.serves_reads(3)
        await group.wait((MAX_MISSED_HEARTBEATS - 1) * ClusterSpec().heartbeat_period_s - READ_S)
        assert {member.node.leader_id for member in group.net.running} == {2}
        assert await group.serves_reads(3)


@pytest.mark.parametrize(
    ("cuts", "transfers"),
    [
        ([(2, 3)], []),
        ([(1, 5), (2, 5), (3, 5)], [4]),
        ([(1, 4), (1, 5), (2, 5)], [3]),
        ([(1, 5), (2, 3), (4, 5)], []),
        (list(itertools.product([5], range(1, 5))), []),
    ],
    ids=["two followers", "one bridge", "the best of two", "each lacks one", "isolated"],
)
async def test_leadership_moves_only_to_a_manager_that_reaches_more(cuts, transfers):
    async with managers(5) as group:
        group.cut(*cuts)
        await group.wait(8)
        assert group.transfers == transfers


async def test_a_manager_with_a_stalled_disk_causes_no_transfer():
    async with managers(3) as group:
        group.net[3].stop()
        group.stalled.add(3)
        await group.wait(8)
        assert group.probes
        assert not group.transfers


@pytest.mark.parametrize(("firewalled", "transfers"), [({(3, 1)}, [2]), ({(3, 2)}, []), ({(3, 1), (3, 2)}, [])])
async def test_a_link_counts_only_if_both_managers_can_connect(firewalled, transfers):
    async with managers(3) as group:
        group.firewalled = firewalled
        await group.wait(TRANSFER_PAUSE_S + 8)
        assert group.transfers == transfers


async def test_a_one_way_link_is_found_although_that_manager_cannot_take_over():
    async with managers(3) as group:
        await group.demote(3)
        group.firewalled = {(3, 1)}
        await group.wait(8)
        assert group.transfers == [2]


async def test_a_manager_whose_worker_is_down_causes_no_transfer():
    async with managers(3) as group:
        group.without_worker.add(3)
        await group.wait(8)
        assert group.probes
        assert not group.transfers


async def test_a_short_cut_causes_no_transfer():
    async with managers(3) as group:
        group.cut((1, 3))
        await group.wait(2.5)
        group.net.cut.clear()
        await group.wait(5)
        assert group.probes
        assert not group.transfers


@pytest.mark.parametrize("kind", ["older", "demoted"])
async def test_an_unsuitable_successor_is_not_asked(kind):
    async with managers(3) as group:
        node = group.store.view().get(NODES, "2")
        older = replace(node, manager=replace(node.manager, feature_level=features.MANAGER_PROBES - 1))
        changed = older if kind == "older" else replace(node, spec=replace(node.spec, role=NodeRole.WORKER))
        await group.store.update(lambda tx: tx.update(NODES, changed))
        group.cut((1, 3))
        await group.wait(8)
        assert (group.probes, group.transfers) == (0, [])


async def test_leadership_that_is_handed_back_stays_for_a_while():
    async with managers(3) as group:
        group.cut((1, 3))
        await group.wait(8)
        group.lead(1)
        await group.wait(TRANSFER_PAUSE_S - 8)
        assert group.transfers == [2]
        await group.wait(12)
        assert group.transfers == [2, 2]
