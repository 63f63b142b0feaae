"""Tests of the load balancer's graceful shutdown, and of which HTTP clients count as idle."""

from __future__ import annotations

import asyncio

import pytest

from scripts.cluster import until
from swarmpy.model.networking.endpoints import AppProtocol
from swarmpy.worker.dataplane.proxy.api import BalancerLimits
from tests.support.balancer import rig
from tests.support.clock import settle
from tests.support.http_peers import named_backend, ok, read_head, read_response, scripted_backend
from tests.support.ports import free_port

HTTP = AppProtocol.HTTP
GET = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"
POST = b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nhi"
UPGRADE = b"GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: x\r\n\r\n"
PATIENT = BalancerLimits(announce_timeout_s=30.0, finish_timeout_s=30.0, drain_s=0.0)
DEADLINE_S = 60.0


async def test_idle_client_gets_connection_close_in_its_next_response() -> None:
    async with rig(HTTP, PATIENT) as r, asyncio.timeout(DEADLINE_S):
        r.set_ready_backends([await r.servers.start("t", named_backend(b"t"))])
        reader, writer = await r.open()
        writer.write(GET)
        assert (await read_response(reader)).header("connection") is None
        async with asyncio.TaskGroup() as tasks:
            draining = tasks.create_task(r.drain())
            await settle()
            assert not draining.done()
            writer.write(POST)
            reply = await read_response(reader)
            assert (reply.body, reply.header("connection")) == (b"t 2", "close")
            assert await reader.read() == b""
            writer.close()


async def test_new_clients_are_served_with_connection_close_during_drain() -> None:
    async with rig(HTTP, PATIENT) as r, asyncio.timeout(DEADLINE_S):
        r.set_ready_backends([await r.servers.start("t", named_backend(b"t"))])
        _reader, idle = await r.open()
        await until(lambda: r.counters().active == 1)
        async with asyncio.TaskGroup() as tasks:
            draining = tasks.create_task(r.drain())
            await settle()
            reader, writer = await r.open()
            writer.write(GET)
            reply = await read_response(reader)
            assert (reply.body, reply.header("connection")) == (b"t 0", "close")
            writer.close()
            assert not draining.done()
            idle.close()


