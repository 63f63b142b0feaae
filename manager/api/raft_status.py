"""The Raft status report.

It must work without a quorum, so it uses local state and treats the leader's input as optional.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import Final, Protocol

from swarmpy.api.v1 import control_pb2 as pb
from swarmpy.errors import SwarmError
from swarmpy.manager.alerts.failed_loops import LoopFailures
from swarmpy.manager.raft.types import PeerStatus, RaftRole, RaftStatus
from swarmpy.manager.reboots.plan import summarize_reboots
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NODES, UPGRADES
from swarmpy.manager.store.view import find_cluster
from swarmpy.model.cluster.node import Node
from swarmpy.model.cluster.upgrade import UPGRADE_ID

LEADER_QUERY_TIMEOUT_S: Final = 2.0


class RaftStatusQuery(Protocol):
    """Requests the Raft status of another manager."""

    def __call__(self, address: str, timeout_s: float) -> Awaitable[pb.GetConsensusResponse]:
        """Return the response of the manager at `address`. Raises SwarmError if none arrives in time."""


class RaftStatusReporter:
    """Reports this manager's Raft status, with member details from the leader.

    Args:
        status: returns this member's Raft status.
        query: queries the leader; None if there is no other manager to query.
        snapshot_problem: returns the error of the last snapshot attempt, if it failed.
        unreachable_reason: returns an error message if no other manager has contacted this one yet.
    """

    def __init__(
        self,
        store: Store,
        node_id: str,
        status: Callable[[], RaftStatus],
        loop_failures: LoopFailures,
        query: RaftStatusQuery | None = None,
        snapshot_problem: Callable[[], str] = str,
        unreachable_reason: Callable[[], str] = str,
    ) -> None:
        self._store, self._node_id, self._status, self._query = store, node_id, status, query
        self._snapshot_problem, self._unreachable_reason = snapshot_problem, unreachable_reason
        self._loop_failures = loop_failures

    @property
    def term(self) -> int:
        """This manager's current Raft term."""
        return self._status().term

    async def get(self) -> pb.GetConsensusResponse:
        """Return this manager's Raft status, with the leader's view of the members if the leader is reachable."""
        status = self._status()
        nodes = {n.manager.raft_id: n for n in self._store.view().all(NODES) if n.manager is not None}
        leader = nodes.get(status.leader_id)
        response = pb.GetConsensusResponse(
            node_id=self._node_id,
            member_id=status.member_id,
            role=status.role.value,
            term=status.term,
            leader_id=status.leader_id,
            leader_addr=leader.manager.addr if leader is not None and leader.manager is not None else "",
            first_index=status.first_index,
            last_index=status.last_index,
            commit_index=status.commit_index,
            applied_index=status.applied_index,
            log_bytes=status.log_bytes,
            log_segments=status.log_segments,
            snapshot_index=status.snapshot.index,
            log_full=status.log_full or "",
            snapshot_problem=self._snapshot_problem(),
            failing_loops=", ".join(sorted(loop.label for loop, failure in self._loop_failures.items() if failure)),
            feature_level=cluster.feature_level if (cluster := find_cluster(self._store.view())) else 0,
            reboots=summarize_reboots(self._store.view()),
        )
        if (upgrade := self._store.view().get(UPGRADES, UPGRADE_ID)) is not None and not upgrade.has_ended:
            response.upgrade = upgrade.summary
        if status.role is RaftRole.LEADER:
            response.members.extend(_peer_to_proto(peer, status, nodes) for peer in status.peers)
        elif not await self._add_members_from_leader(response):
            response.members.extend(_member_to_proto(member_id, status, nodes) for member_id in _member_ids(status))
        return response

    async def _add_members_from_leader(self, response: pb.GetConsensusResponse) -> bool:
        if not response.leader_addr or self._query is None:
            response.problem = self._unreachable_reason() or "this manager knows of no leader"
            return False
        try:
            leader_status = await self._query(response.leader_addr, LEADER_QUERY_TIMEOUT_S)
        except SwarmError as error:
            response.problem = f"the leader at {response.leader_addr} is not responding: {error.message}"
            return False
        if leader_status.role != RaftRole.LEADER.value:
            response.problem = f"the manager at {response.leader_addr} is no longer the leader"
            return False
        response.members.extend(leader_status.members)
        failing = {*response.failing_loops.split(", "), *leader_status.failing_loops.split(", ")} - {""}
        response.failing_loops = ", ".join(sorted(failing))
        return True


def _member_ids(status: RaftStatus) -> list[int]:
    conf = status.conf
    return sorted({*conf.voters, *conf.voters_outgoing, *conf.learners, *conf.learners_next})


def _member_to_proto(member_id: int, status: RaftStatus, nodes: dict[int, Node]) -> pb.ConsensusMember:
    member = pb.ConsensusMember(
        member_id=member_id,
        voter=member_id in status.conf.voters or member_id in status.conf.voters_outgoing,
        leader=member_id == status.leader_id,
    )
    node = nodes.get(member_id)
    if node is not None and node.manager is not None:
        member.node_id, member.hostname, member.addr = node.id, node.name, node.manager.addr
    return member


def _peer_to_proto(peer: PeerStatus, status: RaftStatus, nodes: dict[int, Node]) -> pb.ConsensusMember:
    member = _member_to_proto(peer.member_id, status, nodes)
    member.active, member.state, member.match = peer.active, peer.state.value, peer.match
    member.lag = max(0, status.last_index - peer.match)
    if peer.silent_s is not None and peer.member_id != status.member_id:
        member.last_contact_s = peer.silent_s
    return member
