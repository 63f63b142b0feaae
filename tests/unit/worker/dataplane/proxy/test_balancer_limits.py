"""Tests of connection limits, backend withdrawal and busy tracking for plain TCP."""

from __future__ import annotations

import asyncio
import contextlib
import os
import resource
import socket

import pytest

from scripts.cluster import until
from swarmpy.model.networking.endpoints import ServicePort
from swarmpy.worker.dataplane.proxy.api import BalancerLimits, ListenKey, descriptor_budget
from swarmpy.worker.dataplane.proxy.pool import DrainingTaskSet
from tests.support.balancer import SERVICE, TARGET, BalancerRig, backend, close_connection, echo, rig
from tests.support.clock import settle
from tests.support.ports import free_port


async def ping(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.write(b"ping")
    async with asyncio.timeout(20):
        assert await reader.readexactly(4) == b"ping"


async def expect_refusal(rig: BalancerRig) -> None:
    """Connect and expect a reset, during the connect or right after it."""
    with pytest.raises(ConnectionResetError):
        reader, writer = await rig.open()
        try:
            await reader.read()
        finally:
            await close_connection(writer)


@pytest.mark.parametrize(
    "limits",
    [BalancerLimits(max_connections=4, drain_s=0.0), BalancerLimits(max_connections_per_service=2, drain_s=0.0)],
)
async def test_connections_beyond_the_limit_are_refused(limits: BalancerLimits) -> None:
    async with rig(limits=limits) as r:
        r.set_ready_backends([await r.servers.start("t", echo)])
        open_ones = [await r.open() for _ in range(2)]
        for reader, writer in open_ones:
            await ping(reader, writer)
        await expect_refusal(r)
        assert (r.counters().refused, r.counters().active, r.counters().connections) == (1, 2, 2)
        await close_connection(open_ones[0][1])
        await until(lambda: r.counters().active == 1)
        reader, writer = await r.open()
        await ping(reader, writer)
        await close_connection(open_ones[1][1])
        await close_connection(writer)


async def test_hold_timeout_fires_on_a_previously_idle_balancer() -> None:
    async with rig(limits=BalancerLimits(hold_s=5.0, drain_s=0.0)) as r:
        for _ in range(2):
            await until(lambda: r.balancer.is_idle)
            reader, writer = await r.open()
            await until(lambda: r.counters().active == 1)
            assert not r.balancer.is_idle
            await r.clock.advance(6.0)
            with contextlib.suppress(ConnectionResetError):
                assert await reader.read() == b""
            await close_connection(writer)


async def test_idle_connection_is_evicted_at_the_service_limit() -> None:
    async with rig(limits=BalancerLimits(max_connections=4, reclaim_idle_s=30.0, drain_s=0.0)) as r:
        r.set_ready_backends([await r.servers.start("t", echo)])
        silent_reader, _ = await r.open()
        await until(lambda: r.counters().active == 1)
        reader, writer = await r.open()
        await ping(reader, writer)
        await r.clock.advance(29.0)
        await expect_refusal(r)
        await r.clock.advance(1.0)
        await ping(*await r.open())
        async with asyncio.timeout(20):
            assert await silent_reader.read() == b""
        await expect_refusal(r)  # the other one has sent something since it was looked at last
        assert (r.counters().reclaimed, r.counters().refused, r.counters().active) == (1, 2, 2)
        await ping(reader, writer)


async def test_service_may_use_only_half_of_the_free_capacity() -> None:
    async with rig(limits=BalancerLimits(max_connections=8, drain_s=0.0)) as r:
        r.set_ready_backends([await r.servers.start("t", echo)])
        for _ in range(4):
            await ping(*await r.open())
        await expect_refusal(r)
        sock = socket.create_server(("127.0.0.1", 0))
        other = ListenKey("127.0.0.1", sock.getsockname()[1])
        await r.balancer.listen(other, sock, "other", ServicePort(TARGET))
        clients = [await asyncio.open_connection(*other[:2]) for _ in range(2)]
        await until(lambda: [row.active for row in r.balancer.counters() if not row.task_id] == [4, 2])
        await expect_refusal(r)
        for _, writer in clients:
            await close_connection(writer)


async def test_service_above_its_share_loses_idle_connections() -> None:
    async with rig(limits=BalancerLimits(max_connections=8, reclaim_idle_s=30.0, drain_s=0.0)) as r:
        r.set_ready_backends([await r.servers.start("t", echo)])
        for _ in range(4):
            await r.open()
        await until(lambda: r.counters().active == 4)
        sock = socket.create_server(("127.0.0.1", 0))
        other = ListenKey("127.0.0.1", sock.getsockname()[1])
        await r.balancer.listen(other, sock, "other", ServicePort(TARGET))
        clients = [await asyncio.open_connection(*other[:2]) for _ in range(2)]
        await until(lambda: [row.active for row in r.balancer.counters() if not row.task_id] == [4, 2])
        await r.clock.advance(31.0)
        await ping(*await r.open())
        assert (r.counters().reclaimed, r.counters().active) == (2, 3)
        for _, writer in clients:
            await close_connection(writer)


async def test_number_of_waiting_clients_is_limited() -> None:
    async with rig(limits=BalancerLimits(max_held=1, drain_s=0.0)) as r:
        _reader, first = await r.open()
        await until(lambda: r.counters().held == 1)
        await expect_refusal(r)
        assert (r.counters().refused, r.counters().held, r.counters().active) == (1, 1, 1)
        await close_connection(first)


async def test_waiting_client_that_disconnects_is_dropped() -> None:
    async with rig() as r:
        _reader, writer = await r.open()
        await until(lambda: r.counters().held == 1)
        await close_connection(writer)
        await r.clock.advance(1.5)
        await until(lambda: r.counters().active == 0)


async def test_idle_timeout_closes_idle_connections() -> None:
    async with rig(limits=BalancerLimits(idle_timeout_s=60.0, drain_s=0.0)) as r:
        r.set_ready_backends([await r.servers.start("t", echo)])
        idle_reader, idle = await r.open()
        await ping(idle_reader, idle)
        reader, writer = await r.open()
        async with asyncio.timeout(20):
            while r.counters().active == 2:
                await ping(reader, writer)
                await r.clock.advance(61.0)
            assert await idle_reader.read() == b""
        await ping(reader, writer)
        assert r.counters().active == 1
        await close_connection(idle)
        await close_connection(writer)


async def test_running_out_of_descriptors_leaves_clients_in_the_queue() -> None:
    async with rig() as r:
        r.set_ready_backends([await r.servers.start("t", echo)])
        spare = [os.dup(0)]
        reader, writer = await r.open()
        await ping(reader, writer)
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        os.close(spare.pop())
        probe = await r.open()
        await ping(*probe)
        low = max(int(name) for name in os.listdir("/proc/self/fd")) + 1  # noqa: PTH208  # numbers, not paths
        resource.setrlimit(resource.RLIMIT_NOFILE, (low, hard))
        try:
            while True:  # fill the holes below the limit
                spare.append(os.dup(0))
        except OSError:
            os.close(spare.pop())  # one for the client's own socket
        try:
            late_reader, late = await r.open()
            late.write(b"late")
            await settle()
        finally:
            for descriptor in spare:
                os.close(descriptor)
            resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
        async with asyncio.timeout(20):
            assert await late_reader.readexactly(4) == b"late"
        for one in (writer, probe[1], late):
            await close_connection(one)


async def test_withdrawn_backend_is_busy_until_its_connections_close() -> None:
    async with rig() as r:
        old = await r.servers.start("old", echo)
        new = await r.servers.start("new", echo)
        r.set_ready_backends([old])
        connections = [await r.open() for _ in range(2)]
        for reader, writer in connections:
            await ping(reader, writer)
        r.set_ready_backends([new])
        assert r.balancer.busy() == {"old"}
        for reader, writer in connections:
            await ping(reader, writer)
        reader, writer = await r.open()
        await ping(reader, writer)
        assert (r.counters("old").active, r.counters("new").active) == (2, 1)
        await close_connection(connections[0][1])
        await until(lambda: r.counters("old").active == 1)
        assert r.balancer.busy() == {"old"}
        await close_connection(connections[1][1])
        await until(lambda: not r.balancer.busy())
        await until(lambda: r.busy_calls == [frozenset({"old"}), frozenset()])
        assert [row.task_id for row in r.balancer.counters()] == ["", "new"]
        await close_connection(writer)


async def test_a_backend_without_connections_is_never_busy() -> None:
    async with rig() as r:
        r.set_ready_backends([backend("a", free_port()), backend("b", free_port())])
        r.set_ready_backends([])
        assert r.balancer.busy() == frozenset()
        await asyncio.sleep(0)
        assert r.busy_calls == []


async def test_a_backend_that_is_ready_again_is_not_busy_any_more() -> None:
    async with rig() as r:
        one = await r.servers.start("t", echo)
        r.set_ready_backends([one])
        reader, writer = await r.open()
        await ping(reader, writer)
        r.set_ready_backends([])
        r.set_ready_backends([one])
        assert r.balancer.busy() == frozenset()
        await ping(reader, writer)
        assert r.counters("t").active == 1
        await close_connection(writer)
        await until(lambda: r.counters("t").active == 0)
        assert r.balancer.busy() == frozenset()


async def test_removing_the_service_withdraws_its_backends() -> None:
    async with rig() as r:
        r.set_ready_backends([await r.servers.start("t", echo)])
        reader, writer = await r.open()
        await ping(reader, writer)
        r.balancer.remove_service(SERVICE)
        await r.balancer.unlisten(r.key)
        assert r.balancer.busy() == {"t"}
        await ping(reader, writer)
        await close_connection(writer)
        await until(lambda: not r.balancer.busy())


def test_a_task_is_busy_while_any_of_its_ports_is() -> None:
    seen: list[frozenset[str]] = []
    busy = DrainingTaskSet(lambda: seen.append(busy.task_ids()))
    busy.add("a")
    busy.add("a")
    busy.remove("a")
    assert busy.task_ids() == {"a"}
    busy.remove("a")
    assert seen == [frozenset({"a"}), frozenset()]


def test_the_budget_leaves_descriptors_for_others() -> None:
    soft, _hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    assert 0 < descriptor_budget() < (soft if soft != resource.RLIM_INFINITY else 1 << 20)
