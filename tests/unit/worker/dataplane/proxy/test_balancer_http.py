"""Tests of HTTP/1.1 proxying, on real loopback sockets."""

from __future__ import annotations

import asyncio

import pytest

from scripts.cluster import until
from swarmpy.model.networking.endpoints import AppProtocol, ServiceEndpoint, ServicePort
from swarmpy.worker.dataplane.proxy.api import BalancerLimits
from tests.support.balancer import SERVICE, TARGET, backend, rig
from tests.support.http_peers import named_backend, ok, read_head, read_response, scripted_backend
from tests.support.ports import free_port

HTTP = AppProtocol.HTTP
GET = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"


async def test_clients_are_balanced_round_robin_and_keep_their_backend() -> None:
    async with rig(HTTP) as r:
        r.set_ready_backends([await r.servers.start(f"t{n}", named_backend(b"t%d" % n)) for n in range(2)])
        first, second = await r.open(), await r.open()
        bodies = []
        for reader, writer in (first, second, first, second, first):
            writer.write(GET)
            bodies.append((await read_response(reader)).body)
        assert bodies == [b"t0 0", b"t1 0", b"t0 0", b"t1 0", b"t0 0"]
        assert (r.counters().requests, r.counters("t0").requests, r.counters("t1").requests) == (5, 3, 2)
        assert r.counters("t0").bytes_in == 3 * len(GET)


async def test_a_client_without_a_request_occupies_no_backend() -> None:
    async with rig(HTTP) as r:
        r.set_ready_backends([await r.servers.start("t", named_backend(b"t"))])
        _reader, writer = await r.open()
        writer.write(b"\r\n")
        await until(lambda: r.counters().active == 1)
        assert r.servers.connections() == 0
        assert r.counters("t").connections == 0


async def test_pipelined_requests_are_answered_in_order() -> None:
    async def answer(head: bytes, _body: bytes) -> bytes:
        return ok(head.split()[1])

    async with rig(HTTP) as r:
        r.set_ready_backends([await r.servers.start("t", scripted_backend(answer))])
        reader, writer = await r.open()
        writer.write(b"".join(b"GET /%d HTTP/1.1\r\nHost: a\r\n\r\n" % n for n in range(50)))
        assert [(await read_response(reader)).body for _ in range(50)] == [b"/%d" % n for n in range(50)]
        assert r.counters().requests == 50


