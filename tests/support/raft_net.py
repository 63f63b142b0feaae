"""Raft nodes in one thread, with in-memory disks and a network that drops messages only on request."""

from __future__ import annotations

import random
from collections import deque
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft.delivery import ApplyBatch, Waiter
from swarmpy.manager.raft.log import storage
from swarmpy.manager.raft.log.storage import SNAPSHOT_DIR
from swarmpy.manager.raft.node import RaftNode, RaftNodeConfig
from swarmpy.manager.raft.types import (
    ConfState,
    EntryKind,
    LeadershipStatus,
    LogMetadata,
    MemberChange,
    MemberChangeKind,
    MembershipChangeEntry,
    Message,
)
from tests.support.disk import FakeDisk

MEMBER_DIR: Final = Path("/member")
CLUSTER: Final = "cluster1"
SMALL_CONFIG: Final = RaftNodeConfig(segment_bytes=16 * 1024, keep_entries=3)


class NetMember:
    """A node, its disk, and a state machine that lists the applied entries. Implements `RaftOutput`."""

    def __init__(self, net: RaftNetwork, member_id: int, voters: Sequence[int]) -> None:
        self._net, self.member_id = net, member_id
        self.metadata = LogMetadata(CLUSTER, member_id)
        self.disk = FakeDisk()
        self.disk_snapshots = MEMBER_DIR / SNAPSHOT_DIR
        conf = ConfState(voters=tuple(voters))
        storage.create(
            self.disk, MEMBER_DIR, self.metadata, conf, salt=member_id, segment_bytes=net.config.segment_bytes
        )
        self.start()

    def start(self) -> None:
        """Start or restart the node from its disk."""
        rng = random.Random(self.member_id)
        self.node = RaftNode.open(self.disk, MEMBER_DIR, self.metadata, self._net.config, rng=rng)
        self.applied: list[bytes] = []
        self.index = 0
        self.leadership: list[LeadershipStatus] = []
        self.outcomes: dict[Waiter, object] = {}
        self.slow = False
        self._queue: deque[ApplyBatch] = deque()
        self.restored: list[int] = []
        self._restore()
        self.node.start(self)
        self.alive = True
        self.node.run()

    def _restore(self) -> None:
        reader = self.node.snapshot_reader()
        if reader is not None:
            try:
                self.applied = list(reader.chunks())
                self.index = reader.mark.index
            finally:
                reader.close()

    def stop(self) -> None:
        """Stop the node, keeping its disk."""
        if self.alive:
            self.node.close()
        self.alive = False

    # RaftOutput

    def send(self, messages: Sequence[Message]) -> None:
        self._net.sent.extend(messages)

    def send_snapshot(self, message: Message) -> None:
        reader = self.node.snapshot_reader()
        assert reader is not None
        try:
            assert reader.mark == message.snapshot
            self._net.snapshots.append((message, list(reader.chunks())))
        finally:
            reader.close()

    def deliver(self, delivery: ApplyBatch) -> None:
        self._queue.append(delivery)
        if delivery.restore is not None:
            self._queue.remove(delivery)
            self._apply(delivery)
        elif not self.slow:
            self.apply_all()

    def apply_all(self) -> None:
        """Apply all queued deliveries."""
        while self._queue:
            self._apply(self._queue.popleft())

    def _apply(self, delivery: ApplyBatch) -> None:
        if delivery.restore is not None:
            self._queue.clear()
            self._restore()
            assert self.index == delivery.restore.index
            self.restored.append(self.index)
        for entry in delivery.entries:
            assert entry.index == self.index + 1, "in order, without holes"
            self.index = entry.index
            if entry.kind is EntryKind.NORMAL:
                self.applied.append(entry.data)
        for waiter, value in delivery.settled:
            assert waiter not in self.outcomes, "a waiter is settled once"
            self.outcomes[waiter] = value
        if delivery.leadership is not None:
            self.leadership.append(delivery.leadership)
        if delivery.last_index:
            self._net.applied.append((self, delivery.last_index))

    # Test actions

    def propose(self, *batch: bytes) -> list[object]:
        """Propose, settle the network, and return the outcomes, with None for a pending one."""
        waiters = [object() for _ in batch]
        self.node.propose(list(zip(batch, waiters, strict=True)))
        self._net.settle()
        return [self.outcomes.get(waiter) for waiter in waiters]

    def error_for(self, waiter: Waiter) -> SwarmError:
        outcome = self.outcomes.get(waiter)
        assert isinstance(outcome, SwarmError), outcome
        return outcome

    def snapshot(self) -> None:
        """Take a snapshot, a chunk for each proposal, and compact."""
        mark = self.node.mark_at(self.index)
        writer = self.node.snapshot_writer(mark)
        for data in self.applied:
            writer.write(data)
        writer.finish()
        self.node.activate_snapshot(mark)


