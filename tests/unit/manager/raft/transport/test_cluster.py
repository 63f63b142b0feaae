"""Raft members in one process, communicating over real sockets with real certificates."""

from __future__ import annotations

import asyncio
import threading
from typing import Any

import grpc
import grpc.aio
import pytest

from scripts.cluster import until
from swarmpy.api.v1 import raft_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft.api import RaftPeer
from swarmpy.manager.raft.transport.handshake import make_hello
from swarmpy.manager.raft.types import ConfState, LogMetadata, MemberChangeKind, RaftRole
from swarmpy.model.states import NodeRole
from swarmpy.rpc.dial import manager_channel, peer_channel
from tests.support.raft_cluster import (
    CLUSTER,
    NO_ELECTION_TIMEOUT,
    SHORT_ELECTION_TIMEOUT,
    ClusterMember,
    RaftCluster,
    cluster,
)
from tests.support.raft_net import conf_change

pytestmark = pytest.mark.slow  # real threads, sockets and election timeouts


def followers(running: RaftCluster, leader: ClusterMember) -> list[ClusterMember]:
    return [member for member in running.running if member is not leader]


async def everywhere(running: RaftCluster, data: list[bytes]) -> None:
    await until(lambda: all(member.machine.applied == data for member in running.running))


async def test_three_members_agree() -> None:
    async with cluster(3) as running:
        leader = await running.leader()
        data = [b"%d" % number for number in range(300)]
        await asyncio.gather(*(leader.raft.propose(d) for d in data))
        assert leader.machine.applied == data
        await everywhere(running, data)
        status = leader.raft.status()
        assert status.conf == ConfState(voters=(1, 2, 3))
        assert [(peer.member_id, peer.active) for peer in status.peers] == [(1, True), (2, True), (3, True)]
        for member in followers(running, leader):
            assert member.raft.status().leader_id == leader.member_id
            with pytest.raises(SwarmError, match=f"the leader is member {leader.member_id}") as caught:
                await member.raft.propose(b"x")
            assert caught.value.code is Code.NOT_LEADER
    assert not any(thread.name.startswith("raft") for thread in threading.enumerate())


async def test_read_barrier_on_any_member_sees_acknowledged_writes() -> None:
    async with cluster(3) as running:
        leader = await running.leader()
        for number in range(20):
            await leader.raft.propose(b"%d" % number)
            for member in running.running:
                await member.raft.read_barrier()
                assert len(member.machine.applied) == number + 1
        member = followers(running, leader)[0]
        await asyncio.gather(*(member.raft.read_barrier() for _ in range(500)))


async def test_dead_leader_is_replaced_before_the_election_timeout() -> None:
    async with cluster(3, NO_ELECTION_TIMEOUT) as running:
        leader = await running.leader()
        await leader.raft.propose(b"before")
        await leader.kill()
        new = await running.leader()
        assert new is not leader
        await new.raft.propose(b"after")
        await everywhere(running, [b"before", b"after"])


async def elects_after_restart(running: RaftCluster) -> bool:
    for member in running.running:
        await member.kill()
    for member_id in running.members:
        await running.restart(member_id)
    try:
        await until(lambda: any(member.is_leader for member in running.running), deadline_s=15)
    except TimeoutError:
        return False
    return True


async def test_restarted_cluster_elects_before_the_election_timeout() -> None:
    async with cluster(3, NO_ELECTION_TIMEOUT) as running:
        await (await running.leader()).raft.propose(b"before")
        await everywhere(running, [b"before"])
        # On a busy machine, a slow rival can depose the winner. Only the timeout resolves that, and there is none here.
        assert await elects_after_restart(running) or await elects_after_restart(running)


async def test_member_rejoins_on_another_port() -> None:
    async with cluster(3) as running:
        leader = await running.leader()
        await leader.raft.propose(b"a")
        old_address = leader.addr
        await leader.kill()
        new = await running.leader()
        await new.raft.propose(b"b")
        await running.restart(leader.member_id)
        assert leader.addr != old_address
        await everywhere(running, [b"a", b"b"])
        assert not leader.is_leader


