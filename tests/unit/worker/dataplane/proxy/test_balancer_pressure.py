"""Tests of HTTP proxying with slow readers, resets, internal errors and descriptor exhaustion."""

from __future__ import annotations

import asyncio
import contextlib
import os
import resource
import socket
from collections.abc import Iterator
from typing import Any

import httptools
import pytest

from scripts.cluster import until
from swarmpy.model.networking.endpoints import AppProtocol
from tests.support.balancer import BalancerRig, Handler, close_connection, reset, rig
from tests.support.http_peers import named_backend, read_head, read_response

HTTP = AppProtocol.HTTP
GET = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"
UPGRADE = b"GET / HTTP/1.1\r\nHost: a\r\nConnection: Upgrade\r\nUpgrade: x\r\n\r\n"
SWITCHED = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: x\r\n\r\n"
LARGE_BYTES = 12 << 20
"""More than the kernel takes for a reader that does not read."""
DEADLINE_S = 60.0


async def slow_client(r: BalancerRig) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Connect a client that takes next to nothing unless it is read from."""
    sock = socket.socket()
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    sock.setblocking(False)
    await asyncio.get_running_loop().sock_connect(sock, r.key)
    return await asyncio.open_connection(sock=sock, limit=1024)


def large(head: bytes, *headers: bytes) -> Handler:
    """Return a backend that answers one request with `head` and many bytes, and then closes."""

    async def handler(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(b"\r\n".join((head, *headers)) + b"\r\n\r\n")
        for _ in range(LARGE_BYTES >> 16):
            writer.write(bytes(1 << 16))
            await writer.drain()

    return handler


@pytest.mark.slow
@pytest.mark.parametrize(
    ("head", "headers", "request_bytes"),
    [
        (b"HTTP/1.1 200 OK", (b"Content-Length: %d" % LARGE_BYTES,), GET),
        (b"HTTP/1.1 200 OK", (b"Content-Length: %d" % LARGE_BYTES, b"Connection: close"), GET),
        (b"HTTP/1.0 200 OK", (), GET),
        (SWITCHED.rstrip(), (), UPGRADE),
    ],
    ids=["keep-alive", "close", "until the end", "upgraded"],
)
async def test_slow_client_applies_backpressure_to_the_backend(
    head: bytes, headers: tuple[bytes, ...], request_bytes: bytes
) -> None:
    async with rig(HTTP) as r, asyncio.timeout(DEADLINE_S):
        r.set_ready_backends([await r.servers.start("t", large(head, *headers))])
        reader, writer = await slow_client(r)
        writer.write(request_bytes)
        await until(lambda: r.counters("t").bytes_out > 1 << 18)
        assert r.counters("t").bytes_out < LARGE_BYTES
        assert (await reader.readuntil(b"\r\n\r\n")).startswith(head[:12])
        total = 0
        while total < LARGE_BYTES and (data := await reader.read(1 << 16)):
            total += len(data)
        assert total == LARGE_BYTES
        await close_connection(writer)
        await until(lambda: r.counters().active == 0)
        assert r.counters().failed == 0


async def test_client_reset_mid_response_frees_the_backend() -> None:
    async with rig(HTTP) as r, asyncio.timeout(DEADLINE_S):
        r.set_ready_backends(
            [await r.servers.start("t", large(b"HTTP/1.1 200 OK", b"Content-Length: %d" % LARGE_BYTES))]
        )
        reader, writer = await slow_client(r)
        writer.write(GET)
        await reader.readuntil(b"\r\n\r\n")
        reset(writer)
        await until(lambda: r.counters().active == 0 and r.servers.connections() == 0)
        assert r.counters().failed == 1


@pytest.mark.parametrize("request_bytes", [GET, UPGRADE], ids=["answer", "upgraded"])
async def test_backend_reset_mid_response_resets_the_client(request_bytes: bytes) -> None:
    async def handler(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        asked = await read_head(reader)
        writer.write(SWITCHED if b"Upgrade" in asked else b"HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n")
        writer.write(b"half")
        await writer.drain()
        await release.wait()
        reset(writer)

    release = asyncio.Event()
    async with rig(HTTP) as r, asyncio.timeout(DEADLINE_S):
        r.set_ready_backends([await r.servers.start("t", handler)])
        reader, writer = await r.open()
        writer.write(request_bytes)
        await reader.readuntil(b"half")
        release.set()
        with pytest.raises(ConnectionResetError):
            await reader.read()
        await until(lambda: r.counters().failed == 1)


async def test_tunnel_to_a_dead_backend_is_aborted_on_write() -> None:
    async def handler(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(SWITCHED)
        await reader.readexactly(4)
        reset(writer)

    async with rig(HTTP) as r, asyncio.timeout(DEADLINE_S):
        r.set_ready_backends([await r.servers.start("t", handler)])
        reader, writer = await r.open()
        writer.write(UPGRADE)
        await read_head(reader)
        with pytest.raises(ConnectionError):
            while True:
                writer.write(b"more" * 1000)
                await writer.drain()
        await until(lambda: r.counters().active == 0)
        assert r.counters().failed == 1


async def test_internal_error_aborts_only_its_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    class Faulty(httptools.HttpRequestParser):
        def feed_data(self, data: Any) -> None:
            if b"/fault" in bytes(data):
                raise RuntimeError("a fault of our own")
            super().feed_data(data)

    monkeypatch.setattr(httptools, "HttpRequestParser", Faulty)  # methods of ours cannot be replaced when compiled
    async with rig(HTTP) as r, asyncio.timeout(DEADLINE_S):
        r.set_ready_backends([await r.servers.start("t", named_backend(b"t"))])
        good, bad = await r.open(), await r.open()
        for reader, writer in (good, bad):
            writer.write(GET)
            assert (await read_response(reader)).body == b"t 0"
        bad[1].write(GET.replace(b"/", b"/fault", 1))
        with pytest.raises(ConnectionResetError):
            await bad[0].read()
        good[1].write(GET)
        assert (await read_response(good[0])).body == b"t 0"
        assert (r.counters().failed, r.counters().active) == (1, 1)


async def test_descriptor_exhaustion_returns_503_immediately() -> None:
    async with rig(HTTP) as r, asyncio.timeout(DEADLINE_S):
        r.set_ready_backends([await r.servers.start("t", named_backend(b"t"))])
        reader, writer = await r.open()
        await until(lambda: r.counters().active == 1)
        with no_descriptors():
            writer.write(GET)
            reply = await read_response(reader)
        assert reply.status == "HTTP/1.1 503 Service Unavailable"
        assert (r.counters().refused, r.counters("t").failed) == (1, 0)


@contextlib.contextmanager
def no_descriptors() -> Iterator[None]:
    """Let the process open no more descriptors for a while."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    lowest = os.dup(0)
    os.close(lowest)
    resource.setrlimit(resource.RLIMIT_NOFILE, (lowest, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