class RaftNetwork:
    """Voters 1 to `count`, plus any members added later.

    `cut` holds the (from, to) pairs whose messages are dropped.
    """

    def __init__(self, count: int, config: RaftNodeConfig = SMALL_CONFIG) -> None:
        self.config = config
        self.sent: list[Message] = []
        self.delivered: list[Message] = []
        self.snapshots: list[tuple[Message, list[bytes]]] = []
        self.applied: list[tuple[NetMember, int]] = []
        self.cut: set[tuple[int, int]] = set()
        self.hold_snapshots = False
        self.members: dict[int, NetMember] = {}
        voters = range(1, count + 1)
        for member_id in voters:
            self.members[member_id] = NetMember(self, member_id, voters)
        self.settle()

    def __getitem__(self, member_id: int) -> NetMember:
        return self.members[member_id]

    def join(self, member_id: int) -> NetMember:
        """Start a member with an empty membership."""
        self.members[member_id] = NetMember(self, member_id, ())
        return self.members[member_id]

    @property
    def running(self) -> list[NetMember]:
        return [member for member in self.members.values() if member.alive]

    def followers(self, leader: NetMember) -> list[NetMember]:
        return [member for member in self.running if member is not leader]

    def leader(self) -> NetMember:
        """Tick until a leader is elected, and return the one with the highest term."""
        for _ in range(200):
            leaders = [member for member in self.running if member.node.is_leader]
            if leaders:
                newest = max(leaders, key=lambda member: member.node.term)
                if newest.leadership and newest.leadership[-1].is_leader:
                    return newest
            self.tick()
        raise AssertionError("nobody leads")

    def tick(self, count: int = 1) -> None:
        """Tick all members, settling after each tick."""
        for _ in range(count):
            for member in self.running:
                member.node.tick()
            self.settle()

    def isolate(self, member_id: int) -> None:
        """Cut a member off from all others, in both directions."""
        for other in self.members:
            self.cut |= {(member_id, other), (other, member_id)}

    def settle(self) -> None:
        """Process and deliver until there is nothing left to do."""
        while True:
            for member in self.running:
                member.node.run()
            if not (self.sent or self.applied or (self.snapshots and not self.hold_snapshots)):
                return
            sent, self.sent = self.sent, []
            for message in sent:
                self._deliver(message)
            applied, self.applied = self.applied, []
            for member, index in applied:
                if member.alive:
                    member.node.applied(index)
            if not self.hold_snapshots:
                self.deliver_snapshots()

    def deliver_snapshots(self) -> None:
        """Deliver all snapshots in flight."""
        snapshots, self.snapshots = self.snapshots, []
        for message, chunks in snapshots:
            ok = self._can_reach(message)
            if ok:
                receiver = self.members[message.to]
                assert message.snapshot is not None
                writer = receiver.node.snapshot_receiver(message.snapshot)
                for chunk in chunks:
                    writer.write(chunk)
                writer.finish()
                receiver.node.snapshot_received(message)
                receiver.node.run()
            if self.members[message.sender].alive:
                self.members[message.sender].node.snapshot_sent(message.to, ok=ok)

    def _deliver(self, message: Message) -> None:
        self.delivered.append(message)
        if self._can_reach(message):
            self.members[message.to].node.step([message])

    def _can_reach(self, message: Message) -> bool:
        pair = (message.sender, message.to)
        return pair not in self.cut and message.to in self.members and self.members[message.to].alive

    def close(self) -> None:
        for member in self.running:
            member.stop()


def conf_change(kind: MemberChangeKind, *member_ids: int) -> MembershipChangeEntry:
    return MembershipChangeEntry(tuple(MemberChange(kind, member_id) for member_id in member_ids))


def error_code(outcome: object) -> Code:
    """Assert that an outcome is an error, and return its code."""
    assert isinstance(outcome, SwarmError), outcome
    return outcome.code
