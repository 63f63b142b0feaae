"""The PROXY protocol's header, and that each backend gets it before its client's first byte."""

from __future__ import annotations

import asyncio
import socket

import pytest

from swarmpy.model.networking.endpoints import AppProtocol, ServicePort
from swarmpy.worker.dataplane.proxy.api import ListenKey
from swarmpy.worker.dataplane.proxy.proxy_protocol import encode_header
from tests.support.balancer import SERVICE, TARGET, BalancerRig, close_connection, rig

SIGNATURE = bytes.fromhex("0d0a0d0a000d0a515549540a")
REQUEST = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"
ANSWER = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok"


def test_version_1_is_a_line() -> None:
    assert encode_header(1, ("10.0.0.9", 40000), ("10.0.0.5", 80)) == b"PROXY TCP4 10.0.0.9 10.0.0.5 40000 80\r\n"
    assert encode_header(1, ("fe80::1%eth0", 1), ("::1", 2)) == b"PROXY TCP6 fe80::1 ::1 1 2\r\n"
    assert encode_header(0, ("10.0.0.9", 1), ("10.0.0.5", 2)) == b""


def test_version_2_is_binary() -> None:
    expected = SIGNATURE + bytes.fromhex("21 11 000c 0a000009 0a000005 9c40 0050")
    assert encode_header(2, ("10.0.0.9", 40000), ("10.0.0.5", 80)) == expected
    assert encode_header(2, ("::ffff:10.0.0.9", 40000), ("::ffff:10.0.0.5", 80)) == expected
    wide = encode_header(2, ("::1", 1), ("::2", 2))
    assert wide == SIGNATURE + b"\x21\x21\x00\x24" + bytes(15) + b"\x01" + bytes(15) + b"\x02" + bytes.fromhex(
        "00010002"
    )


async def listen(made: BalancerRig, protocol: AppProtocol, version: int) -> tuple[str, int]:
    sock = socket.create_server(("127.0.0.1", 0))
    key = ListenKey("127.0.0.1", sock.getsockname()[1])
    await made.balancer.listen(key, sock, SERVICE, ServicePort(TARGET, app_protocol=protocol, proxy_protocol=version))
    return key[:2]


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("protocol", list(AppProtocol))
async def test_backend_gets_the_header_before_client_data(protocol: AppProtocol, version: int) -> None:
    got: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        got.append(await reader.readuntil(REQUEST))
        writer.write(ANSWER)
        got.append(await reader.read())

    async with rig() as made:
        made.set_ready_backends([await made.servers.start("one", serve)])
        address = await listen(made, protocol, version)
        reader, writer = await asyncio.open_connection(*address)
        client = writer.get_extra_info("sockname")
        writer.write(REQUEST)
        assert await reader.readexactly(len(ANSWER)) == ANSWER
        writer.close()
        await writer.wait_closed()
    assert got[0] == encode_header(version, client, address) + REQUEST


async def test_header_is_resent_after_a_backend_switch() -> None:
    got: dict[str, bytes] = {}

    async with rig() as made:

        def backend(name: str):  # type: ignore[no-untyped-def]  # a handler
            async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
                got[name] = await reader.readuntil(REQUEST)
                writer.write(ANSWER)
                await reader.read()

            return serve

        one, two = [await made.servers.start(name, backend(name)) for name in ("one", "two")]
        made.set_ready_backends([one])
        address = await listen(made, AppProtocol.HTTP, 1)
        reader, writer = await asyncio.open_connection(*address)
        expected = encode_header(1, writer.get_extra_info("sockname"), address) + REQUEST
        for ready in (one, two):
            made.set_ready_backends([ready])
            writer.write(REQUEST)
            assert await reader.readexactly(len(ANSWER)) == ANSWER
        writer.close()
        await writer.wait_closed()
    assert got == {"one": expected, "two": expected}


async def test_ipv6_client_is_served_with_a_tcp6_header() -> None:
    async def first_line(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(await reader.readline())

    async with rig() as r, asyncio.timeout(20):
        sock = socket.create_server(("::", 0), family=socket.AF_INET6)
        port = sock.getsockname()[1]
        await r.balancer.listen(ListenKey("::", port), sock, SERVICE, ServicePort(TARGET, proxy_protocol=1))
        r.set_ready_backends([await r.servers.start("t", first_line)])
        reader, writer = await asyncio.open_connection("::1", port)
        own = writer.get_extra_info("sockname")[1]
        assert await reader.readline() == f"PROXY TCP6 ::1 ::1 {own} {port}\r\n".encode()
        await close_connection(writer)
