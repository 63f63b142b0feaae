"""Who leads, as the rest of the manager is told: not this one once its Raft thread has stood still for seconds.

That thread waits for the disk. While one hangs without an error the other managers elect a leader, of which this one
does not hear. Nodes would stay in touch with it, and the new leader take them for dead.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final, Protocol

import structlog

from swarmpy.clock import Clock
from swarmpy.manager.raft.types import NOBODY, Leadership, Status

log = structlog.get_logger()

LOOK_S: Final = 1.0
MOST_LOOKS: Final = 3
"""How many looks in a row may find no tick: a whole machine that was asleep shows in one."""

LEAST_VOTERS: Final = 3
"""With fewer the others are no majority, and nobody leads in its place."""


class Log(Protocol):
    """The replicated log, of which only its thread's ticks tell whether it goes on."""

    @property
    def ticks(self) -> int: ...

    def status(self) -> Status: ...


class StalledLeader:
    """Passes on who leads; `watch` must be under way.

    Args:
        tell: is told of every change.
        slowdown: returns how many times as long as usual the others wait before they elect.
    """

    def __init__(
        self, tell: Callable[[Leadership], None], clock: Clock, slowdown: Callable[[], float] = lambda: 1
    ) -> None:
        self._tell, self._clock, self._slowdown = tell, clock, slowdown
        self._heard = Leadership(is_leader=False, term=0, leader_id=NOBODY)
        self._is_passed_over = False

    def hear(self, leadership: Leadership) -> None:
        """Take what the Raft thread says, which goes on then."""
        self._heard, self._is_passed_over = leadership, False
        self._tell(leadership)

    async def watch(self, raft: Log) -> None:
        """Look after the thread until cancelled."""
        ticks, looks = raft.ticks, 0
        while True:
            await self._clock.sleep(LOOK_S)
            before, ticks = ticks, raft.ticks
            looks = looks + 1 if ticks == before else 0
            can_be_passed_over = self._heard.is_leader and len(raft.status().conf.voters) >= LEAST_VOTERS
            if looks >= MOST_LOOKS * self._slowdown() and can_be_passed_over and not self._is_passed_over:
                self._is_passed_over = True
                log.error("raft_stands_still", reason="the disk of this manager's log does not answer; others lead")
                self._tell(Leadership(is_leader=False, term=self._heard.term, leader_id=NOBODY))
            elif not looks and self._is_passed_over:
                log.info("raft_goes_on")
                self.hear(self._heard)  # if another one leads, that is told next
