"""Backup heartbeats from a thread while the event loop is blocked, so that a busy node is not marked down."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from typing import Final, Self

import grpc
import structlog

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.api.v1 import dispatcher_pb2_grpc
from swarmpy.rpc.status import TO_ANY_LEADER
from swarmpy.worker.concurrency.timers import Timer, Timers

STALLED_AFTER_PERIODS: Final = 1.5
"""The event loop ticks once per heartbeat period. After this many periods without a tick, it counts as stalled."""
HUNG_AFTER_S: Final = 60.0
"""An event loop blocked for this long is considered hung. Heartbeats stop so that tasks get rescheduled."""
_log = structlog.get_logger()


class HeartbeatThread:
    """A watchdog thread that sends heartbeats to the manager only while the event loop is stalled.

    Use it with `async with` for the duration of a session.
    """

    def __init__(
        self,
        connect: Callable[[], grpc.Channel],
        timers: Timers,
        period_s: float,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        """
        Args:
            connect: opens a channel to the session's manager; called from the thread on first use.
            period_s: the heartbeat interval that the manager requested.
        """
        self._connect = connect
        self._timers = timers
        self._period_s = period_s
        self._monotonic = monotonic
        self._last_tick_s = monotonic()
        self._timer: Timer | None = None
        self._stopped = threading.Event()

    async def __aenter__(self) -> Self:
        self._tick()
        try:
            threading.Thread(target=self._watch, name="pulse", daemon=True).start()
        except RuntimeError as error:  # out of threads; continue without backup heartbeats
            _log.warning("heartbeat_thread_start_failed", reason=str(error))
        return self

    async def __aexit__(self, *_: object) -> None:
        self._stopped.set()
        if self._timer is not None:
            self._timer.cancel()

    @property
    def is_due(self) -> bool:
        """Whether the event loop is stalled long enough to miss heartbeats, but not yet considered hung."""
        return STALLED_AFTER_PERIODS * self._period_s <= self._monotonic() - self._last_tick_s < HUNG_AFTER_S

    @property
    def next_check_s(self) -> float:
        """How long the thread may sleep: until the event loop could count as stalled.

        During a stall, this is half a heartbeat period.
        """
        remaining_s = self._last_tick_s + STALLED_AFTER_PERIODS * self._period_s - self._monotonic()
        return remaining_s if remaining_s > 0 else self._period_s / 2

    def _tick(self) -> None:
        self._last_tick_s = self._monotonic()
        self._timer = self._timers.after(self._period_s, self._tick)

    def _watch(self) -> None:
        channel: grpc.Channel | None = None
        while not self._stopped.wait(self.next_check_s):
            if not self.is_due:
                continue
            channel = channel or self._connect()
            try:
                stub = dispatcher_pb2_grpc.DispatcherStub(channel)
                stub.Beat(pb.BeatRequest(), timeout=self._period_s, metadata=TO_ANY_LEADER)
            except grpc.RpcError:
                continue  # the session reports real failures later
        if channel is not None:
            channel.close()
