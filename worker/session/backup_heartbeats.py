"""Heartbeats through the other managers while the session is silent or closed, so that the node is not marked down.

Giving up a dead connection and finding another path takes longer than the leader waits. With a period of 2 s:

    0 s    the leader acknowledges a heartbeat, and then the link to it fails
    3 s    no acknowledgement: a heartbeat goes to each other manager, which passes it on; repeated every 2 s
    6 s    the leader would have marked the node down
    7 s    TCP gives up the session; a follower names the leader, and the node tries to connect to it
    12 s   that has timed out, so a follower relays the session, and these heartbeats stop

These backup heartbeats also reach a new leader within one period, however long the session's backoff has grown. With a
longer period, as in a large swarm, a new leader waits long enough for the session itself. The backup heartbeats then
stop once the node must have been marked down, so that thousands of returning nodes do not connect to every manager.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from typing import Final

import grpc
import grpc.aio

from swarmpy.api.v1 import dispatcher_pb2 as pb
from swarmpy.api.v1 import dispatcher_pb2_grpc
from swarmpy.model.cluster.cluster import ClusterSpec
from swarmpy.model.workload.absence import MAX_MISSED_HEARTBEATS, MAX_MISSED_IN_PARTITION
from swarmpy.rpc.status import TO_ANY_LEADER
from swarmpy.util.clock import Clock, wait_with_timeout

SILENT_AFTER_PERIODS: Final = 1.5
SILENT_AFTER_PERIODS_IN_FAILOVER: Final = 2.5
"""During a failover, backup heartbeats start after this many periods without an acknowledgement. That is still within
the old leader's timeout, in case the leader has not changed after all.
"""
LEAD_TIME_S: Final = 3.0
"""With a long heartbeat period, backup heartbeats start only this long before the node would be marked down.

Starting earlier would add load to a leader that is already slow.
"""
_ROUND_TRIP_STEPS: Final = 10
"""About how many iterations of the event loop it takes to send a heartbeat and to read its acknowledgement."""


class BackupHeartbeats:
    """Sends a heartbeat every period for as long as the leader acknowledges none over the session.

    Args:
        managers: returns the addresses to send to, without the manager that the session is connected or connecting to.
    """

    def __init__(self, managers: Callable[[], Sequence[str]], boot_id: str, clock: Clock) -> None:
        self._managers, self._boot_id, self._clock = managers, boot_id, clock
        self.period_s = ClusterSpec().heartbeat_period_s
        self._acknowledged_s = clock.monotonic()
        self._silent_after_periods = SILENT_AFTER_PERIODS
        self._changed = asyncio.Event()

    @property
    def has_given_up(self) -> bool:
        """Whether this node belongs to a large swarm, and has been silent for so long that it is marked down."""
        silent_s = self._clock.monotonic() - self._acknowledged_s
        return self.period_s > ClusterSpec().heartbeat_period_s and silent_s > MAX_MISSED_IN_PARTITION * self.period_s

    def on_leader_lost(self) -> None:
        """Record that the session has ended, although this node did not close it.

        If heartbeats were being acknowledged until now, postpone the backup heartbeats to allow time for a failover. A
        new leader waits six heartbeat periods for each node, and backup connections from all nodes would only delay
        their new sessions.
        """
        if self._remaining_s() > 0:
            self._silent_after_periods = SILENT_AFTER_PERIODS_IN_FAILOVER

    def on_ack(self, period_s: float = 0.0) -> None:
        """Record the start of a session, or a heartbeat's acknowledgement.

        `period_s` is the heartbeat period, if the leader has sent one. It gets longer as the swarm grows.
        """
        # Wake `run` to restart its timer. The old timer would otherwise wake this process again for nothing.
        self._changed.set()
        self.period_s = period_s or self.period_s
        self._silent_after_periods = SILENT_AFTER_PERIODS
        self._acknowledged_s = self._clock.monotonic()

    async def run(self, dial: Callable[[str], grpc.aio.Channel]) -> None:
        """Send heartbeats whenever they are needed, until cancelled."""
        while True:
            self._changed.clear()
            if self.has_given_up:
                await self._changed.wait()
            elif (remaining_s := self._remaining_s()) > 0:
                await self._wait_for_silence(remaining_s)
            else:
                await self._send_while_silent(dial)

    async def _wait_for_silence(self, duration_s: float) -> None:
        """Wait for a heartbeat's acknowledgement. Wait longer if this process is busy, since it may just be unread.

        Opening backup connections would only add to the load of this process.
        """
        due_s = self._clock.monotonic() + duration_s
        await wait_with_timeout(self._clock, duration_s, self._changed.wait())
        if self._remaining_s() <= 0 and (lag_s := self._clock.monotonic() - due_s) > 0:
            await wait_with_timeout(self._clock, min(_ROUND_TRIP_STEPS * lag_s, self.period_s), self._changed.wait())

    def _remaining_s(self) -> float:
        timeout_s = MAX_MISSED_HEARTBEATS * self.period_s
        silence_s = max(self._silent_after_periods * self.period_s, timeout_s - LEAD_TIME_S)
        return self._acknowledged_s + silence_s - self._clock.monotonic()

    async def _send_while_silent(self, dial: Callable[[str], grpc.aio.Channel]) -> None:
        """Send heartbeats through all managers, then only through one that works, to spare the leader duplicates."""
        channels: dict[str, grpc.aio.Channel] = {}
        working: list[str] = []
        async with AsyncExitStack() as stack:
            while self._remaining_s() <= 0 and not self._changed.is_set() and not self.has_given_up:
                async with asyncio.TaskGroup() as group:
                    group.create_task(wait_with_timeout(self._clock, self.period_s, self._changed.wait()))
                    sends = {}
                    for address in working[:1] or self._managers():
                        if address not in channels:
                            channels[address] = await stack.enter_async_context(dial(address))
                        sends[address] = group.create_task(self._send(channels[address]))
                working = [address for address, send in sends.items() if send.result()]

    async def _send(self, channel: grpc.aio.Channel) -> bool:
        """Send one heartbeat, and return whether the leader accepted it. Errors are left for the session to report."""
        stub, request = dispatcher_pb2_grpc.DispatcherStub(channel), pb.BeatRequest(boot_id=self._boot_id)
        try:
            await stub.Beat(request, timeout=self.period_s, metadata=TO_ANY_LEADER, wait_for_ready=True)
        except grpc.RpcError:
            return False
        return True