async def test_a_body_waits_for_100_continue() -> None:
    async def handler(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while await read_head(reader):
            writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
            body = await reader.readexactly(4)
            writer.write(ok(body))

    async with rig(HTTP) as r:
        r.set_ready_backends([await r.servers.start("t", handler)])
        reader, writer = await r.open()
        for body in (b"one.", b"two."):
            writer.write(b"PUT / HTTP/1.1\r\nHost: a\r\nExpect: 100-continue\r\nContent-Length: 4\r\n\r\n")
            assert (await read_response(reader)).status == "HTTP/1.1 100 Continue"
            writer.write(body)
            assert (await read_response(reader)).body == body
        assert r.counters().requests == 2


async def test_head_responses_have_no_body() -> None:
    async def answer(head: bytes, _body: bytes) -> bytes:
        return ok(b"x" * 9) if head.startswith(b"GET") else b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n"

    async with rig(HTTP) as r:
        one, two = (
            await r.servers.start("one", scripted_backend(answer)),
            await r.servers.start("two", scripted_backend(answer)),
        )
        r.set_ready_backends([one])
        reader, writer = await r.open()
        for _ in range(3):
            writer.write(GET.replace(b"GET", b"HEAD"))
            assert (await read_response(reader, bodiless=True)).status == "HTTP/1.1 200 OK"
        r.set_ready_backends([two])
        assert r.balancer.busy() == frozenset()
        writer.write(GET)
        assert (await read_response(reader)).body == b"x" * 9


async def test_upgraded_connection_is_tunnelled() -> None:
    async def handler(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\nhello")
        while data := await reader.read(1 << 16):
            writer.write(data)

    async with rig(HTTP) as r:
        r.set_ready_backends([await r.servers.start("t", handler)])
        reader, writer = await r.open()
        writer.write(b"GET / HTTP/1.1\r\nHost: a\r\nConnection: upgrade\r\nUpgrade: echo\r\n\r\n")
        assert (await read_response(reader)).status.startswith("HTTP/1.1 101")
        assert await reader.readexactly(5) == b"hello"
        r.set_ready_backends([])
        assert r.balancer.busy() == {"t"}
        data = b"\x00\xff" * 500_000
        writer.write(data)
        writer.write_eof()
        async with asyncio.timeout(10):
            assert await reader.read(-1) == data
        await until(lambda: not r.balancer.busy() and r.counters().active == 0)


async def test_http_2_with_prior_knowledge_is_tunnelled() -> None:
    preface = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"

    async def handler(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        assert await reader.readexactly(len(preface)) == preface
        writer.write(b"\x00\x00\x00\x04\x00")
        assert await reader.read() == b""

    async with rig(HTTP) as r:
        r.set_ready_backends([await r.servers.start("t", handler)])
        reader, writer = await r.open()
        writer.write(preface)
        assert await reader.readexactly(5) == b"\x00\x00\x00\x04\x00"
        writer.write_eof()
        assert await reader.read() == b""


@pytest.mark.parametrize("chunked", [False, True])
async def test_large_body_arrives_intact(chunked: bool) -> None:
    size, piece = 6 << 20, bytes(1 << 16)

    async def handler(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        total = 0
        if chunked:
            while line := int(await reader.readline(), 16):
                total += len(await reader.readexactly(line))
                await reader.readline()
            await reader.readline()
        else:
            total = len(await reader.readexactly(size))
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % total)
        for _ in range(total // len(piece)):
            writer.write(piece)
            await writer.drain()
        await reader.read()

    async with rig(HTTP) as r:
        r.set_ready_backends([await r.servers.start("t", handler)])
        reader, writer = await r.open()
        length = b"Transfer-Encoding: chunked" if chunked else b"Content-Length: %d" % size
        writer.write(b"POST / HTTP/1.1\r\nHost: a\r\n" + length + b"\r\n\r\n")
        for _ in range(size // len(piece)):
            writer.write(b"%x\r\n%b\r\n" % (len(piece), piece) if chunked else piece)
            await writer.drain()
        if chunked:
            writer.write(b"0\r\n\r\n")
        reply = await read_response(reader, deadline_s=20)
        assert len(reply.body) == size
        assert r.counters().requests == 1


async def test_response_without_length_ends_at_eof() -> None:
    async def handler(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(b"HTTP/1.0 200 OK\r\n\r\n" + b"x" * 300_000)

    async with rig(HTTP) as r:
        r.set_ready_backends([await r.servers.start("t", handler)])
        reader, writer = await r.open()
        writer.write(GET)
        async with asyncio.timeout(20):
            assert (await reader.read(-1)).endswith(b"x" * 300_000)
        writer.close()
        await until(lambda: r.counters().active == 0)


@pytest.mark.parametrize("head", [b"GET / HTTP/1.0\r\n\r\n", b"GET / HTTP/1.1\r\nConnection: close\r\n\r\n"])
async def test_connection_close_request_is_honored(head: bytes) -> None:
    async with rig(HTTP) as r:
        r.set_ready_backends([await r.servers.start("t", named_backend(b"t"))])  # keeps its side open
        reader, writer = await r.open()
        writer.write(head)
        async with asyncio.timeout(20):
            assert (await reader.read(-1)).endswith(b"t 0")
        writer.close()
        await until(lambda: r.counters().active == 0 and r.servers.connections() == 0)


async def test_client_may_half_close_after_the_request() -> None:
    async with rig(HTTP) as r:
        reader, writer = await r.open()
        r.set_ready_backends([backend("dead", free_port())])
        writer.write(GET)
        writer.write_eof()
        await until(lambda: r.counters("dead").failed == 1)
        await r.clock.advance(1.1)  # the backends that failed are tried again
        await until(lambda: r.counters("dead").failed == 2 or not r.counters().active)
        r.set_ready_backends([await r.servers.start("t", named_backend(b"t"))])
        async with asyncio.timeout(20):
            assert (await reader.read(-1)).endswith(b"t 0")
        await until(lambda: r.counters().active == 0)


async def test_client_disconnect_mid_request_frees_the_backend() -> None:
    async with rig(HTTP) as r:
        r.set_ready_backends([await r.servers.start("t", named_backend(b"t"))])
        _reader, writer = await r.open()
        writer.write(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 100\r\n\r\nhalf")
        await until(lambda: r.servers.connections() == 1)
        writer.close()
        await until(lambda: r.counters().active == 0 and r.servers.connections() == 0)


@pytest.mark.parametrize(
    ("asked", "answer"),
    [
        (b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03", b"\x15\x03\x01"),
        (GET, b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nContent-Length: 2\r\n\r\nok"),
        (GET, b"\x15\x03\x01\x00\x02\x02\x16"),
        (GET, b"HTTP/1.1 200 OK\nContent-Type: text/plain\n\nfrom a script"),
        (b"LIST /v1 HTTP/1.1\r\nHost: a\r\n\r\n", b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"),
    ],
)
async def test_unparsable_traffic_is_tunnelled(asked: bytes, answer: bytes) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        assert await reader.readexactly(len(asked)) == asked
        writer.write(answer)
        writer.close()

    async with rig(HTTP) as r:
        r.set_ready_backends([await r.servers.start("t", serve)])
        reader, writer = await r.open()
        writer.write(asked)
        assert await reader.readexactly(len(answer)) == answer
        writer.close()
        await until(lambda: r.counters().active == 0)


async def test_unparsable_data_after_a_request_goes_to_the_same_backend() -> None:
    taken = asyncio.Event()

    async def handler(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readexactly(len(GET))
        taken.set()
        assert await reader.readexactly(5) == b"\x00more"
        writer.write(b"\x15\x03")
        writer.close()

    async with rig(HTTP) as r:
        r.set_ready_backends([await r.servers.start("t", handler)])
        reader, writer = await r.open()
        writer.write(GET)
        await taken.wait()
        writer.write(b"\x00more")
        assert await reader.read() == b"\x15\x03"


async def test_response_is_503_without_a_backend() -> None:
    async with rig(HTTP) as r:
        reader, writer = await r.open()
        writer.write(GET)
        await until(lambda: r.counters().held == 1)
        await r.clock.advance(10.5)
        reply = await read_response(reader)
        assert (reply.status, reply.header("retry-after")) == ("HTTP/1.1 503 Service Unavailable", "1")
        assert await reader.read() == b""
        assert (r.counters().refused, r.counters().held) == (1, 1)


async def test_lingering_client_is_closed_after_a_timeout() -> None:
    async with rig(HTTP, BalancerLimits(max_held=0, drain_s=0.0)) as r:
        reader, writer = await r.open()
        writer.write(GET)
        assert (await read_response(reader)).status == "HTTP/1.1 503 Service Unavailable"
        assert r.counters().active == 1
        await r.clock.advance(2.5)
        await until(lambda: r.counters().active == 0)


async def test_shutdown_announces_close_and_closes_idle_clients() -> None:
    release = asyncio.Event()

    async def answer(head: bytes, body: bytes) -> bytes:
        if b"/slow" in head:
            await release.wait()
        return ok(b"last")

    async with rig(HTTP, BalancerLimits(drain_s=30.0)) as r:
        r.set_ready_backends([await r.servers.start("t", scripted_backend(answer))])
        idle_reader, idle_writer = await r.open()
        idle_writer.write(GET)
        assert (await read_response(idle_reader)).header("connection") is None
        reader, writer = await r.open()
        writer.write(GET.replace(b"/", b"/slow", 1))
        await until(lambda: r.servers.connections() == 2 and r.counters().active == 2)
        async with asyncio.timeout(10), asyncio.TaskGroup() as group:
            group.create_task(r.stop_balancer())
            assert await idle_reader.read() == b""
            idle_writer.close()
            release.set()
            reply = await read_response(reader)
            assert (reply.body, reply.header("connection")) == (b"last", "close")
            assert await reader.read() == b""
            writer.close()


async def test_shutdown_waits_for_newly_connected_clients() -> None:
    async with rig(HTTP, BalancerLimits(drain_s=30.0, linger_s=2.0)) as r:
        r.set_ready_backends([await r.servers.start("t", named_backend(b"t"))])
        reader, writer = await r.open()
        silent_reader, _ = await r.open()
        await until(lambda: r.counters().active == 2)
        async with asyncio.timeout(10), asyncio.TaskGroup() as group:
            stopping = group.create_task(r.stop_balancer())
            await asyncio.sleep(0)
            writer.write(GET)
            reply = await read_response(reader)
            assert (reply.body, reply.header("connection")) == (b"t 0", "close")
            writer.close()
            assert not stopping.done()
            await r.clock.advance(2.5)
            assert await silent_reader.read() == b""


async def test_a_port_may_change_its_protocol() -> None:
    async with rig(AppProtocol.TCP) as r:
        r.set_ready_backends([await r.servers.start("t", named_backend(b"t"))])
        changed = ServiceEndpoint(SERVICE, "web", ports=(ServicePort(TARGET, app_protocol=HTTP),))
        r.balancer.apply({SERVICE: changed}, {})
        reader, writer = await r.open()
        writer.write(GET)
        assert (await read_response(reader)).body == b"t 0"
        assert r.counters().requests == 1
