"""Inbound snapshots and handshakes from other members, including during shutdown and disk failure."""

from __future__ import annotations

import asyncio
import errno

import pytest

from scripts.cluster import until
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft.inbound_handler import InboundPeerHandler
from swarmpy.manager.raft.transport.handshake import make_hello
from swarmpy.manager.raft.types import ConfState, LogMetadata, Message, MessageKind, SnapshotMark
from swarmpy.model.states import NodeRole
from swarmpy.security.names import CertificateSubject
from tests.support.disk import FakeDisk
from tests.support.raft_cluster import CLUSTER, MEMBER_DIR, ClusterMember, cluster

MARK = SnapshotMark(1000, 5, ConfState((1, 2)))
MESSAGE = Message(MessageKind.SNAPSHOT, 2, 1, 5, snapshot=MARK)
FILES = MEMBER_DIR / "snap"


async def receive(gate: InboundPeerHandler, begun: asyncio.Event) -> None:
    """Receive a chunk, and wait for a next one that does not come."""
    async with gate.receive_snapshot(MESSAGE) as sink:
        assert sink is not None
        await sink.write(b"x" * 100_000)
        begun.set()
        await asyncio.Event().wait()


def disk_of(member: ClusterMember) -> FakeDisk:
    assert isinstance(member.disk, FakeDisk)
    return member.disk


async def test_stop_aborts_an_inbound_snapshot() -> None:
    async with cluster(1) as running:
        member, begun = running[1], asyncio.Event()
        receiving = asyncio.ensure_future(receive(member.raft.inbound, begun))
        await begun.wait()
        await member.kill()
        with pytest.raises(SwarmError, match="is stopping") as caught:
            await receiving
        assert caught.value.code is Code.UNAVAILABLE
        assert disk_of(member).open_files == 0
        assert disk_of(member).files(FILES) == []


async def test_one_snapshot_is_received_at_a_time() -> None:
    async with cluster(1) as running:
        gate, begun = running[1].raft.inbound, asyncio.Event()
        receiving = asyncio.ensure_future(receive(gate, begun))
        await begun.wait()
        with pytest.raises(SwarmError, match="another snapshot is already being received"):
            await receive(gate, asyncio.Event())
        receiving.cancel()
        with pytest.raises(asyncio.CancelledError):
            await receiving
        await until(lambda: disk_of(running[1]).files(FILES) == [])


async def test_disk_failure_during_an_inbound_snapshot_fails_the_log() -> None:
    async with cluster(1) as running:
        member = running[1]
        disk_of(member).fault = lambda _what, path: errno.EIO if path.parent == FILES else None
        with pytest.raises(SwarmError, match="Input/output error"):
            await receive(member.raft.inbound, asyncio.Event())
        async with asyncio.timeout(10):
            assert "Input/output error" in (await member.raft.failed()).message


async def test_address_from_a_hello_is_shared_with_other_members() -> None:
    async with cluster(3) as running:
        gate = running[1].raft.inbound
        moved = make_hello(LogMetadata(CLUSTER, 2), 1, 1, addr="10.0.0.9:2377")
        gate.admit(moved, CertificateSubject(CLUSTER, "node2", NodeRole.MANAGER))  # and its answer is being written
        assert gate.addresses()[2] == "10.0.0.9:2377"
        assert gate.addresses()[3] == running[3].addr
