"""The probes against servers on loopback."""

from __future__ import annotations

import asyncio
import errno
import os
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import HostPort, Transport
from swarmpy.worker.health.checks import HealthCheckConfig, HealthCheckKind
from swarmpy.worker.health.probers import probe, probe_http, probe_ports
from tests.support.ports import free_port


@asynccontextmanager
async def server(answer: bytes | None) -> AsyncIterator[HostPort]:
    """Answer every request with these bytes; None never answers."""
    hang = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with suppress(asyncio.IncompleteReadError):  # a TCP probe says nothing
            await reader.readuntil(b"\r\n\r\n")
            if answer is None:
                await hang.wait()
            else:
                writer.write(answer)
        writer.close()

    listening = await asyncio.start_server(serve, "127.0.0.1", 0)
    try:
        yield HostPort(target=80, port=listening.sockets[0].getsockname()[1])
    finally:
        hang.set()
        listening.close()
        await listening.wait_closed()


def http(port: HostPort, timeout_s: float = 5.0) -> HealthCheckConfig:
    return HealthCheckConfig(HealthCheckKind.HTTP, ports=(port,), path="/x", timeout_s=timeout_s)


@pytest.mark.parametrize(
    ("answer", "passed", "output"),
    [
        (b"HTTP/1.1 200 OK\r\n\r\nbody", True, "GET /x: status 200"),
        (b"HTTP/1.0 200 OK\n", True, "GET /x: status 200"),
        (b"HTTP/1.1 200 OK\r\nX Y: 1\r\n\r\n", True, "GET /x: status 200"),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok\n more", True, "GET /x: status 200"),
        (b"HTTP/1.1 302 Found\r\n\r\n", True, "GET /x: status 302"),
        (b"HTTP/1.1 404 Not Found\r\n\r\n", False, "GET /x: status 404"),
        (b"HTTP/1.1 503 Service Unavailable\r\n\r\n", False, "GET /x: status 503"),
        (b"HTTP/1.1 503 no standby\r\n\r\n", False, "GET /x: status 503: no standby"),
        (b"HTTP/1.1 103 Hints\r\nLink: </a>\r\n\r\n" * 2 + b"HTTP/1.1 200 OK\r\n", True, "GET /x: status 200"),
        (b"HTTP/1.1 100 Continue\n\nHTTP/1.1 500 Oops\n\n", False, "GET /x: status 500"),
        (b"HTTP/1.1 101 Switching Protocols\r\n\r\n", False, "GET /x: status 101"),
        (b"SSH-2.0-x\r\n", False, "GET /x: the response is not HTTP: 'SSH-2.0-x'"),
        (b"", False, "GET /x: the connection was closed without a response"),
    ],
)
async def test_http_passes_from_200_to_399(answer: bytes, passed: bool, output: str) -> None:
    async with server(answer) as port:
        result = await probe_http(http(port), "127.0.0.1")
    assert (result.passed, result.output) == (passed, output)
    assert result.is_unanswered == result.is_closed == (not answer)


async def test_response_without_a_newline_fails() -> None:
    async with server(b"x" * 70_000) as port:
        result = await probe_http(http(port), "127.0.0.1")
    assert not result.passed


async def test_http_waits_no_longer_than_its_timeout() -> None:
    async with server(None) as port:
        result = await probe_http(http(port, timeout_s=0.05), "127.0.0.1")
    assert (result.passed, result.output) == (False, "no response to GET /x within 0.05 s")
    assert result.is_unanswered and not result.is_closed


@pytest.mark.slow
@pytest.mark.parametrize(("start", "is_unanswered"), [(b"HT", True), (b"login: ", False)])
async def test_a_greeting_of_another_protocol_is_not_a_slow_response(start: bytes, is_unanswered: bool) -> None:
    async def greet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(start)
        with suppress(ConnectionError):
            await reader.read()
        writer.close()

    async with await asyncio.start_server(greet, "127.0.0.1", 0) as listening:
        port = HostPort(target=80, port=listening.sockets[0].getsockname()[1])
        result = await probe_http(http(port, timeout_s=1.0), "127.0.0.1")
    assert (result.passed, result.is_unanswered) == (False, is_unanswered)


async def test_tcp_requires_every_port_to_listen() -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        deaf = HostPort(target=81, port=closed.getsockname()[1])
        async with server(b"") as port:
            good = await probe_ports(HealthCheckConfig(HealthCheckKind.TCP, ports=(port,)), "127.0.0.1")
            bad = await probe_ports(HealthCheckConfig(HealthCheckKind.TCP, ports=(port, deaf)), "127.0.0.1")
    assert good.passed
    assert good.listening == bad.listening == {port.target_port}
    assert (bad.passed, bad.output) == (False, f"nothing listens on port 81 (PORT={deaf.port}) yet")


async def test_udp_probe_checks_binding_and_sends_nothing() -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as heard:
        heard.bind(("127.0.0.1", 0))
        there, deaf = (HostPort(53, port, Transport.UDP) for port in (heard.getsockname()[1], free_port()))
        good = await probe_ports(HealthCheckConfig(HealthCheckKind.TCP, ports=(there,)), "127.0.0.1")
        bad = await probe_ports(HealthCheckConfig(HealthCheckKind.TCP, ports=(there, deaf)), "127.0.0.1")
        heard.setblocking(False)
        with pytest.raises(BlockingIOError):
            heard.recv(1)
        refused = await probe_ports(
            HealthCheckConfig(HealthCheckKind.TCP, ports=(there, HostPort(81, deaf.port))), "127.0.0.1"
        )
    assert (good.passed, bad.passed) == (True, False)
    assert bad.output == f"nothing listens on port 53/udp (PORT={deaf.port}) yet"
    assert (refused.passed, refused.listening) == (False, {there.target_port})


@pytest.mark.parametrize("kind", [HealthCheckKind.HTTP, HealthCheckKind.TCP])
async def test_local_resource_shortage_is_not_a_failed_check(
    kind: HealthCheckKind, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse(*_: object, **__: object) -> None:
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    monkeypatch.setattr(asyncio, "open_connection", refuse)
    with pytest.raises(SwarmError) as caught:
        await probe(HealthCheckConfig(kind, ports=(HostPort(target=80, port=80),), timeout_s=5.0), "127.0.0.1")
    assert caught.value.code is Code.UNAVAILABLE
