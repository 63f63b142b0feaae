"""Handling of a failed control loop: transfer leadership, or wait for disk space."""

from __future__ import annotations

from typing import Final, Protocol

import structlog

from swarmpy.clock import Clock
from swarmpy.errors import SwarmError
from swarmpy.manager.membership.group import active_members
from swarmpy.manager.raft.types import RaftRole, RaftStatus

log = structlog.get_logger()

RETRY_DELAY_S: Final = 2.0


class RaftLog(Protocol):
    """The part of the Raft log interface that `LoopFailureHandler` needs."""

    def status(self) -> RaftStatus: ...

    async def transfer(self) -> None:
        """Transfer leadership to another member. Raises SwarmError if none takes over."""

    async def resign(self) -> None: ...


class LoopFailureHandler:
    """Transfers leadership after a loop fails.

    If no manager can take over and the log is full, waits for disk space.
    """

    def __init__(self, raft: RaftLog, clock: Clock) -> None:
        self._raft, self._clock = raft, clock

    async def transfer_leadership(self) -> bool:
        """Give up leadership if another voter is active. Return False if there is none and this manager remains the
        leader.
        """
        status = self._raft.status()
        if status.role is not RaftRole.LEADER:
            return True  # leadership is already lost; the notification is on its way
        if not (active_members(status) & frozenset(status.conf.voters)) - {status.member_id}:
            return False
        try:
            await self._raft.transfer()
        except SwarmError as error:
            log.warning("leadership_transfer_failed", reason=error.message)
            await self._raft.resign()
        return True

    async def wait_for_disk_space(self) -> bool:
        """If the Raft log is full, sleep for a while and return True. The manager keeps serving reads meanwhile."""
        reason = self._raft.status().log_full
        if reason is not None:
            log.warning("leader_log_full", reason=reason)
            await self._clock.sleep(RETRY_DELAY_S)
        return reason is not None
