"""Real Raft members on an in-memory network, whose leader runs a `LinkMonitor`."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

from msgspec.structs import replace

from swarmpy.errors import SwarmError
from swarmpy.manager.membership.links import PROBE_TIMEOUT_S, LinkMonitor
from swarmpy.manager.raft.settings import RaftThreadConfig
from swarmpy.manager.store.tables import NODES
from swarmpy.model import features
from swarmpy.model.cluster.node import ManagerStatus, Node, NodeSpec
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
