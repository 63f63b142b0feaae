"""Detection of a stalled leader: stops acting as leader when the Raft thread has been blocked for several seconds.

The Raft thread blocks on disk I/O. If the disk hangs without an error, the other managers elect a new leader and this
one never finds out. Nodes would stay connected to it, and the new leader would mark them as down.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

import structlog

from swarmpy.manager.raft.types import NO_MEMBER, LeadershipStatus, RaftStatus
from swarmpy.util.clock import Clock, until_tick_s

log = structlog.get_logger()

CHECK_INTERVAL_S: Final = 1.0
MAX_MISSED_CHECKS: Final = 3
"""Consecutive checks without a Raft tick that count as a stall. A suspended machine misses only one."""

MIN_VOTERS: Final = 3
"""The fewest voters at which a stalled leader can be replaced. With fewer, the other managers have no majority."""


class RaftLog(Protocol):
    """The Raft log interface for stall detection; `ticks` advances while its thread is making progress."""

    @property
    def ticks(self) -> int: ...

    def status(self) -> RaftStatus: ...


class RaftStallDetector:
    """Forwards leadership changes, and reports leadership as lost while Raft is stalled.

    Requires `watch` to be running.

    Args:
        notify: callback for each leadership change.
        slowdown: returns the factor by which the election timeout is currently extended.
    """

    def __init__(
        self, notify: Callable[[LeadershipStatus], None], clock: Clock, slowdown: Callable[[], float] = lambda: 1
    ) -> None:
        self._notify, self._clock, self._slowdown = notify, clock, slowdown
        self._leadership = LeadershipStatus(is_leader=False, term=0, leader_id=NO_MEMBER)
        self._is_stalled = False

    def set_leadership(self, leadership: LeadershipStatus) -> None:
        """Forward a leadership change from the Raft thread, which also shows that the thread is running."""
        self._leadership, self._is_stalled = leadership, False
        self._notify(leadership)

    async def watch(self, raft: RaftLog) -> None:
        """Monitor the Raft thread for stalls until cancelled."""
        ticks, missed_checks = raft.ticks, 0
        while True:
            await self._clock.sleep(until_tick_s(self._clock, CHECK_INTERVAL_S))
            before, ticks = ticks, raft.ticks
            missed_checks = missed_checks + 1 if ticks == before else 0
            can_be_replaced = self._leadership.is_leader and len(raft.status().conf.voters) >= MIN_VOTERS
            if missed_checks >= MAX_MISSED_CHECKS * self._slowdown() and can_be_replaced and not self._is_stalled:
                self._is_stalled = True
                log.error(
                    "raft_stalled",
                    reason="the disk with this manager's Raft log is not responding; another manager will take over",
                )
                self._notify(LeadershipStatus(is_leader=False, term=self._leadership.term, leader_id=NO_MEMBER))
            elif not missed_checks and self._is_stalled:
                log.info("raft_resumed")
                self.set_leadership(self._leadership)  # if there is a new leader, Raft reports it next
