"""The Raft interface used for membership changes, and quorum checks on its status. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final, Protocol

from swarmpy.errors import SwarmError, precondition
from swarmpy.manager.raft.types import ConfState, MembershipChangeEntry, RaftStatus, ReplicationMode
from swarmpy.model.cluster.node import Node
from swarmpy.model.states import NodeRole
from swarmpy.reasons import Reason

RESPONSE_TIMEOUT_TICKS: Final = 5
"""Heartbeats are exchanged every tick; this many ticks of delay are tolerated on a busy machine."""


class RaftGroup(Protocol):
    """The part of the Raft log interface that membership changes need."""

    def status(self) -> RaftStatus: ...

    async def change_members(self, change: MembershipChangeEntry) -> ConfState:
        """Apply a membership change and return the resulting configuration.

        Raises:
            SwarmError: NOT_LEADER, UNAVAILABLE; FAILED_PRECONDITION, another change is in progress.
        """

    async def transfer(self, to: int = 0) -> None:
        """Transfer leadership to another voter (0: the best candidate); return once this member has stepped down."""


def member_ids_of(conf: ConfState) -> frozenset[int]:
    """Return the ids of all voters and learners in the configuration."""
    return frozenset((*conf.voters, *conf.voters_outgoing, *conf.learners, *conf.learners_next))


def active_members(status: RaftStatus) -> frozenset[int]:
    """Return the recently active members, including the leader itself. Meaningful only on the leader."""
    return frozenset(peer.member_id for peer in status.peers if peer.active) | {status.member_id}


def responsive_members(status: RaftStatus) -> frozenset[int]:
    """Return the members that are responding right now, including the leader itself.

    This is stricter than `active_members`, which takes up to 1.5 s to notice a failure, and for which a new leader
    initially assumes that all members are active.
    """
    responsive = (
        peer.member_id
        for peer in status.peers
        if peer.active and peer.state is ReplicationMode.REPLICATE and peer.silent_ticks <= RESPONSE_TIMEOUT_TICKS
    )
    return frozenset(responsive) | {status.member_id}


def has_quorum_without(status: RaftStatus, member_ids: Collection[int]) -> bool:
    """Return whether the voters other than `member_ids` have a responding quorum."""
    remaining = frozenset(status.conf.voters) - frozenset(member_ids)
    return bool(remaining) and len(remaining & responsive_members(status)) > len(remaining) // 2


def demoted_members(managers: Iterable[Node]) -> frozenset[int]:
    """Return the member ids of demoted managers that have yet to be removed."""
    return frozenset(n.manager.raft_id for n in managers if n.manager and n.spec.role is NodeRole.WORKER)


def removal_blocker(status: RaftStatus, member_id: int, name: str, leaving: Collection[int] = ()) -> SwarmError | None:
    """Return the error that forbids removing the voter `member_id` (node `name`); None if it can be removed.

    Args:
        leaving: members that are being removed anyway.
    """
    remaining = frozenset(status.conf.voters) - {member_id, *leaving}
    if member_id not in status.conf.voters:
        return None
    if not remaining:
        message = f"{name} is the last manager: promote another node first, so that the swarm's state is kept"
        return precondition(message, Reason.LAST_MANAGER)
    if has_quorum_without(status, (member_id, *leaving)):
        return None
    reachable = len(remaining & responsive_members(status))
    return precondition(
        f"without {name}, {reachable} of {len(remaining)} managers would be reachable, and a quorum needs "
        f"{len(remaining) // 2 + 1}: "
        "bring another manager back first"
    )
