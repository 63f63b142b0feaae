"""Tests of the supervisor of the leader's control loops."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from swarmpy.errors import Code, SwarmError, not_found
from swarmpy.manager.leadership.control_loops import ControlLoopSupervisor
from swarmpy.manager.leadership.loop_failure import RETRY_DELAY_S, LoopFailureHandler
from swarmpy.manager.raft.log.errors import LogFailedError, disk_full_error
from swarmpy.manager.raft.types import (
    ConfState,
    LeadershipStatus,
    PeerStatus,
    RaftRole,
    RaftStatus,
    ReplicationMode,
    SnapshotMark,
)
from tests.support.clock import FakeClock, settle


class Recorded:
    """A loop that notes what happens to it."""

    def __init__(self, events: list[str], name: str, work: Callable[[], Awaitable[None]]) -> None:
        self._events, self._name, self._work = events, name, work

    async def run(self) -> None:
        self._events.append(f"{self._name} starts")
        try:
            await self._work()
        finally:
            self._events.append(f"{self._name} ends")


async def forever() -> None:
    await asyncio.get_running_loop().create_future()


async def nothing() -> None:
    return


class FakeLog:
    """A log whose member leads; `log_full` says why it takes no writes."""

    def __init__(self, *peers: PeerStatus, log_full: str | None = None) -> None:
        self.log_full = log_full
        self._peers = peers

    def status(self) -> RaftStatus:
        voters = tuple(peer.member_id for peer in self._peers)
        return RaftStatus(
            1, RaftRole.LEADER, 1, 1, 1, 5, 5, 5, 0, 1, SnapshotMark(), self.log_full, ConfState(voters), self._peers
        )

    async def transfer(self) -> None:
        raise AssertionError("there is nobody")

    async def resign(self) -> None:
        raise AssertionError("there is nobody")


def leader(events: list[str], work: Callable[[], Awaitable[None]] = forever) -> ControlLoopSupervisor:
    return ControlLoopSupervisor(
        lambda: Recorded(events, "prepare", nothing),
        lambda: {"a": Recorded(events, "a", forever), "b": Recorded(events, "b", work)},
    )


def leads(yes: bool, term: int) -> LeadershipStatus:
    return LeadershipStatus(term=term, is_leader=yes, leader_id=1 if yes else 0)


async def test_loops_run_during_leadership_after_preparation() -> None:
    events: list[str] = []
    leading = leader(events)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(leading.run())
        await settle()
        assert events == []
        leading.set_leadership(leads(True, 1))
        await settle()
        assert events == ["prepare starts", "prepare ends", "a starts", "b starts"]
        leading.set_leadership(leads(False, 2))
        await settle()
        assert sorted(events[4:]) == ["a ends", "b ends"]  # a group cancels its tasks in no promised order
        leading.set_leadership(leads(True, 3))
        await settle()
        assert events[6:] == ["prepare starts", "prepare ends", "a starts", "b starts"]
        assert (leading.is_leader, leading.term) == (True, 3)
        running.cancel()
    assert sorted(events[-2:]) == ["a ends", "b ends"]


@pytest.mark.parametrize(
    ("error", "code"),
    [
        # A process that ends with NOT_FOUND or the like is never started again: that is for its configuration.
        (not_found("a row is gone"), Code.INTERNAL),
        (SwarmError(Code.UNAVAILABLE, "no longer leader"), Code.INTERNAL),
        (SwarmError(Code.CORRUPT, "an entry cannot be read"), Code.CORRUPT),
    ],
)
async def test_first_failing_loop_stops_all_loops(error: SwarmError, code: Code) -> None:
    async def fail() -> None:
        raise error

    events: list[str] = []
    leading = leader(events, fail)
    leading.set_leadership(leads(True, 1))
    with pytest.raises(ExceptionGroup) as raised:
        await leading.run()
    (failure,) = raised.value.exceptions
    assert isinstance(failure, SwarmError)
    assert failure.code is code
    assert error.message in failure.message
    assert "a ends" in events


async def test_a_loop_that_returns_is_a_bug() -> None:
    leading = leader([], nothing)
    leading.set_leadership(leads(True, 1))
    with pytest.raises(ExceptionGroup) as raised:
        await leading.run()
    assert isinstance(raised.value.exceptions[0], AssertionError)


async def test_loop_failure_transfers_leadership_if_possible() -> None:
    async def fail() -> None:
        raise SwarmError(Code.INTERNAL, "a loop's bug")

    handed_over: list[int] = []

    async def hand_over() -> bool:
        handed_over.append(leading.term)
        return True

    events: list[str] = []
    work = [fail, forever]
    leading = ControlLoopSupervisor(
        lambda: Recorded(events, "prepare", nothing), lambda: {"a": Recorded(events, "a", work.pop(0))}, hand_over
    )
    async with asyncio.TaskGroup() as group:
        running = group.create_task(leading.run())
        leading.set_leadership(leads(True, 1))
        await settle()
        assert handed_over == [1]
        leading.set_leadership(leads(False, 2))
        leading.set_leadership(leads(True, 3))
        await settle()
        assert events[-2:] == ["prepare ends", "a starts"]
        assert handed_over == [1]
        running.cancel()


def sole_leader(events: list[str], work: list, clock: FakeClock, log_full: str | None) -> ControlLoopSupervisor:
    only_peer = PeerStatus(1, 5, 6, ReplicationMode.REPLICATE, is_learner=False, active=True)
    handler = LoopFailureHandler(FakeLog(only_peer, log_full=log_full), clock)
    return ControlLoopSupervisor(
        lambda: Recorded(events, "prepare", nothing),
        lambda: {"a": Recorded(events, "a", work.pop(0))},
        handler.transfer_leadership,
        handler.wait_for_disk_space,
    )


def raising(error: Exception) -> Callable[[], Awaitable[None]]:
    async def fail() -> None:
        raise error

    return fail


DISK_FULL = disk_full_error(Path("raft"), 1)


@pytest.mark.parametrize("log_full", ["disk full", None], ids=["still full", "freed while the loops stopped"])
@pytest.mark.parametrize("error", [DISK_FULL, ExceptionGroup("", [DISK_FULL, DISK_FULL])], ids=["one", "group"])
async def test_sole_manager_restarts_its_loops_after_a_full_log(error: Exception, log_full: str | None) -> None:
    clock, events = FakeClock(), list[str]()
    leading = sole_leader(events, [raising(error), forever], clock, log_full)
    with capture_logs() as said:
        async with asyncio.TaskGroup() as group:
            running = group.create_task(leading.run())
            leading.set_leadership(leads(True, 1))
            await settle()
            assert events == (once := ["prepare starts", "prepare ends", "a starts", "a ends"])
            await clock.advance(RETRY_DELAY_S)
            assert events == [*once, *once[:3]], "the loops are there again"
            running.cancel()
    assert not [entry for entry in said if "exc_info" in entry], "tracebacks would take what space there is"


@pytest.mark.parametrize(
    "error",
    [
        KeyError("a bug"),
        SwarmError(Code.RESOURCE_EXHAUSTED, "a transaction is too large", retryable=False),
        ExceptionGroup("", [DISK_FULL, KeyError("a bug")]),
    ],
)
async def test_sole_manager_exits_after_any_other_failure(error: Exception) -> None:
    leading = sole_leader([], [raising(error)], FakeClock(), log_full=None)
    leading.set_leadership(leads(True, 1))
    with pytest.raises(ExceptionGroup):
        await leading.run()


async def test_failure_after_losing_leadership_is_ignored() -> None:
    gone = asyncio.Event()

    async def write() -> None:
        await gone.wait()
        raise SwarmError(Code.NOT_LEADER, "lost the lead")

    leading = leader([], write)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(leading.run())
        leading.set_leadership(leads(True, 1))
        await settle()
        leading.set_leadership(leads(False, 2))
        gone.set()
        await settle()
        assert not running.done()
        running.cancel()


@pytest.mark.parametrize("told_first", [True, False])
async def test_writes_lost_with_leadership_are_not_logged_as_errors(told_first: bool) -> None:
    gone = asyncio.Event()

    async def write_statuses() -> None:
        await gone.wait()
        lost = SwarmError(Code.UNAVAILABLE, "this manager no longer leads")
        raise ExceptionGroup("", [ExceptionGroup("", [lost, SwarmError(Code.NOT_LEADER, "ask the other")])])

    async def hand_over() -> bool:
        return True

    leading = ControlLoopSupervisor(
        lambda: Recorded([], "prepare", nothing), lambda: {"a": Recorded([], "a", write_statuses)}, hand_over
    )
    with capture_logs() as said:
        async with asyncio.TaskGroup() as group:
            running = group.create_task(leading.run())
            leading.set_leadership(leads(True, 1))
            await settle()
            if told_first:
                leading.set_leadership(leads(False, 2))
            gone.set()
            await settle()
            assert not running.done()
            running.cancel()
    assert [entry for entry in said if "exc_info" in entry or entry["log_level"] == "error"] == []


async def test_a_write_to_a_failed_disk_is_logged_without_a_traceback() -> None:
    async def write() -> None:
        failure = LogFailedError(Path("wal"), "writing", OSError(errno.EROFS, "Read-only file system"))
        raise SwarmError(failure.code, failure.message) from failure  # as the store passes it to each caller

    leading = leader([], write)
    leading.set_leadership(leads(True, 1))
    with capture_logs() as entries, pytest.raises(ExceptionGroup):
        await leading.run()
    assert not [entry for entry in entries if "exc_info" in entry]
