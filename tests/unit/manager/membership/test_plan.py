"""Tests of membership change planning."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec
import pytest

from swarmpy.manager.membership.group import demoted_members, has_quorum_without, removal_blocker
from swarmpy.manager.membership.plan import (
    JOIN_WAIT_S,
    AddLearner,
    MembershipStep,
    PromoteLearner,
    RemovalBlockedByQuorum,
    RemoveRaftMember,
    TransferLeadership,
    dead_managers,
    next_feature_level,
    next_step,
    sync_manager_statuses,
)
from swarmpy.manager.raft.types import ConfState, PeerStatus, RaftRole, RaftStatus, ReplicationMode, SnapshotMark
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import ManagerStatus, Node, NodeSpec
from swarmpy.model.states import NodeRole, NodeState
from swarmpy.reasons import Reason

COMMIT = 1000
NOW_S = 5000.0


def group(
    voters: Iterable[int] = (1, 2, 3),
    *,
    learners: Iterable[int] = (),
    silent: Iterable[int] = (),
    behind: Iterable[int] = (),
    silent_ticks: int = 0,
    probed: Iterable[int] = (),
    outgoing: Iterable[int] = (),
) -> RaftStatus:
    """Return what member 1 knows, which leads."""
    peers = tuple(
        PeerStatus(
            member_id,
            match=0 if member_id in behind else COMMIT,
            next=1,
            state=_state(member_id, behind, probed),
            is_learner=member_id in learners,
            active=member_id not in silent,
            silent_ticks=silent_ticks if member_id != 1 else 0,
        )
        for member_id in (*voters, *learners)
    )
    return RaftStatus(
        member_id=1,
        role=RaftRole.LEADER,
        term=1,
        leader_id=1,
        first_index=1,
        last_index=COMMIT,
        commit_index=COMMIT,
        applied_index=COMMIT,
        log_bytes=0,
        log_segments=1,
        snapshot=SnapshotMark(),
        log_full=None,
        conf=ConfState(voters=tuple(voters), learners=tuple(learners), voters_outgoing=tuple(outgoing)),
        peers=peers,
    )


def _state(member_id: int, behind: Iterable[int], probed: Iterable[int]) -> ReplicationMode:
    if member_id in probed:
        return ReplicationMode.PROBE
    return ReplicationMode.SNAPSHOT if member_id in behind else ReplicationMode.REPLICATE


def manager(number: int, *, role: NodeRole = NodeRole.MANAGER, **status: object) -> Node:
    known = {"leader": number == 1, "reachable": True, "feature_level": 2, **status}
    raft = ManagerStatus(raft_id=number, addr=f"m{number}", **known)  # type: ignore[arg-type]  # the fields' own types
    return Node(id=f"n{number}", spec=NodeSpec(name=f"m{number}", role=role), manager=raft)


def to_be_worker(number: int) -> Node:
    return manager(number, role=NodeRole.WORKER)


ALL = (manager(1), manager(2), manager(3))


@pytest.mark.parametrize(
    ("nodes", "status", "step"),
    [
        pytest.param(ALL, group(), None, id="nothing to do"),
        pytest.param(ALL, group((1, 2)), AddLearner(3), id="interrupted join is completed"),
        pytest.param((manager(1), manager(2), to_be_worker(3)), group((1, 2)), None, id="demoted joiner is not added"),
        pytest.param(ALL, group((1, 2), learners=(3,)), PromoteLearner(3), id="caught-up learner is promoted"),
        pytest.param(ALL, group((1, 2), learners=(3,), behind=(3,)), None, id="lagging learner waits"),
        pytest.param(ALL, group((1, 2), learners=(3,), silent=(3,)), None, id="unreachable learner waits"),
        pytest.param(
            (manager(1), manager(2)),
            group((1, 2), learners=(3,)),
            RemoveRaftMember(3, "this member no longer belongs to any node"),
            id="learner without a node is removed",
        ),
        pytest.param(
            (manager(1), manager(2), to_be_worker(3)),
            group(),
            RemoveRaftMember(3, "node m3 was demoted"),
            id="demoted manager is removed",
        ),
        pytest.param(
            (manager(1), manager(2), to_be_worker(3)),
            group(silent=(3,)),
            RemoveRaftMember(3, "node m3 was demoted"),
            id="unreachable demoted manager is removed",
        ),
        pytest.param(
            (manager(1), to_be_worker(2), manager(3)),
            group(silent=(3,)),
            RemovalBlockedByQuorum(2, "node m2 was demoted"),
            id="removal is blocked without a quorum",
        ),
        pytest.param(
            (manager(1), to_be_worker(2), manager(3)),
            group(probed=(3,)),
            RemovalBlockedByQuorum(2, "node m2 was demoted"),
            id="removal is blocked while a voter was just lost",
        ),
        pytest.param(
            (manager(1), to_be_worker(2), manager(3)),
            group(silent_ticks=6),
            RemovalBlockedByQuorum(2, "node m2 was demoted"),
            id="removal is blocked while a voter is unresponsive",
        ),
        pytest.param(
            (to_be_worker(1), manager(2), manager(3)),
            group(),
            TransferLeadership(),
            id="demoted leader transfers leadership",
        ),
        pytest.param(
            (to_be_worker(1), manager(2), manager(3)),
            group(silent=(2,)),
            RemovalBlockedByQuorum(1, "node m1 was demoted"),
            id="demoted leader stays without a successor",
        ),
        pytest.param(
            (to_be_worker(1),),
            group((1,)),
            RemovalBlockedByQuorum(1, "node m1 was demoted"),
            id="the last manager stays",
        ),
        pytest.param(
            (manager(1), manager(2), to_be_worker(3)), group(outgoing=(1, 2)), None, id="one change at a time"
        ),
        pytest.param(
            (manager(1), manager(2), manager(4)),
            group((1, 2, 3), learners=(4,), silent=(3,)),
            PromoteLearner(4),
            id="manager without its log is added as a new member",
        ),
        pytest.param(
            (manager(1), manager(2), manager(4)),
            group((1, 2, 3, 4), silent=(3,)),
            RemoveRaftMember(3, "this member no longer belongs to any node"),
            id="its old member is then removed",
        ),
    ],
)
def test_next_step_for_each_membership_state(
    nodes: tuple[Node, ...], status: RaftStatus, step: MembershipStep | None
) -> None:
    assert next_step(nodes, status, NOW_S) == step


def promoted(ago_s: float, state: NodeState = NodeState.READY, *, is_learner: bool = False) -> Node:
    node = manager(4, learner=True)
    return msgspec.structs.replace(
        node, state=state, updated_at=NOW_S - ago_s, manager=node.manager if is_learner else None
    )


@pytest.mark.parametrize(
    ("new", "status", "is_removed"),
    [
        pytest.param(promoted(1), group(), False, id="it has not joined yet"),
        pytest.param(promoted(1, is_learner=True), group(learners=(4,), behind=(4,)), False, id="it is catching up"),
        pytest.param(promoted(1, is_learner=True), group((1, 2, 3, 4)), True, id="it has a vote"),
        pytest.param(promoted(JOIN_WAIT_S), group(), True, id="it makes no progress"),
        pytest.param(promoted(1, NodeState.DOWN), group(), True, id="it is down"),
        pytest.param(promoted(1), group(silent=(3,)), True, id="the demoted manager cannot vote anyway"),
    ],
)
def test_a_demoted_manager_keeps_its_vote_while_a_new_one_joins(
    new: Node, status: RaftStatus, is_removed: bool
) -> None:
    step = next_step((manager(1), manager(2), to_be_worker(3), new), status, NOW_S)
    assert step == (RemoveRaftMember(3, "node m3 was demoted") if is_removed else None)


def test_manager_rows_are_synced_with_raft_status() -> None:
    nodes = (manager(1), manager(2, leader=True), manager(3), to_be_worker(4), manager(5), Node(id="worker"))
    changed = sync_manager_statuses(nodes, group((1, 2), learners=(3,), silent=(2,)))
    assert {node.id: node.manager for node in changed} == {
        "n2": ManagerStatus(raft_id=2, addr="m2", leader=False, reachable=False, feature_level=2),
        "n3": ManagerStatus(raft_id=3, addr="m3", leader=False, reachable=True, learner=True, feature_level=2),
        "n4": None,
    }


def test_rows_in_sync_are_not_changed() -> None:
    assert sync_manager_statuses(ALL, group()) == []


def test_long_unreachable_manager_is_demoted() -> None:
    silent = group(silent=(3,))

    def demoted(since_s: dict[int, float], after_s: float, status: RaftStatus = silent) -> list[str]:
        return [n.id for n in dead_managers(ALL, status, since_s, 100.0, after_s) if n.spec.role is NodeRole.WORKER]

    assert demoted({3: 40.0}, 60.0) == ["n3"]
    assert demoted({3: 41.0}, 60.0) == []
    assert demoted({3: 0.0}, 0.0) == [], "0 is never"
    assert demoted({2: 0.0, 3: 0.0}, 60.0, group(silent=(2, 3))) == [], "no quorum would be left"


def test_feature_level_rises_once_every_member_supports_it() -> None:
    cluster = Cluster(id="c", feature_level=1)
    assert next_feature_level(cluster, ALL, group()) == 2
    older = msgspec.structs.replace(ALL[2].manager, feature_level=1)  # type: ignore[type-var]  # it is there
    assert next_feature_level(cluster, (*ALL[:2], msgspec.structs.replace(ALL[2], manager=older)), group()) is None
    assert next_feature_level(cluster, ALL[:2], group()) is None, "a member of which nothing is known"
    assert next_feature_level(msgspec.structs.replace(cluster, feature_level=2), ALL, group()) is None


@pytest.mark.parametrize(
    ("status", "member_id", "sentence"),
    [
        (group(), 2, None),
        (group(silent=(2,)), 2, None),
        (group((1, 2), learners=(3,), silent=(2,)), 3, None),
        (
            group((1,)),
            1,
            "m is the last manager: promote another node first, so that the swarm's state is kept",
        ),
        (
            group(silent=(3,)),
            2,
            "without m, 1 of 2 managers would be reachable, and a quorum needs 2: bring another manager back first",
        ),
    ],
)
def test_removal_is_blocked_with_a_reason(status: RaftStatus, member_id: int, sentence: str | None) -> None:
    error = removal_blocker(status, member_id, "m")
    assert (error and error.message) == sentence
    if member_id in status.conf.voters:
        assert has_quorum_without(status, (member_id,)) is (sentence is None)


def test_demoted_managers_do_not_count_toward_the_quorum() -> None:
    going = demoted_members((to_be_worker(2), ALL[0], to_be_worker(3)))
    assert going == {2, 3}
    assert removal_blocker(group(), 1, "m", {2}) is None
    assert removal_blocker(group(), 1, "m", going).reason is Reason.LAST_MANAGER
    assert removal_blocker(group(silent=(3,)), 2, "m", {3}) is None, "the one that is away is no loss any more"
