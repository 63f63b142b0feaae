"""Planning of the next change that brings the Raft group in line with the nodes' roles. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Final, TypeAlias

import msgspec

from swarmpy.manager.membership.group import active_members, has_quorum_without, member_ids_of, responsive_members
from swarmpy.manager.raft.types import RaftStatus, ReplicationMode
from swarmpy.model.cluster.cluster import Cluster
from swarmpy.model.cluster.node import Node
from swarmpy.model.cluster.upgrade import Upgrade
from swarmpy.model.states import NodeRole

MAX_LEARNER_LAG: Final = 100
"""The most log entries by which a learner may lag and still be promoted to voter. It catches up before the promotion is
committed."""
JOIN_WAIT_S: Final = 20.0
"""How long a demoted manager stays in the Raft group while its replacement makes no progress in joining."""


@dataclass(frozen=True)
class AddLearner:
    """Add a manager as a Raft learner. It already has a member id, but a leader change interrupted its join."""

    member_id: int


@dataclass(frozen=True)
class PromoteLearner:
    """Promote a learner to voter."""

    member_id: int


@dataclass(frozen=True)
class RemoveRaftMember:
    """Remove a member from the Raft group."""

    member_id: int
    reason: str


@dataclass(frozen=True)
class TransferLeadership:
    """Transfer leadership, because this manager is to be removed."""


@dataclass(frozen=True)
class RemovalBlockedByQuorum:
    """A member should be removed, but that would lose the quorum."""

    member_id: int
    reason: str


MembershipStep: TypeAlias = AddLearner | PromoteLearner | RemoveRaftMember | TransferLeadership | RemovalBlockedByQuorum


def next_step(nodes: Collection[Node], status: RaftStatus, now_s: float) -> MembershipStep | None:
    """Return the next single membership change; None if there is nothing to do now.

    A manager that is being replaced keeps its vote until the new manager has one. Otherwise a group of three would
    have two voters for a while, and lose its quorum if either of them failed.

    Args:
        nodes: the managers and, if a manager has been demoted, the promoted nodes that have not joined yet.
        status: the Raft status of this member, which must be the leader.
        now_s: the Unix time.
    """
    if status.conf.voters_outgoing:
        return None  # a change is under way
    by_member = {node.manager.raft_id: node for node in nodes if node.manager is not None}
    for member_id in sorted(by_member.keys() - member_ids_of(status.conf)):
        if not _removal_reason(by_member[member_id]):
            return AddLearner(member_id)
    peers = {peer.member_id: peer for peer in status.peers}
    for member_id in status.conf.learners:
        reason = _removal_reason(by_member.get(member_id))
        if reason:
            return RemoveRaftMember(member_id, reason)
        peer = peers.get(member_id)
        if peer is None or not peer.active or peer.state is not ReplicationMode.REPLICATE:
            continue
        if peer.match + MAX_LEARNER_LAG >= status.commit_index:
            return PromoteLearner(member_id)
    blocked: RemovalBlockedByQuorum | None = None
    kept = responsive_members(status) if any(_is_joining(node, status, now_s) for node in nodes) else ()
    for member_id in status.conf.voters:
        reason = _removal_reason(by_member.get(member_id))
        if not reason or member_id in kept:
            continue
        if not has_quorum_without(status, (member_id,)):
            blocked = RemovalBlockedByQuorum(member_id, reason)
        elif member_id == status.member_id:
            return TransferLeadership()
        else:
            return RemoveRaftMember(member_id, reason)
    return blocked


def _is_joining(node: Node, status: RaftStatus, now_s: float) -> bool:
    """Return whether a node is about to become a Raft voter.

    A recent `updated_at` counts as progress, since the node's row is updated when the node is promoted and when its
    manager joins.
    """
    has_vote = node.manager is not None and node.manager.raft_id in status.conf.voters
    is_recent = abs(now_s - node.updated_at) < JOIN_WAIT_S  # an earlier leader's clock may differ
    return node.spec.role is NodeRole.MANAGER and not has_vote and node.is_ready and is_recent


def _removal_reason(node: Node | None) -> str:
    if node is None:
        return "this member no longer belongs to any node"
    return "" if node.spec.role is NodeRole.MANAGER else f"node {node.name} was demoted"


def sync_manager_statuses(nodes: Iterable[Node], status: RaftStatus) -> list[Node]:
    """Return corrected copies of the node rows whose manager status disagrees with Raft.

    A manager that is not a member yet keeps its status, because it is about to be admitted.
    """
    members, learners = member_ids_of(status.conf), frozenset(status.conf.learners)
    active = active_members(status)
    changed: list[Node] = []
    for node in nodes:
        if node.manager is None:
            continue
        member_id = node.manager.raft_id
        manager = None if _removal_reason(node) else node.manager
        if member_id in members:
            manager = msgspec.structs.replace(
                node.manager,
                leader=member_id == status.member_id,
                reachable=member_id in active,
                learner=member_id in learners,
            )
        if manager != node.manager:
            changed.append(msgspec.structs.replace(node, manager=manager))
    return changed


def dead_managers(
    nodes: Iterable[Node], status: RaftStatus, unreachable_since_s: Mapping[int, float], now_s: float, after_s: float
) -> list[Node]:
    """Find a manager that has been unreachable for `after_s`, and return its node with the role changed to worker.

    The list has at most one node, so that the quorum is rechecked after each removal.

    Args:
        unreachable_since_s: the monotonic time at which each member was first found unreachable.
        after_s: 0 disables demotion.
    """
    if not after_s:
        return []
    for node in nodes:
        if node.manager is None or node.spec.role is not NodeRole.MANAGER or node.is_away_for_reboot:
            continue
        since_s = unreachable_since_s.get(node.manager.raft_id)
        if since_s is None or now_s - since_s < after_s or not has_quorum_without(status, (node.manager.raft_id,)):
            continue
        return [msgspec.structs.replace(node, spec=msgspec.structs.replace(node.spec, role=NodeRole.WORKER))]
    return []


def next_feature_level(
    cluster: Cluster, nodes: Iterable[Node], status: RaftStatus, upgrade: Upgrade | None = None
) -> int | None:
    """Return the feature level to raise the cluster to; None if the cluster's level must stay as it is.

    The new level is the one that all Raft members have reached.
    """
    managers = {node.id: node.manager for node in nodes if node.manager is not None}
    if upgrade and (not upgrade.state.is_final or any(node.node_id in managers for node in upgrade.not_restored)):
        return None  # a rollback needs the previous release to read everything that is stored
    levels = {manager.raft_id: manager.feature_level for manager in managers.values()}
    members = member_ids_of(status.conf)
    if not members or not members <= levels.keys():
        return None
    level = min(levels[member_id] for member_id in members)
    return level if level > cluster.feature_level else None
