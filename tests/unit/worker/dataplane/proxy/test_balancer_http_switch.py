"""HTTP/1.1 clients change backends between requests and lose none."""

from __future__ import annotations

import asyncio
import random
from functools import partial

import pytest

from scripts.cluster import until
from swarmpy.model.networking.endpoints import AppProtocol
from tests.support.balancer import BalancerRig, Handler, reset, rig
from tests.support.balancer import backend as at_port
from tests.support.clock import run_iterations
from tests.support.http_peers import named_backend, ok, read_head, read_response, scripted_backend
from tests.support.ports import free_port

HTTP = AppProtocol.HTTP
GET = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"
POST = b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nhi"


@pytest.mark.parametrize(
    "request_bytes",
    [
        GET,
        POST.replace(b"Host: a", b"Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AA"),
        b"LIST /v1/secret HTTP/1.1\r\nHost: a\r\n\r\n",
    ],
)
async def test_an_idle_client_is_detached_at_once_and_served_by_the_next_backend(request_bytes: bytes) -> None:
    async with rig(HTTP) as r:
        old, new = (
            await r.servers.start("old", named_backend(b"old")),
            await r.servers.start("new", named_backend(b"new")),
        )
        r.set_ready_backends([old])
        reader, writer = await r.open()
        writer.write(request_bytes)
        assert (await read_response(reader)).body.startswith(b"old")
        r.set_ready_backends([new])
        assert r.balancer.busy() == frozenset()
        await until(lambda: r.servers.connections() == 0)
        assert r.counters().active == 1
        writer.write(request_bytes)
        assert (await read_response(reader)).body.startswith(b"new")


async def test_a_request_in_flight_is_answered_by_the_withdrawn_backend() -> None:
    release = asyncio.Event()

    async def answer(_head: bytes, _body: bytes) -> bytes:
        await release.wait()
        return ok(b"old")

    async with rig(HTTP) as r:
        r.set_ready_backends([await r.servers.start("old", scripted_backend(answer))])
        reader, writer = await r.open()
        writer.write(GET)
        await until(lambda: r.servers.connections() == 1)
        r.set_ready_backends([await r.servers.start("new", named_backend(b"new"))])
        assert r.balancer.busy() == {"old"}
        release.set()
        assert (await read_response(reader)).body == b"old"
        await until(lambda: not r.balancer.busy())
        await until(lambda: r.busy_calls == [frozenset({"old"}), frozenset()])
        writer.write(GET)
        assert (await read_response(reader)).body == b"new 0"


@pytest.mark.parametrize(("request_bytes", "answered_by"), [(GET, b"new"), (POST, b"old")])
async def test_only_an_idempotent_request_to_an_unreachable_backend_is_resent(request_bytes, answered_by) -> None:
    received, release = asyncio.Event(), asyncio.Event()

    async def answer(_head: bytes, _body: bytes) -> bytes:
        received.set()
        await release.wait()
        return ok(b"old")

    async with rig(HTTP) as r:
        r.set_ready_backends([await r.servers.start("old", scripted_backend(answer))])
        reader, writer = await r.open()
        writer.write(request_bytes)
        await received.wait()
        r.set_ready_backends([await r.servers.start("new", named_backend(b"new"))])
        r.balancer.resend_requests(frozenset({"old"}))
        release.set()
        assert (await read_response(reader)).body.startswith(answered_by)