async def test_leadership_transfer_loses_no_proposal() -> None:
    async with cluster(3) as running:
        old = await running.leader()
        proposals = [asyncio.ensure_future(old.raft.propose(b"%d" % number)) for number in range(50)]
        await asyncio.sleep(0)
        await old.raft.transfer()
        await asyncio.gather(*proposals)
        new = await running.leader()
        assert new is not old
        await new.raft.transfer(old.member_id)
        await until(lambda: old.is_leader)
        await everywhere(running, [b"%d" % number for number in range(50)])


async def test_leader_can_resign_and_followers_reject_leader_calls() -> None:
    async with cluster(3, SHORT_ELECTION_TIMEOUT) as running:
        leader = await running.leader()
        member = followers(running, leader)[0]
        with pytest.raises(SwarmError) as caught:
            await member.raft.transfer()
        assert caught.value.code is Code.NOT_LEADER
        with pytest.raises(SwarmError) as caught:
            await member.raft.change_members(conf_change(MemberChangeKind.REMOVE, 1))
        assert caught.value.code is Code.NOT_LEADER
        term = leader.raft.status().term
        await leader.raft.resign()
        await until(lambda: any(m.is_leader and m.raft.status().term > term for m in running.running))


async def test_a_joiner_that_is_far_behind_gets_a_snapshot() -> None:
    async with cluster(1) as running:
        leader = await running.leader()
        data = [b"%d" % number * 50_000 for number in range(20)]
        for each in data:
            await leader.raft.propose(each)
        mark = await leader.snapshot()
        await leader.raft.propose(b"behind it")
        joiner = await running.add_voter(2)
        assert joiner.machine.restored == [mark.index]
        await everywhere(running, [*data, b"behind it"])
        assert joiner.raft.status().snapshot.index == mark.index
        await joiner.kill()
        await running.restart(2)
        await everywhere(running, [*data, b"behind it"])


async def test_deliveries_wait_while_a_snapshot_is_restored() -> None:
    async with cluster(3) as running:
        leader = await running.leader()
        slow = followers(running, leader)[0]
        await slow.kill()
        for number in range(30):
            await leader.raft.propose(b"%d" % number)
        await leader.snapshot()
        await slow.listen()
        running.update_peers()
        await slow.start()
        slow.machine.gate = asyncio.Event()
        running.update_peers()
        await until(lambda: slow.raft.status().snapshot.index > 0)
        for number in range(5):
            await leader.raft.propose(b"later %d" % number)
        await until(lambda: slow.raft.status().commit_index >= leader.machine.index)
        assert slow.machine.applied == []
        slow.machine.gate.set()
        await everywhere(running, leader.machine.applied)


async def test_member_stops_cleanly_while_restoring_a_snapshot() -> None:
    async with cluster(2) as running:
        leader = await running.leader()
        slow = await running.add(3, joins=True)
        slow.machine.gate = asyncio.Event()
        for number in range(30):
            await leader.raft.propose(b"%d" % number)
        await leader.snapshot()
        await leader.raft.change_members(conf_change(MemberChangeKind.ADD_LEARNER, 3))
        await until(lambda: slow.raft.status().snapshot.index > 0)
        await slow.kill()


async def test_removed_member_receives_no_more_messages() -> None:
    async with cluster(3) as running:
        leader = await running.leader()
        gone = followers(running, leader)[0]
        conf = await leader.raft.change_members(conf_change(MemberChangeKind.REMOVE, gone.member_id))
        assert gone.member_id not in conf.voters
        await gone.kill()
        await leader.raft.propose(b"x")


async def test_a_leader_that_is_removed_steps_down() -> None:
    async with cluster(3, SHORT_ELECTION_TIMEOUT) as running:
        leader = await running.leader()
        await leader.raft.change_members(conf_change(MemberChangeKind.REMOVE, leader.member_id))
        await until(lambda: leader.raft.status().role is not RaftRole.LEADER)
        await until(lambda: any(member.is_leader for member in followers(running, leader)))


