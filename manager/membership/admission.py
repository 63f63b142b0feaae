"""The leader's handling of managers' requests to join or leave the Raft group."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from typing import Final

import msgspec
import structlog

from swarmpy.errors import Code, SwarmError, node_removed, precondition
from swarmpy.manager.membership.group import RaftGroup, member_ids_of, removal_blocker
from swarmpy.manager.raft.types import MemberChange, MemberChangeKind, MembershipChangeEntry, RaftRole
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import CLUSTERS, MANAGERS, NODES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import get_cluster
from swarmpy.model.cluster.node import ManagerStatus, Node, NodeSpec, with_spec
from swarmpy.model.states import NodeRole
from swarmpy.util.clock import Clock
from swarmpy.util.retry import retry

log = structlog.get_logger()

RETRY_DELAY_S: Final = 0.1
CHANGE_TIMEOUT_S: Final = 15.0
QUORUM_WAIT_S: Final = 5.0


@dataclass(frozen=True)
class ManagerJoinResult:
    """The result of a join: the new member's id, and all members as (member id, node id, `host:port`)."""

    member_id: int
    members: tuple[tuple[int, str, str], ...]
    feature_level: int


class RaftMembershipApi:
    """Adds managers to the Raft group and removes them on request.

    Args:
        lock: held during a membership change; shared with the `MembershipReconciler` loop, which finishes the joins and
            removals that this class starts.
    """

    def __init__(self, store: Store, group: RaftGroup, clock: Clock, lock: asyncio.Lock) -> None:
        self._store, self._group, self._clock, self._lock = store, group, clock, lock

    async def join(self, node_id: str, addr: str, feature_level: int, request_id: str) -> ManagerJoinResult:
        """Add a node's manager as a Raft learner. Repeating a request returns the same member.

        If a new request comes from a node that already has a member id, that node has lost its Raft log. It gets a new
        id, because it no longer knows how it voted under the old id.

        Raises:
            SwarmError: PERMISSION_DENIED, the node's role is not manager; FAILED_PRECONDITION, its release is too old.
        """
        now_s = self._clock.now()

        def assign_member_id(tx: Transaction) -> int:
            node, cluster = _get_manager_node(tx, node_id), get_cluster(tx)
            if feature_level < cluster.feature_level:
                raise precondition(
                    f"this manager's release has feature level {feature_level}, the cluster is at "
                    f"{cluster.feature_level}: install a newer release of swarmpy on this node"
                )
            member_id = cluster.next_raft_id
            status = ManagerStatus(raft_id=member_id, addr=addr, learner=True, feature_level=feature_level)
            tx.update(CLUSTERS, msgspec.structs.replace(cluster, next_raft_id=member_id + 1))
            tx.update(NODES, msgspec.structs.replace(node, manager=status, updated_at=now_s))
            return member_id

        async with self._lock:
            member_id = await self._store.update(assign_member_id, request_id=request_id)
            if member_id not in member_ids_of(self._group.status().conf):
                await self._add_learner(member_id)
        log.info("manager_joined", node=node_id, member=member_id, addr=addr)
        view = self._store.view()
        members = tuple(
            (node.manager.raft_id, node.id, node.manager.addr) for node in view.all(NODES) if node.manager is not None
        )
        return ManagerJoinResult(member_id, members, get_cluster(view).feature_level)

    async def leave(self, node_id: str, request_id: str) -> None:
        """Demote a leaving manager, and wait until it is out of the Raft group or is its only member.

        Raises:
            SwarmError: FAILED_PRECONDITION, no quorum would remain; UNAVAILABLE, it was not removed in time;
                NOT_LEADER, leadership moved (this manager may be the one leaving) and only the new leader knows the
                outcome.
        """
        node = self._store.view().get(NODES, node_id)
        if node is None or node.manager is None or not self._is_one_of_several_managers(node_id):
            return
        await self._wait_until_removable(node.manager.raft_id, node.name)
        now_s = self._clock.now()

        def demote(tx: Transaction) -> None:
            current = tx.get(NODES, node_id)
            if current is not None and current.spec.role is NodeRole.MANAGER:
                tx.update(NODES, with_spec(current, _as_worker(current.spec), revision=tx.revision, now_s=now_s))

        await self._store.update(demote, request_id=request_id)
        deadline_s = self._clock.monotonic() + CHANGE_TIMEOUT_S
        while self._is_one_of_several_managers(node_id):
            if self._group.status().role is not RaftRole.LEADER:
                raise SwarmError(
                    Code.NOT_LEADER, f"leadership changed while {node.name} was being removed: retry on the new leader"
                )
            if self._clock.monotonic() >= deadline_s:
                raise SwarmError(
                    Code.UNAVAILABLE,
                    f"{node.name} was not removed from the managers within {CHANGE_TIMEOUT_S:g} s: try again",
                )
            await self._clock.sleep(RETRY_DELAY_S)

    async def _wait_until_removable(self, member_id: int, name: str) -> None:
        """Wait briefly until removing a member would leave a quorum; another manager may be about to reconnect."""
        deadline_s = self._clock.monotonic() + QUORUM_WAIT_S
        while (error := removal_blocker(self._group.status(), member_id, name)) is not None:
            if self._clock.monotonic() >= deadline_s or len(self._group.status().conf.voters) == 1:
                raise error
            await self._clock.sleep(RETRY_DELAY_S)

    def _is_one_of_several_managers(self, node_id: str) -> bool:
        """Return whether the node is a manager and not the only one.

        The last manager is never removed from the group.
        """
        managers = {node.id for node in self._store.view().find(NODES, "group", MANAGERS)}
        return node_id in managers and len(managers) > 1

    async def _add_learner(self, member_id: int) -> None:
        """Add a learner, retrying while another membership change is in progress."""
        change = MembershipChangeEntry(changes=(MemberChange(MemberChangeKind.ADD_LEARNER, member_id),))
        try:
            await retry(
                lambda: self._group.change_members(change),
                self._clock,
                when=lambda error: error.code is Code.FAILED_PRECONDITION,
                delay_s=RETRY_DELAY_S,
                timeout_s=CHANGE_TIMEOUT_S,
            )
        except SwarmError as error:
            if error.code is not Code.FAILED_PRECONDITION:
                raise
            message = "another membership change is still in progress: try again in a moment"
            raise SwarmError(Code.UNAVAILABLE, message) from error


def _get_manager_node(tx: Transaction, node_id: str) -> Node:
    node = tx.get(NODES, node_id)
    if node is None:
        raise node_removed()
    if node.spec.role is not NodeRole.MANAGER:
        raise SwarmError(Code.PERMISSION_DENIED, f"node {node.name} has the worker role: promote it first")
    return node


def _as_worker(spec: NodeSpec) -> NodeSpec:
    return msgspec.structs.replace(spec, role=NodeRole.WORKER)