async def test_a_backend_that_closes_an_idle_connection_is_not_noticed() -> None:
    async def once(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(ok(b"once"))

    async with rig(HTTP) as r:
        r.set_ready_backends([await r.servers.start("t", once)])
        reader, writer = await r.open()
        for count in range(1, 4):
            writer.write(GET)
            assert (await read_response(reader)).body == b"once"
            await until(partial(lambda n: (r.counters("t").connections, r.counters("t").active) == (n, 0), count))
        assert r.counters().active == 1


async def test_unsolicited_response_on_idle_connection_is_not_forwarded() -> None:
    async def impatient(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(ok(b"one"))
        await writer.drain()
        writer.write(b"HTTP/1.1 408 Request Timeout\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")

    async with rig(HTTP) as r:
        r.set_ready_backends([await r.servers.start("t", impatient)])
        reader, writer = await r.open()
        writer.write(GET)
        assert (await read_response(reader)).body == b"one"


def closes_on_second(how: str) -> Handler:
    """Return a backend that answers one request on a connection and drops the connection at the next one."""

    async def handler(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(ok(b"first"))
        await reader.readexactly(1)
        if how == "reset":
            reset(writer)
        if how == "part":
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nhalf")

    return handler


async def second_request(rig: BalancerRig, how: str, request: bytes) -> asyncio.StreamReader:
    """Make one good exchange, then send `request`, at which the backend drops the connection."""
    rig.set_ready_backends([await rig.servers.start("t", closes_on_second(how))])
    reader, writer = await rig.open()
    writer.write(GET)
    assert (await read_response(reader)).body == b"first"
    writer.write(request)
    return reader


@pytest.mark.parametrize("how", ["close", "reset"])
async def test_get_on_a_dead_connection_is_retried(how: str) -> None:
    async with rig(HTTP) as r:
        reader = await second_request(r, how, GET)
        assert (await read_response(reader)).body == b"first"
        assert r.counters("t").connections == 2


@pytest.mark.parametrize("how", ["close", "reset"])
async def test_post_on_a_dead_connection_is_not_retried(how: str) -> None:
    async with rig(HTTP) as r:
        reader = await second_request(r, how, POST)
        assert (await read_response(reader)).status == "HTTP/1.1 502 Bad Gateway"
        assert await reader.read() == b""
        assert r.counters("t").connections == 1


async def test_partial_response_is_not_retried() -> None:
    async with rig(HTTP) as r:
        reader = await second_request(r, "part", GET)
        async with asyncio.timeout(20):
            data = await reader.read(-1)
        assert data.endswith(b"half")
        assert r.counters("t").connections == 1


async def test_first_request_without_a_response_is_502() -> None:
    async def silent(reader: asyncio.StreamReader, _writer: asyncio.StreamWriter) -> None:
        await read_head(reader)

    async with rig(HTTP) as r:
        r.set_ready_backends([await r.servers.start("t", silent)])
        reader, writer = await r.open()
        writer.write(GET)
        assert (await read_response(reader)).status == "HTTP/1.1 502 Bad Gateway"
        assert (r.counters("t").connections, r.counters().failed) == (1, 1)


async def test_early_response_reaches_a_client_that_is_still_sending() -> None:
    async def refuses(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(b"HTTP/1.1 413 Too Large\r\nContent-Length: 3\r\nConnection: close\r\n\r\nbig")

    async with rig(HTTP) as r:
        r.set_ready_backends([await r.servers.start("t", refuses)])
        reader, writer = await r.open()
        writer.write(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 9000000\r\n\r\n" + bytes(3_000_000))
        assert (await read_response(reader)).status == "HTTP/1.1 413 Too Large"
        async with asyncio.timeout(20):
            assert await reader.read() == b""


async def test_a_refused_connect_is_tried_on_the_next_backend() -> None:
    async with rig(HTTP) as r:
        r.set_ready_backends([at_port("dead", free_port()), await r.servers.start("t", named_backend(b"t"))])
        reader, writer = await r.open()
        writer.write(POST)
        assert (await read_response(reader)).body == b"t 2"
        assert r.counters("dead").failed == 1


async def test_rolling_through_backends_under_load_loses_no_request() -> None:
    """Eight keep-alive clients, half of them posting, while each of six backends is replaced in turn."""
    rng = random.Random(7)
    stop = asyncio.Event()
    served: set[bytes] = set()
    answers = 0

    async def client(r: BalancerRig, request: bytes) -> None:
        nonlocal answers
        reader, writer = await r.open()
        while not stop.is_set():
            writer.write(request)
            reply = await read_response(reader)
            assert reply.status == "HTTP/1.1 200 OK"
            served.add(reply.body.split()[0])
            answers += 1
            await run_iterations(rng.choice((0, 0, 30)))

    def slow(name: bytes) -> Handler:
        async def answer(_head: bytes, body: bytes) -> bytes:
            await run_iterations(rng.choice((0, 10, 50)))
            return ok(name + b" %d" % len(body))

        return scripted_backend(answer)

    async with rig(HTTP) as r:
        current = [await r.servers.start(f"a{n}", slow(b"a%d" % n)) for n in range(3)]
        r.set_ready_backends(current)
        async with asyncio.timeout(30), asyncio.TaskGroup() as group:
            for n in range(8):
                group.create_task(client(r, POST if n % 2 else GET))
            for n in range(3):
                await until(partial(lambda goal: answers > goal, answers + 50))
                gone = current.pop(0)
                current.append(await r.servers.start(f"b{n}", slow(b"b%d" % n)))
                r.set_ready_backends(current)
                await until(partial(lambda task_id: task_id not in r.balancer.busy(), gone.task_id))
                await r.servers.stop(gone.task_id)
            await until(partial(lambda goal: answers > goal, answers + 200))
            stop.set()
        assert served == {b"a0", b"a1", b"a2", b"b0", b"b1", b"b2"}
        assert (r.counters().failed, r.counters().refused) == (0, 0)
