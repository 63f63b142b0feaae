from __future__ import annotations

from collections.abc import AsyncIterator

import pytest

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.alerts.failed_loops import AuxiliaryLoop, LoopFailure
from swarmpy.manager.api.raft_status import RaftStatusReporter
from swarmpy.manager.raft.types import ConfState, PeerStatus, RaftRole, RaftStatus, ReplicationMode, SnapshotMark
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, NODES
from swarmpy.model import features
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import ManagerStatus, Node, NodeSpec
from tests.support.store import put, running_store


@pytest.fixture
async def store() -> AsyncIterator[Store]:
    async with running_store() as store:
        await put(store, CLUSTERS, Cluster(id="c", feature_level=features.LEVEL))
        for number in (1, 2, 3):
            manager = ManagerStatus(raft_id=number, addr=f"10.0.0.{number}:2377")
            await put(store, NODES, Node(id=f"n{number}", spec=NodeSpec(name=f"m{number}"), manager=manager))
        yield store


def status(role: RaftRole, leader_id: int, peers: tuple[PeerStatus, ...] = ()) -> RaftStatus:
    return RaftStatus(
        member_id=1,
        role=role,
        term=7,
        leader_id=leader_id,
        first_index=90,
        last_index=100,
        commit_index=99,
        applied_index=98,
        log_bytes=4096,
        log_segments=1,
        snapshot=SnapshotMark(80, 6),
        log_full=None,
        conf=ConfState(voters=(1, 2), learners=(3,)),
        peers=peers,
    )


def peer(member_id: int, match: int, *, active: bool = True, learner: bool = False) -> PeerStatus:
    return PeerStatus(member_id, match, match + 1, ReplicationMode.REPLICATE, learner, active, silent_s=0.5)


PEERS = (peer(1, 100), peer(2, 97, active=False), peer(3, 40, learner=True))


async def test_leader_reports_each_members_progress(store: Store) -> None:
    answer = await RaftStatusReporter(store, "n1", lambda: status(RaftRole.LEADER, 1, PEERS), {}).get()
    assert (answer.term, answer.role, answer.leader_addr, answer.problem) == (7, "leader", "10.0.0.1:2377", "")
    assert [(m.hostname, m.voter, m.leader, m.active, m.lag) for m in answer.members] == [
        ("m1", True, True, True, 0),
        ("m2", True, False, False, 3),
        ("m3", False, False, True, 60),
    ]


async def test_follower_gets_member_status_from_the_leader(store: Store) -> None:
    leader = RaftStatusReporter(store, "n2", lambda: status(RaftRole.LEADER, 1, PEERS), {})
    asked: list[str] = []

    async def ask(address: str, timeout_s: float) -> pb.GetConsensusResponse:
        asked.append(address)
        return await leader.get()

    answer = await RaftStatusReporter(store, "n1", lambda: status(RaftRole.FOLLOWER, 2), {}, ask).get()
    assert asked == ["10.0.0.2:2377"]
    assert (answer.role, answer.leader_addr) == ("follower", "10.0.0.2:2377")
    assert [m.lag for m in answer.members] == [0, 3, 60]


@pytest.mark.parametrize(
    ("leader_id", "problem"),
    [
        (0, "this manager knows of no leader"),
        (2, "the leader at 10.0.0.2:2377 is not responding: gone"),
    ],
)
async def test_follower_reports_local_state_if_the_leader_does_not_respond(
    store: Store, leader_id: int, problem: str
) -> None:
    async def ask(address: str, timeout_s: float) -> pb.GetConsensusResponse:
        raise SwarmError(Code.UNAVAILABLE, "gone")

    answer = await RaftStatusReporter(store, "n1", lambda: status(RaftRole.FOLLOWER, leader_id), {}, ask).get()
    assert answer.problem == problem
    assert [(m.addr, m.voter, m.state) for m in answer.members] == [
        ("10.0.0.1:2377", True, ""),
        ("10.0.0.2:2377", True, ""),
        ("10.0.0.3:2377", False, ""),
    ]


async def test_unreachable_manager_reports_the_reason(store: Store) -> None:
    report = RaftStatusReporter(
        store, "n4", lambda: status(RaftRole.FOLLOWER, 0), {}, unreachable_reason=lambda: "nobody reaches it"
    )
    assert (await report.get()).problem == "nobody reaches it"


async def test_follower_reports_its_own_failing_loops_and_the_leaders(store: Store) -> None:
    failure = LoopFailure("n2", since=1.0, count=1, error="KeyError")
    own = {AuxiliaryLoop.EVENT_HISTORY: failure}
    leaders = {**own, AuxiliaryLoop.AUTOSCALER: failure, AuxiliaryLoop.HOOKS: None}
    leader = RaftStatusReporter(store, "n2", lambda: status(RaftRole.LEADER, 1, PEERS), leaders)
    follower = RaftStatusReporter(store, "n1", lambda: status(RaftRole.FOLLOWER, 2), own, lambda *_: leader.get())
    assert (await follower.get()).failing_loops == "autoscaler, event history"