async def test_close_is_announced_after_a_response_already_in_progress() -> None:
    release = asyncio.Event()

    async def in_two(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nha")
        await release.wait()
        writer.write(b"lf")
        await read_head(reader)
        writer.write(ok(b"last"))

    async with rig(HTTP, PATIENT) as r, asyncio.timeout(DEADLINE_S):
        r.set_ready_backends([await r.servers.start("t", in_two)])
        reader, writer = await r.open()
        writer.write(GET)
        await reader.readuntil(b"ha")
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(r.drain())
            await settle()
            release.set()
            assert await reader.readexactly(2) == b"lf"
            writer.write(GET)
            reply = await read_response(reader)
            assert (reply.body, reply.header("connection")) == (b"last", "close")
            writer.close()


async def test_client_is_not_awaited_or_aborted_after_a_long_response() -> None:
    release = asyncio.Event()

    async def in_two(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\n\r\nha")
        await release.wait()
        writer.write(b"lf")
        await read_head(reader)
        writer.write(ok(b"last"))

    limits = BalancerLimits(announce_timeout_s=0.0, finish_timeout_s=DEADLINE_S, drain_s=30.0)
    async with rig(HTTP, limits) as r, asyncio.timeout(DEADLINE_S / 2):
        r.set_ready_backends([await r.servers.start("t", in_two)])
        reader, writer = await r.open()
        writer.write(GET)
        await reader.readuntil(b"ha")
        async with asyncio.TaskGroup() as tasks:
            draining = tasks.create_task(r.drain())
            await settle()
            release.set()
            await draining
        assert await reader.readexactly(2) == b"lf"
        writer.write(GET)
        reply = await read_response(reader)
        assert (reply.body, reply.header("connection")) == (b"last", "close")
        writer.close()


async def test_only_the_last_pipelined_response_announces_close() -> None:
    release = asyncio.Semaphore(0)

    async def answer(_head: bytes, _body: bytes) -> bytes:
        await release.acquire()
        return ok(b"one")

    async with rig(HTTP, PATIENT) as r, asyncio.timeout(DEADLINE_S):
        r.set_ready_backends([await r.servers.start("t", scripted_backend(answer))])
        reader, writer = await r.open()
        writer.write(GET + GET)
        await until(lambda: r.servers.connections() == 1)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(r.drain())
            await settle()
            seen = []
            for _ in range(2):
                release.release()
                seen.append((await read_response(reader)).header("connection"))
            assert seen == [None, "close"]
            writer.close()


async def test_idle_client_is_eventually_closed_cleanly() -> None:
    async with rig(HTTP, BalancerLimits(announce_timeout_s=0.0, drain_s=30.0)) as r, asyncio.timeout(DEADLINE_S):
        r.set_ready_backends([await r.servers.start("t", named_backend(b"t"))])
        reader, writer = await r.open()
        writer.write(GET)
        await read_response(reader)
        await r.drain()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(r.stop_balancer())
            assert await reader.read() == b""
            writer.close()


async def upgrading(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Answer each request, and be no HTTP server any more once that is asked for."""
    while head := await read_head(reader):
        if b"Upgrade" in head:
            writer.write(b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: x\r\n\r\n")
            await reader.read()
            return
        writer.write(ok(b"plain"))


async def test_http_ports_accept_clients_while_a_tunnel_drains() -> None:
    async with rig(HTTP, PATIENT) as r, asyncio.timeout(DEADLINE_S):
        r.set_ready_backends([await r.servers.start("t", upgrading)])
        tunnel_reader, tunnel = await r.open()
        tunnel.write(UPGRADE)
        await read_head(tunnel_reader)
        async with asyncio.TaskGroup() as tasks:
            draining = tasks.create_task(r.drain())
            await settle()
            reader, writer = await r.open()
            writer.write(GET)
            reply = await read_response(reader)
            assert (reply.body, reply.header("connection")) == (b"plain", "close")
            writer.close()
            assert not draining.done()
            tunnel.close()


async def test_tcp_ports_stop_accepting_during_drain() -> None:
    async with rig(AppProtocol.TCP, PATIENT, port=free_port()) as r, asyncio.timeout(DEADLINE_S):
        r.set_ready_backends([await r.servers.start("t", upgrading)])
        reader, writer = await r.open()
        writer.write(GET)
        await read_response(reader)
        async with asyncio.TaskGroup() as tasks:
            draining = tasks.create_task(r.drain())
            await settle()
            with pytest.raises(ConnectionRefusedError):  # by the test's socket, of which nobody has a copy
                await r.open()
            writer.write(GET)
            assert (await read_response(reader)).body == b"plain"
            assert not draining.done()
            writer.close()


@pytest.mark.parametrize("protocol", [HTTP, AppProtocol.TCP])
async def test_connections_are_aborted_after_the_drain_timeout(protocol: AppProtocol) -> None:
    limits = BalancerLimits(announce_timeout_s=30.0, finish_timeout_s=0.0, drain_s=30.0)
    async with rig(protocol, limits) as r, asyncio.timeout(DEADLINE_S):
        r.set_ready_backends([await r.servers.start("t", upgrading)])
        reader, writer = await r.open()
        writer.write(UPGRADE)
        await read_head(reader)
        await r.drain()
        with pytest.raises(ConnectionResetError):
            await reader.read()


async def test_client_awaiting_a_response_is_not_idle() -> None:
    release = asyncio.Event()

    async def answer(head: bytes, _body: bytes) -> bytes:
        if b"/slow" in head:
            await release.wait()
        return ok(b"quick")

    async with (
        rig(HTTP, BalancerLimits(max_connections=4, reclaim_idle_s=30.0, drain_s=0.0)) as r,
        asyncio.timeout(DEADLINE_S),
    ):
        r.set_ready_backends([await r.servers.start("t", scripted_backend(answer))])
        _waiting, waiting_writer = await r.open()
        waiting_writer.write(GET.replace(b"/", b"/slow", 1))
        await until(lambda: r.servers.connections() == 1)
        idle, _ = await r.open()
        await until(lambda: r.counters().active == 2)
        await r.clock.advance(31.0)
        reader, writer = await r.open()
        writer.write(GET)
        assert (await read_response(reader)).body == b"quick"
        assert await idle.read() == b""
        assert (r.counters().reclaimed, r.counters().active, r.servers.connections()) == (1, 2, 2)
        release.set()
