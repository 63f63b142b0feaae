"""Tests of connections to local log receivers."""

from __future__ import annotations

import asyncio
import random
import socket
import ssl
import struct
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager
from pathlib import Path
from typing import NoReturn

import msgspec
import pytest

from swarmpy.model.logs.receivers import TLS, LogReceiver
from swarmpy.model.spec.service_spec import LogDriver
from swarmpy.util.clock import SystemClock
from swarmpy.worker.logs.format import Stream
from swarmpy.worker.logs.sending.connection import connect
from swarmpy.worker.logs.sending.drivers import LogDrivers
from swarmpy.worker.logs.sending.source import LogSource
from tests.support.new_cluster import new_cluster_state

SOURCE = LogSource("abcdefghijklmnop", "web")


@asynccontextmanager
async def listening(path: Path, answer: bytes = b"") -> AsyncIterator[list[bytes]]:
    """Take one stream at a UNIX socket, and return what came once it has ended; each piece of it is answered."""
    got: list[bytes] = []
    ended = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while piece := await reader.read(4096):
            got.append(piece)
            writer.write(answer)
        writer.close()
        ended.set()

    async with await asyncio.start_unix_server(serve, path), asyncio.timeout(20):
        yield got
        await ended.wait()


async def sent(driver: LogDriver, *lines: bytes, local_syslog: str = "") -> None:
    sender = LogDrivers(SystemClock(), random.Random(1), local_syslog=local_syslog).open(driver, SOURCE, list)
    sender.append(Stream.STDOUT, lines)
    sender.close()
    async with asyncio.timeout(20):
        await sender.run()


async def test_udp_sends_one_datagram_per_line() -> None:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as receiver:
        receiver.bind(("127.0.0.1", 0))
        receiver.setblocking(False)
        address = f"udp://127.0.0.1:{receiver.getsockname()[1]}"
        await sent(LogDriver("syslog", {"syslog-address": address}), b"one\n", b"two\n")
        got = [await asyncio.get_running_loop().sock_recv(receiver, 4096) for _ in range(2)]
    assert [message.rpartition(b": ")[2] for message in got] == [b"one\n", b"two\n"]


async def test_local_syslog_may_be_datagram_or_stream(tmp_path: Path) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        receiver.bind(str(tmp_path / "log"))
        await sent(LogDriver("syslog"), b"one\n", local_syslog=str(tmp_path / "log"))
        assert receiver.recv(4096).endswith(b": one\n")
    async with listening(tmp_path / "stream") as got:
        await sent(LogDriver("syslog"), b"one\n", local_syslog=str(tmp_path / "stream"))
    assert got[0].endswith(b": one\n")


async def test_messages_are_acknowledged(tmp_path: Path) -> None:
    options = {"fluentd-address": f"unix://{tmp_path}/fluentd", "fluentd-request-ack": "true"}
    async with listening(tmp_path / "fluentd", msgspec.msgpack.encode({"ack": "x"})) as got:
        await sent(LogDriver("fluentd", options), b"one\n", b"two\n")
    assert [msgspec.msgpack.decode(message)[2]["log"] for message in got] == ["one", "two"]


async def test_closed_receiver_is_detected_before_sending(tmp_path: Path) -> None:
    async def hang_up(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.close()

    receiver = LogReceiver("unix", path=str(tmp_path / "log"))
    async with await asyncio.start_unix_server(hang_up, receiver.path), connect(receiver) as link:
        with pytest.raises(ConnectionError):
            for _ in range(1000):
                await link.send([b"x"])
                await asyncio.sleep(0)


class OthersThreads(ThreadPoolExecutor):
    """The event loop's few threads, which all that the node does waits for."""

    def submit(self, *_work: object, **_more: object) -> NoReturn:
        raise AssertionError("a name server that does not answer would hold one after the other")


@pytest.mark.parametrize(("protocol", "kind"), [("tcp", socket.SOCK_STREAM), ("udp", socket.SOCK_DGRAM)])
async def test_name_resolution_does_not_use_the_default_executor(protocol: str, kind: socket.SocketKind) -> None:
    asyncio.get_running_loop().set_default_executor(OthersThreads(1))
    with socket.socket(socket.AF_INET, kind) as receiver:
        receiver.bind(("127.0.0.1", 0))
        if protocol == "tcp":
            receiver.listen()
        async with connect(LogReceiver(protocol, host="localhost", port=receiver.getsockname()[1])) as link:
            await link.send([b"x"])


async def test_tls_reset_is_a_connection_error(tmp_path: Path) -> None:
    identity = new_cluster_state().identity
    (tmp_path / "pem").write_bytes(identity.key_pem + identity.cert_pem)
    theirs, ours = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    theirs.load_cert_chain(tmp_path / "pem")
    ours.check_hostname, ours.verify_mode = False, ssl.CERT_NONE

    async def reset(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(1)
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        writer.transport.abort()

    async with await asyncio.start_server(reset, "127.0.0.1", 0, ssl=theirs) as server:
        receiver = LogReceiver(protocol=TLS, host="127.0.0.1", port=server.sockets[0].getsockname()[1])
        with pytest.raises(ConnectionResetError):
            async with connect(receiver, lambda: ours, is_answered=True) as link:
                await link.send([b"one\n"])
