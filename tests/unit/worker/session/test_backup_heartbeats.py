"""Tests of the heartbeats that a worker sends through other managers."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

import grpc

from swarmpy.worker.session.backup_heartbeats import BackupHeartbeats
from tests.support.clock import FakeClock, settle


class FakeManagers:
    """Records the heartbeats that reach the leader. Calls to a manager that is not in `reachable` time out."""

    def __init__(self):
        self.clock, self.reachable = FakeClock(), {"m2", "m3"}
        self.start_s = self.clock.monotonic()
        self.received, self.open_channels = [], 0

    @asynccontextmanager
    async def dial(self, address):
        self.open_channels += 1
        try:
            yield FakeChannel(self, address)
        finally:
            self.open_channels -= 1


class FakeChannel:
    def __init__(self, managers, address):
        self._managers, self._address = managers, address

    def stream_stream(self, *args, **options):
        """Return no method, since the session does not use this channel."""

    def unary_unary(self, *args, **options):
        return self._beat

    async def _beat(self, request, **options):
        managers = self._managers
        if self._address not in managers.reachable:
            await managers.clock.sleep(options["timeout"])
            raise grpc.RpcError
        assert request.boot_id == "boot"
        managers.received.append((managers.clock.monotonic() - managers.start_s, self._address))


@asynccontextmanager
async def open_session():
    managers = FakeManagers()
    backup = BackupHeartbeats(lambda: ("m1", "m2", "m3"), "boot", managers.clock)
    backup.on_ack(2.0)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(backup.run(managers.dial))
        await settle()
        yield backup, managers
        running.cancel()


async def test_nothing_is_sent_while_the_leader_acknowledges_heartbeats():
    async with open_session() as (backup, managers):
        for _ in range(10):
            await managers.clock.advance(2.5)
            backup.on_ack()
        assert (managers.received, managers.open_channels) == ([], 0)


async def test_heartbeats_go_through_one_manager_until_the_session_works_again():
    async with open_session() as (backup, managers):
        await managers.clock.advance(8.0)
        assert managers.received == [(3.0, "m2"), (3.0, "m3"), (5.0, "m2"), (7.0, "m2")]
        backup.on_ack()
        await managers.clock.advance(2.5)
        assert (len(managers.received), managers.open_channels) == (4, 0)


async def test_they_start_later_in_a_failover_but_before_the_timeout_of_an_unchanged_leader():
    async with open_session() as (backup, managers):
        await managers.clock.advance(1.9)
        backup.on_leader_lost()
        await managers.clock.advance(4.1)
        assert managers.received == [(5.0, "m2"), (5.0, "m3")]
        backup.on_ack(2.0)
        await managers.clock.advance(3.0)
        assert managers.received[2:] == [(9.0, "m2"), (9.0, "m3")], "the next silence has the normal limit"


async def test_the_end_of_a_silent_session_does_not_interrupt_them():
    async with open_session() as (backup, managers):
        await managers.clock.advance(3.5)
        backup.on_leader_lost()
        await managers.clock.advance(2.0)
        assert managers.received == [(3.0, "m2"), (3.0, "m3"), (5.0, "m2")]


async def test_a_swarm_that_has_grown_allows_a_longer_silence():
    async with open_session() as (backup, managers):
        backup.on_ack(4.0)
        await managers.clock.advance(10.0)
        assert managers.received == [(9.0, "m2"), (9.0, "m3")], "3 s before the leader's timeout"


async def test_in_a_large_swarm_they_end_after_the_longest_timeout_until_the_next_acknowledgement():
    async with open_session() as (backup, managers):
        backup.on_ack(4.0)
        await managers.clock.advance(300.0)
        assert (managers.received[-1], managers.open_channels) == ((57.0, "m2"), 0)
        backup.on_ack(4.0)
        await managers.clock.advance(10.0)
        assert managers.received[-1] == (309.0, "m3")


async def test_losing_that_manager_too_costs_one_heartbeat():
    async with open_session() as (_, managers):
        await managers.clock.advance(4.0)
        managers.reachable = {"m3"}
        await managers.clock.advance(4.0)
        assert managers.received[2:] == [(7.0, "m3")]


async def test_a_manager_that_returns_after_minutes_hears_the_node_within_a_period():
    async with open_session() as (_, managers):
        managers.reachable = set()
        await managers.clock.advance(300.0)
        managers.reachable = {"m1"}
        await managers.clock.advance(2.0)
        assert [address for _, address in managers.received] == ["m1"]
