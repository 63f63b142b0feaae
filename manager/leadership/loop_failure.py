"""Handling of a failed control loop: transfer leadership, or wait for disk space."""

from __future__ import annotations

from typing import Final, Protocol

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.membership.group import active_members
from swarmpy.manager.raft.types import RaftRole, RaftStatus
from swarmpy.util.aio.exception_groups import leaf_exceptions
from swarmpy.util.clock import Clock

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

    async def wait_for_disk_space(self, failure: Exception) -> bool:
        """If the Raft log is full, or was when it caused `failure`, sleep for a while and return True.

        The manager keeps serving reads meanwhile. The log's status alone cannot decide this, because space may have
        been freed while the loops were stopping.
        """
        reason = self._raft.status().log_full
        errors = leaf_exceptions(failure)
        if reason is None and all(is_log_full_error(error) or is_log_full_error(error.__cause__) for error in errors):
            reason = str(errors[0])
        if reason is not None:
            log.warning("leader_log_full", reason=reason)
            await self._clock.sleep(RETRY_DELAY_S)
        return reason is not None


def is_log_full_error(error: BaseException | None) -> bool:
    """Return whether the error is a write that the Raft log has no space for at present."""
    # An oversized transaction has the same code but is not retryable: that is a bug in the loop.
    return isinstance(error, SwarmError) and error.code is Code.RESOURCE_EXHAUSTED and error.retryable
