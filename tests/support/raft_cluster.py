"""A Raft cluster in one process, with real threads, sockets and certificates."""

from __future__ import annotations

import asyncio
import random
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

import grpc.aio

from scripts.cluster import until
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.api.authorization import peer_name
from swarmpy.manager.raft.api import RaftPeer, StateMachine
from swarmpy.manager.raft.config import RaftCoreConfig
from swarmpy.manager.raft.driver import RaftThread, RaftThreadConfig, bootstrap
from swarmpy.manager.raft.log.disk import Disk, OsDisk
from swarmpy.manager.raft.node import RaftNodeConfig
from swarmpy.manager.raft.transport.outbound import TransportConfig
from swarmpy.manager.raft.transport.servicer import RaftServicer
from swarmpy.manager.raft.types import (
    Entry,
    EntryKind,
    LeadershipStatus,
    LogMetadata,
    MemberChangeKind,
    SnapshotMark,
)
from swarmpy.model.states import NodeRole
from swarmpy.rpc.dial import SERVER
from swarmpy.rpc.server import AuthAndErrorInterceptor
from swarmpy.rpc.tls import live_server_credentials
from swarmpy.security.identity import Identity
from swarmpy.security.names import CertificateSubject
from swarmpy.security.x509 import RootCaKeyPair, issue, new_csr_pem, new_key_pem, new_root
from swarmpy.util.clock import SystemClock
from tests.support.disk import FakeDisk
from tests.support.raft_net import conf_change

MEMBER_DIR: Final = Path("/member")
CLUSTER: Final = "cluster1"
TIMEOUT_S: Final = 60.0


def election_config(election_ticks: int) -> RaftThreadConfig:
    """Return a configuration with an election timeout of `election_ticks`."""
    core = RaftCoreConfig(election_ticks=election_ticks)
    return RaftThreadConfig(tick_s=0.02, node=RaftNodeConfig(segment_bytes=256 * 1024, keep_entries=5, core=core))


CONFIG: Final = election_config(250)
"""A 5 s timeout: long enough that a busy machine causes no elections, but failed elections are still retried."""
NO_ELECTION_TIMEOUT: Final = election_config(1_000_000)
"""For tests in which something other than a timeout must trigger the election."""
SHORT_ELECTION_TIMEOUT: Final = election_config(30)
"""For the few tests in which only a timeout triggers the election."""


class CertificateIssuer:
    """Issues the members' certificates."""

    def __init__(self, now_s: float) -> None:
        self._root: RootCaKeyPair = new_root(CLUSTER, now_s=now_s)
        self._now_s = now_s

    def identity(self, node_id: str, role: NodeRole = NodeRole.MANAGER, cluster_id: str = CLUSTER) -> Identity:
        key = new_key_pem()
        name = CertificateSubject(cluster_id, node_id, role)
        cert = issue(self._root, new_csr_pem(key), name, now_s=self._now_s, lifetime_s=86_400)
        return Identity(cluster_id, node_id, role, key, cert, self._root.cert_pem)


class ListStateMachine:
    """A state machine that appends applied entries to a list."""

    def __init__(self) -> None:
        self.applied: list[bytes] = []
        self.index = 0
        self.leadership: list[LeadershipStatus] = []
        self.restored: list[int] = []
        self.changed = asyncio.Event()
        self.gate: asyncio.Event | None = None  # blocks a restore until set

    def callbacks(self) -> StateMachine:
        return StateMachine(self._apply, self._restore, self._on_leadership)

    def _apply(self, entries: Sequence[Entry]) -> None:
        for entry in entries:
            assert entry.index == self.index + 1, "in order, without holes"
            self.index = entry.index
            if entry.kind is EntryKind.NORMAL:
                self.applied.append(entry.data)
        self.changed.set()

    async def _restore(self, mark: SnapshotMark, chunks: AsyncIterator[bytes]) -> None:
        taken = [chunk async for chunk in chunks]
        if self.gate is not None:
            await self.gate.wait()
        self.applied, self.index = taken, mark.index
        self.restored.append(mark.index)
        self.changed.set()

    def _on_leadership(self, leadership: LeadershipStatus) -> None:
        self.leadership.append(leadership)
        self.changed.set()


