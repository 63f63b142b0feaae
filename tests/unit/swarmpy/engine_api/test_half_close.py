"""Clients that close their sending side before they read the response."""

from __future__ import annotations

import asyncio
import socket
from contextlib import asynccontextmanager, closing

import pytest
from aiohttp import web

from swarmpy.engine_api.half_close import listen, track_requests
from swarmpy.engine_api.hijack import HijackedConnection
from swarmpy.engine_api.server import make_runner
from tests.support.clock import settle


class Server:
    def __init__(self, path):
        self.path, self.started, self.ended = path, asyncio.Event(), asyncio.Event()

    async def handle(self, request):
        self.started.set()
        try:
            body = await request.read()
            await settle()
            if request.path == "/hang":
                await asyncio.Event().wait()
            if request.path == "/attach":
                connection = await HijackedConnection.open(request, "text/plain")
                await connection.write(b"".join([data async for data in connection.input()]) + b"<end of input>")
                return await connection.close()
            return web.Response(body=b"<%s>" % body * int(request.query.get("times", 1)))
        finally:
            self.ended.set()

    @asynccontextmanager
    async def send(self, requests):
        reader, writer = await asyncio.open_unix_connection(self.path)
        with closing(writer):
            writer.write(requests)
            writer.write_eof()
            async with asyncio.timeout(10):
                yield reader


@pytest.fixture
async def server(tmp_path):
    server, app = Server(str(tmp_path / "sock")), web.Application(middlewares=[track_requests])
    app.router.add_route("*", "/{name}", server.handle)
    runner = make_runner(app, 60.0)
    await runner.setup()
    with closing(await listen(runner, socket.create_server(server.path, family=socket.AF_UNIX))):
        yield server
    await runner.cleanup()


def post(path, body=b"", headers=""):
    return f"POST {path} HTTP/1.1\r\nHost: a\r\n{headers}Content-Length: {len(body)}\r\n\r\n".encode() + body


@pytest.mark.parametrize(
    ("requests", "responses", "end"),
    [
        (b"", 0, b""),
        (b"GET /a HTTP/1.0\r\n\r\n", 1, b"<>"),
        (post("/a", b"1"), 1, b"<1>"),
        (post("/a", b"1") + post("/a", b"2"), 2, b"<2>"),
        (post("/a?times=1000000", b"1"), 1, b"<1>" * 1_000_000),
        (post("/attach", headers="Connection: Upgrade\r\nUpgrade: tcp\r\n"), 1, b"<end of input>"),
        (post("/a", b"truncated")[:-1], 0, b""),
        (b"GET /a HT", 0, b""),
    ],
    ids=["nothing", "1.0", "keep-alive", "pipelined", "large", "hijacked", "half a body", "half a header"],
)
async def test_complete_requests_get_a_response_and_then_the_connection_closes(server, requests, responses, end):
    async with server.send(requests) as reader:
        received = await reader.read()
    assert (received.count(b"HTTP/1."), received.endswith(end)) == (responses, True)


async def test_a_handler_is_cancelled_when_its_half_closed_client_leaves(server):
    async with server.send(post("/hang")):
        await server.started.wait()
        await settle()
        assert not server.ended.is_set()
    await asyncio.wait_for(server.ended.wait(), 10)
