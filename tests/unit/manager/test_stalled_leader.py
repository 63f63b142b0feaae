"""A leader whose disk hangs is passed over, by itself, too."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

import msgspec

from swarmpy.manager.raft.types import NOBODY, ConfState, Leadership, Status
from swarmpy.manager.stalled_leader import LOOK_S, MOST_LOOKS, StalledLeader
from tests.support.clock import FakeClock
from tests.support.group import FakeGroup

LEADS = Leadership(is_leader=True, term=4, leader_id=1)
NOBODY_LEADS = Leadership(is_leader=False, term=4, leader_id=NOBODY)


class FakeLog:
    """A log whose thread goes on for as long as it is `well`."""

    def __init__(self, *voters: int) -> None:
        self._voters = voters
        self._ticks = 0
        self.well = True

    @property
    def ticks(self) -> int:
        self._ticks += self.well
        return self._ticks

    def status(self) -> Status:
        return msgspec.structs.replace(FakeGroup().status(), conf=ConfState(voters=self._voters))


@contextmanager
def watched(*voters: int, slowdown: int = 1) -> Iterator[tuple[FakeClock, FakeLog, StalledLeader, list[Leadership]]]:
    told: list[Leadership] = []
    clock = FakeClock()
    raft = FakeLog(*voters)
    standstill = StalledLeader(told.append, clock, lambda: slowdown)
    task = asyncio.ensure_future(standstill.watch(raft))
    try:
        yield clock, raft, standstill, told
    finally:
        task.cancel()


async def test_a_leader_that_stands_still_leads_no_more_until_it_goes_on() -> None:
    with watched(1, 2, 3) as (clock, raft, standstill, told):
        standstill.hear(LEADS)
        await clock.advance(10 * LOOK_S)
        raft.well = False
        await clock.advance((MOST_LOOKS - 1) * LOOK_S)
        assert told == [LEADS], "a machine may have been asleep for a moment"
        await clock.advance(10 * LOOK_S)
        assert told == [LEADS, NOBODY_LEADS]
        raft.well = True
        await clock.advance(10 * LOOK_S)
        assert told == [LEADS, NOBODY_LEADS, LEADS]


async def test_whoever_leads_by_then_is_told_at_once() -> None:
    other = Leadership(is_leader=False, term=5, leader_id=2)
    with watched(1, 2, 3) as (clock, raft, standstill, told):
        standstill.hear(LEADS)
        raft.well = False
        await clock.advance(10 * LOOK_S)
        raft.well = True
        standstill.hear(other)
        await clock.advance(10 * LOOK_S)
        assert told == [LEADS, NOBODY_LEADS, other]


async def test_who_has_no_majority_beside_it_or_does_not_lead_waits() -> None:
    for voters in ((1,), (1, 2)):
        with watched(*voters) as (clock, raft, standstill, told):
            standstill.hear(LEADS)
            raft.well = False
            await clock.advance(10 * LOOK_S)
            assert told == [LEADS]
    with watched(1, 2, 3) as (clock, raft, _, told):
        raft.well = False
        await clock.advance(10 * LOOK_S)
        assert not told


async def test_where_the_others_wait_longer_before_they_elect_so_does_the_leader() -> None:
    with watched(1, 2, 3, slowdown=5) as (clock, raft, standstill, told):
        standstill.hear(LEADS)
        raft.well = False
        await clock.advance(4 * MOST_LOOKS * LOOK_S)
        assert told == [LEADS]
        await clock.advance(2 * MOST_LOOKS * LOOK_S)
        assert told == [LEADS, NOBODY_LEADS]