class ClusterMember:
    """A Raft member whose disk persists across restarts."""

    def __init__(self, cluster: RaftCluster, member_id: int, *, joins: bool, disk: Disk | None = None) -> None:
        self._cluster, self.member_id = cluster, member_id
        self.metadata = LogMetadata(CLUSTER, member_id)
        self.disk: Disk = disk or (OsDisk() if cluster.is_on_disk else FakeDisk())
        self.directory = cluster.directory(member_id)
        self.identity = cluster.authority.identity(f"node{member_id}")
        self.addr = ""
        self.alive = False
        if joins:
            bootstrap(
                self.directory, self.metadata, salt=member_id, joins=True, config=cluster.config.node, disk=self.disk
            )

    @property
    def peer(self) -> RaftPeer:
        return RaftPeer(f"node{self.member_id}", self.addr)

    async def listen(self) -> None:
        """Bind a port. The server does not respond until `start`."""
        self._server = grpc.aio.server(interceptors=(AuthAndErrorInterceptor(),), options=SERVER)
        port = self._server.add_secure_port("127.0.0.1:0", live_server_credentials(lambda: self.identity))
        self.addr = f"127.0.0.1:{port}"

    async def start(self) -> None:
        if not self.addr:
            await self.listen()
        self.machine = ListStateMachine()
        network = TransportConfig(lambda: self.identity, addr=self.addr)
        self.raft = RaftThread(
            self.directory,
            self.metadata,
            self.machine.callbacks(),
            config=self._cluster.config,
            disk=self.disk,
            network=network,
            rng=random.Random(self.member_id),
        )
        await self.raft.start()
        RaftServicer(self.raft.inbound, peer_name, addr=self.addr).add_to(self._server)
        await self._server.start()
        self.alive = True

    async def kill(self) -> None:
        """Close the member's sockets abruptly, and stop its thread."""
        self.alive = False
        await self._server.stop(None)
        await self.raft.stop()
        self.addr = ""

    @property
    def is_leader(self) -> bool:
        return bool(self.machine.leadership) and self.machine.leadership[-1].is_leader

    async def snapshot(self) -> SnapshotMark:
        return await self.raft.snapshot(self.machine.index, list(self.machine.applied))


class RaftCluster:
    """A set of Raft members, by id."""

    def __init__(self, config: RaftThreadConfig = CONFIG, on_disk: Path | None = None) -> None:
        self.config, self._on_disk = config, on_disk
        self.authority = CertificateIssuer(SystemClock().now())  # TLS validates against the real clock
        self.members: dict[int, ClusterMember] = {}

    @property
    def is_on_disk(self) -> bool:
        return self._on_disk is not None

    def directory(self, member_id: int) -> Path:
        return self._on_disk / str(member_id) if self._on_disk is not None else MEMBER_DIR

    def __getitem__(self, member_id: int) -> ClusterMember:
        return self.members[member_id]

    @property
    def running(self) -> list[ClusterMember]:
        return [member for member in self.members.values() if member.alive]

    def update_peers(self) -> None:
        """Give every member the addresses of the others."""
        for member in self.running:
            member.raft.set_peers({m.member_id: m.peer for m in self.members.values() if m is not member and m.addr})

    async def add(self, member_id: int, *, joins: bool, disk: Disk | None = None) -> ClusterMember:
        """Start a new member, and announce its address to all."""
        member = self.members[member_id] = ClusterMember(self, member_id, joins=joins, disk=disk)
        await member.start()
        self.update_peers()
        return member

    async def restart(self, member_id: int) -> ClusterMember:
        """Start a member again, on another port."""
        member = self.members[member_id]
        await member.start()
        self.update_peers()
        return member

    async def move(self, *member_ids: int) -> None:
        """Restart members together on new ports, without announcing them. They know only the others' old addresses."""
        known = {member.member_id: member.peer for member in self.members.values()}
        moving = [self.members[member_id] for member_id in member_ids]
        for member in moving:
            await member.kill()
        for member in moving:
            await member.listen()
        for member in moving:
            await member.start()
            member.raft.set_peers({other_id: peer for other_id, peer in known.items() if other_id != member.member_id})

    async def leader(self) -> ClusterMember:
        """Wait until a member is leader and has applied all committed entries."""
        await until(lambda: any(member.is_leader for member in self.running))
        return max((m for m in self.running if m.is_leader), key=lambda m: m.machine.leadership[-1].term)

    async def add_voter(self, member_id: int) -> ClusterMember:
        """Add a member as a learner, then promote it to voter."""
        member = await self.add(member_id, joins=True)
        leader = await self._change(MemberChangeKind.ADD_LEARNER, member_id)
        await until(lambda: member.machine.index >= leader.machine.index)
        await self._change(MemberChangeKind.ADD_VOTER, member_id)
        return member

    async def _change(self, kind: MemberChangeKind, member_id: int) -> ClusterMember:
        """Make a membership change, retrying if leadership changes. Return the leader that made it."""
        while True:
            leader = await self.leader()
            try:
                await leader.raft.change_members(conf_change(kind, member_id))
            except SwarmError as error:
                if error.code is not Code.NOT_LEADER:
                    raise
                await pause()
            else:
                return leader


async def pause() -> None:
    """Let other threads run before a retry."""
    await asyncio.sleep(0.05)


@asynccontextmanager
async def cluster(
    count: int, config: RaftThreadConfig = CONFIG, on_disk: Path | None = None
) -> AsyncIterator[RaftCluster]:
    """Run a cluster of `count` voters."""
    running = RaftCluster(config, on_disk)
    try:
        first = running.members[1] = ClusterMember(running, 1, joins=False)
        bootstrap(first.directory, first.metadata, salt=1, config=config.node, disk=first.disk)
        await first.start()
        for member_id in range(2, count + 1):
            await running.add_voter(member_id)
        yield running
    finally:
        for member in running.running:
            await member.kill()
