"""Tests of sessions that arrive during an election."""

from __future__ import annotations

import asyncio
from pathlib import Path

from scripts.cluster import until
from swarmpy.errors import Code
from swarmpy.manager.dispatcher.elections import MAX_HOLD_S, ElectionHold
from tests.support.clock import FakeClock, settle
from tests.support.cluster import run_control_loops
from tests.support.dispatcher_harness import DispatcherHarness, ScriptedWorker, run_dispatcher


async def open_held_session(harness: DispatcherHarness) -> ScriptedWorker:
    harness.dispatcher.election.start()
    worker = ScriptedWorker(harness.session())
    await worker.hello(welcome=False)
    await until(harness.clock.has_sleepers, what="the session is held")
    return worker


async def test_winner_of_an_election_accepts_the_held_session(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path, leads=False) as harness:
        worker = await open_held_session(harness)
        async with run_control_loops(harness.dispatcher):
            assert (await worker.read()).WhichOneof("message") == "welcome"


async def test_loser_of_an_election_refuses_the_held_session(tmp_path: Path) -> None:
    async with run_dispatcher(tmp_path, leads=False) as harness:
        worker = await open_held_session(harness)
        harness.dispatcher.election.end()
        assert (await worker.wait_for_end()).code is Code.NOT_LEADER


async def is_held(hold: ElectionHold) -> bool:
    waiting = asyncio.create_task(hold.wait())
    await settle()
    return waiting.cancel()


async def test_manager_without_a_quorum_stops_holding_sessions() -> None:
    clock = FakeClock()
    hold = ElectionHold(clock)
    assert not await is_held(hold)
    hold.start()
    await clock.advance(MAX_HOLD_S / 2)
    waiting = asyncio.create_task(hold.wait())
    await clock.advance(MAX_HOLD_S / 4)
    assert not waiting.done()
    await clock.advance(MAX_HOLD_S / 4)
    assert waiting.done()
    hold.start()
    assert not await is_held(hold), "the same election is still going on"
    hold.end()
    hold.start()
    assert await is_held(hold)
