"""Tests of backup heartbeats while the event loop is blocked."""

from __future__ import annotations

import threading

import grpc
import pytest

from swarmpy.worker.concurrency.timers import Timers
from swarmpy.worker.session.heartbeat_thread import HUNG_AFTER_S, HeartbeatThread
from tests.support.clock import FakeClock


async def test_heartbeats_are_due_for_a_stalled_loop_but_not_a_hung_one() -> None:
    clock = FakeClock()

    def nobody() -> None:
        raise AssertionError("no thread runs here")

    pulse = HeartbeatThread(nobody, Timers(clock), 2.0, clock.monotonic)  # type: ignore[arg-type]  # it is never called
    late = {}
    for passed_s in (2.5, 3.0, HUNG_AFTER_S - 1.0, HUNG_AFTER_S + 1.0):
        await clock.advance(1000.0 + passed_s - clock.monotonic())
        late[passed_s] = pulse.is_due, pulse.next_check_s
    assert list(late.values()) == [(False, 0.5), (True, 1.0), (True, 1.0), (False, 1.0)]


async def test_session_continues_if_the_thread_cannot_start(monkeypatch: pytest.MonkeyPatch) -> None:
    """A container may have taken all that the machine has."""

    def refuse(_thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    clock = FakeClock()

    def nobody() -> grpc.Channel:
        raise AssertionError("no thread runs here")

    async with HeartbeatThread(nobody, Timers(clock), 2.0, clock.monotonic) as pulse:
        assert not pulse.is_due