@pytest.mark.parametrize("needs_snapshot", [False, True])
async def test_a_member_that_has_missed_a_replacement_elects_and_follows_the_new_member(needs_snapshot: bool) -> None:
    async with cluster(3) as running:
        leader = await running.leader()
        replaced, away = followers(running, leader)
        known = {member.member_id: member.peer for member in (leader, replaced)}
        await away.kill()
        new = await running.add_voter(4)
        await leader.raft.change_members(conf_change(MemberChangeKind.REMOVE, replaced.member_id))
        for _ in range(10):
            await leader.raft.propose(b"x")
        await until(lambda: new.machine.index == leader.machine.index)
        if needs_snapshot:
            await new.snapshot()
        await replaced.kill()
        await leader.kill()

        await away.start()
        away.raft.set_peers(known, next_member_id=4)
        new.raft.set_peers({away.member_id: away.peer})
        await until(lambda: new.is_leader and away.machine.applied == new.machine.applied)
        assert bool(away.machine.restored) is needs_snapshot


async def stream(running: RaftCluster, channel: grpc.aio.Channel, hello: pb.RaftHello) -> str:
    """Open a stream with this hello; return why it was refused."""
    async with channel:
        call: Any = channel.stream_stream("/swarmpy.api.v1.Raft/Stream")()
        with pytest.raises(grpc.aio.AioRpcError) as caught:
            await call.write(pb.RaftBatch(hello=hello).SerializeToString())
            await call.read()
    return str(caught.value.details())


async def test_unauthorized_peers_are_rejected() -> None:
    async with cluster(2) as running:
        member = running[1]
        identity, authority = running[2].identity, running.authority
        hello = make_hello(LogMetadata(CLUSTER, 2), 1, 1)
        worker = authority.identity("node2", NodeRole.WORKER)
        assert "not a manager of this cluster" in await stream(running, manager_channel(worker, member.addr), hello)
        other = authority.identity("node9")
        assert "is node node2, not node node9" in await stream(running, manager_channel(other, member.addr), hello)
        unknown = make_hello(LogMetadata(CLUSTER, 7), 1, 1)
        assert "does not know member 7" in await stream(running, manager_channel(identity, member.addr), unknown)
        wrong = make_hello(LogMetadata(CLUSTER, 2), 5, 1)
        assert "expected member 5" in await stream(running, manager_channel(identity, member.addr), wrong)
        assert "Hostname" in await stream(running, peer_channel(identity, "node9", member.addr), hello), "TLS refuses"


async def test_wrong_member_at_a_peer_address_gets_no_messages() -> None:
    async with cluster(2, SHORT_ELECTION_TIMEOUT) as running:
        leader = await running.leader()
        other = followers(running, leader)[0]
        leader.raft.set_peers({other.member_id: RaftPeer("node9", other.addr)})
        with pytest.raises(SwarmError) as caught:
            await leader.raft.propose(b"x")
        assert caught.value.code is Code.UNAVAILABLE, "without it there is no quorum"


async def test_an_unknown_member_loses_its_stream_once_there_is_a_leader() -> None:
    async with cluster(2, SHORT_ELECTION_TIMEOUT) as running:
        leader = await running.leader()
        (member,) = followers(running, leader)
        await leader.kill()
        await until(lambda: not member.raft.status().leader_id)
        member.raft.set_peers({leader.member_id: leader.peer}, next_member_id=3)
        identity, hello = running.authority.identity("node7"), make_hello(LogMetadata(CLUSTER, 7), member.member_id, 1)
        async with manager_channel(identity, member.addr) as channel:
            call: Any = channel.stream_stream("/swarmpy.api.v1.Raft/Stream")(timeout=60)
            await call.write(pb.RaftBatch(hello=hello).SerializeToString())
            assert pb.RaftBatch.FromString(await call.read()).HasField("hello")

            await leader.start()
            leader.raft.set_peers({member.member_id: member.peer})
            await until(lambda: bool(member.raft.status().leader_id))
            await call.write(pb.RaftBatch(hello=hello).SerializeToString())
            assert await call.read() is grpc.aio.EOF
        assert "does not know member 7" in await stream(running, manager_channel(identity, member.addr), hello)
