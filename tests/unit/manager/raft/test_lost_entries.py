"""A member whose disk is restored from an older copy, so that it lacks entries that it has acknowledged."""

from __future__ import annotations

import random
from collections.abc import Iterator

import pytest

from swarmpy.manager.membership.group import active_members
from swarmpy.manager.raft.types import LogPosition, Message, MessageKind
from tests.support.disk import FakeDisk
from tests.support.raft_net import NetMember, RaftNetwork


@pytest.fixture
def net() -> Iterator[RaftNetwork]:
    net = RaftNetwork(3)
    yield net
    net.close()


def copy_disk(member: NetMember) -> FakeDisk:
    return member.disk.after_power_loss(random.Random(0))


def restore(member: NetMember, disk: FakeDisk) -> None:
    member.stop()
    member.disk = disk
    member.start()


def lose_entries(leader: NetMember, member: NetMember) -> None:
    disk = copy_disk(member)
    leader.propose(*[b"lost"] * 10)
    restore(member, disk)


@pytest.mark.parametrize("is_compacted", [False, True])
def test_it_catches_up_under_the_same_leader_and_votes_again(net: RaftNetwork, is_compacted: bool) -> None:
    leader = net.leader()
    term, (restored, other) = leader.node.term, net.followers(leader)
    lose_entries(leader, restored)
    other.stop()
    if is_compacted:
        leader.snapshot()
    net.tick(2)
    assert (restored.applied, leader.node.term) == (leader.applied, term)
    restore(leader, copy_disk(leader))
    assert isinstance(net.leader().propose(b"next")[0], LogPosition)


def test_it_is_not_reachable_until_it_has_the_entries(net: RaftNetwork) -> None:
    leader = net.leader()
    restored = net.followers(leader)[0]
    lose_entries(leader, restored)
    leader.snapshot()
    net.hold_snapshots = True
    net.tick(30)
    assert restored.member_id not in active_members(leader.node.status())
    net.hold_snapshots = False
    net.tick(3)
    assert restored.member_id in active_members(leader.node.status())


def test_even_after_a_restart_it_elects_no_leader_that_lacks_the_entries(net: RaftNetwork) -> None:
    leader = net.leader()
    restored, lagging = net.followers(leader)
    net.isolate(lagging.member_id)
    lose_entries(leader, restored)
    net.cut.add((restored.member_id, leader.member_id))
    net.tick()
    leader.stop()
    net.cut.clear()
    restore(restored, copy_disk(restored))
    net.tick(100)
    assert not any(member.node.is_leader for member in net.running)

    leader.start()
    assert net.leader() is leader
    net.tick(3)
    assert restored.applied == [b"lost"] * 10
    assert active_members(leader.node.status()) == {1, 2, 3}


@pytest.mark.parametrize("has_older_leader", [False, True])
def test_it_does_not_apply_restored_entries_that_were_never_committed(net: RaftNetwork, has_older_leader: bool) -> None:
    restored = net.leader()
    net.isolate(restored.member_id)
    restored.propose(*[b"never committed"] * 5)
    disk = copy_disk(restored)
    net.tick(50)
    net.cut.clear()
    leader = net.leader()
    leader.propose(b"committed")
    net.tick(2)
    restore(restored, disk)
    if has_older_leader:  # its heartbeats do not name the acknowledged entry
        term, commit = leader.node.term, leader.node.status().commit_index
        restored.node.step([Message(MessageKind.HEARTBEAT, leader.member_id, restored.member_id, term, commit=commit)])
    net.tick(2)
    assert restored.applied == [b"committed"]
