"""Tracking of this node's assigned role, and of its removal from the Raft group or the cluster."""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Final

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.model.states import NodeRole
from swarmpy.util.clock import Clock

log = structlog.get_logger()

RETRY_S: Final = 1.0
REMOVAL_CONFIRMATION_S: Final = 10.0


@dataclass(frozen=True)
class AssignedRole:
    """This node's role according to the leader.

    `member_id` is the node's Raft member ID, or 0 if it is not a member. `next_member_id` is the ID that the next new
    member will get, or 0 before the leader has sent a role.
    """

    role: NodeRole
    member_id: int = 0
    next_member_id: int = 0


def is_removed_member(own_id: int, assigned: AssignedRole) -> bool:
    """Return whether Raft member `own_id` was removed from the group.

    A member whose ID is `next_member_id` or higher was not removed: it joined after the leader sent `assigned`.
    """
    return 0 < own_id < assigned.next_member_id and own_id != assigned.member_id


class NodeRemovalDetector:
    """Decides whether this node was really removed from the cluster.

    A single NODE_REMOVED error is not enough, because it may come from a partitioned manager with stale state.
    """

    def __init__(self) -> None:
        self._since_s = math.inf

    @property
    def is_reported(self) -> bool:
        """Whether a manager has said that this node was removed from the cluster, since the last open session."""
        return self._since_s < math.inf

    def record_end(self, error: SwarmError, now_s: float, *, was_open: bool) -> bool:
        """Record how a connection attempt ended.

        Return whether managers have been reporting this node as removed for `REMOVAL_CONFIRMATION_S`.
        """
        if was_open:
            self._since_s = math.inf
        if error.code is Code.NODE_REMOVED:
            self._since_s = min(self._since_s, now_s)
        return now_s - self._since_s >= REMOVAL_CONFIRMATION_S


class ManagerRejoinWatcher:
    """Makes this node's manager rejoin if it was removed from Raft while offline but still has the manager role.

    Args:
        own_id: returns the local manager's Raft member ID, or None if it does not respond.
        rejoin: makes the manager discard its stored state and join as a new member.
    """

    def __init__(self, clock: Clock, own_id: Callable[[], Awaitable[int | None]], rejoin: Callable[[], None]) -> None:
        self._clock, self._own_id, self._rejoin = clock, own_id, rejoin
        self._assigned = AssignedRole(NodeRole.WORKER)
        self._updated = asyncio.Event()

    def update(self, assigned: AssignedRole) -> None:
        """Record the latest role update from the leader."""
        self._assigned = assigned
        self._updated.set()

    async def run(self) -> None:
        """Process role updates until cancelled."""
        while True:
            await self._updated.wait()
            self._updated.clear()
            while not await self._check():
                await self._clock.sleep(RETRY_S)

    async def _check(self) -> bool:
        """Process the latest role update. Return False if it must be retried."""
        if self._assigned.role is not NodeRole.MANAGER:
            return True
        own_id = await self._own_id()
        if own_id is None:
            return False
        # The role may have changed during the await.
        if self._assigned.role is NodeRole.MANAGER and is_removed_member(own_id, self._assigned):
            log.warning("manager_removed_from_raft", member=own_id, consequence="rejoining as a new member")
            self._rejoin()
        return True
