"""The real data plane process: standalone, after a kill and restart, and under a real supervisor."""

from __future__ import annotations

import asyncio
import contextlib
import signal
import socket
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import dnslib
import pytest

from scripts.cluster import until
from scripts.cluster.processes import is_running
from swarmpy.linux import proc
from swarmpy.model.networking.endpoints import ENCODER, AppProtocol, EndpointsUpdate, ServicePort
from swarmpy.worker.dataplane import store
from tests.support.balancer import BackendServers, close_connection
from tests.support.dataplane import service, task
from tests.support.dataplane_process import ADDRESS, TIMEOUT_S, DataPlaneProcess, apply_update, connect_dataplane
from tests.support.http_peers import named_backend, read_response
from tests.support.node_process import NodeProcess
from tests.support.ports import free_port

pytestmark = pytest.mark.e2e
POST = b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nhi"


@pytest.fixture
def process() -> Iterator[DataPlaneProcess]:
    # Not pytest's directory: its path may be too long for a UNIX socket.
    with tempfile.TemporaryDirectory(prefix="swarmpy-dp-") as folder:
        made = DataPlaneProcess(Path(folder))
        yield made
        if made.running:
            made.stop(signal.SIGKILL)


def ask(dns_port: int, name: str, qtype: str = "A") -> list[str]:
    """Ask until there is an answer; return its records."""
    query = bytes(dnslib.DNSRecord.question(name, qtype).pack())
    deadline_s = time.monotonic() + TIMEOUT_S
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.settimeout(0.2)
        sock.connect((ADDRESS, dns_port))
        while True:
            with contextlib.suppress(OSError):
                sock.send(query)
                return [str(rr.rdata) for rr in dnslib.DNSRecord.parse(sock.recv(4096)).rr]
            assert time.monotonic() < deadline_s, "DNS does not answer"


def ask_tcp(dns_port: int, name: str, *, count: int) -> list[str]:
    """Send `count` queries at once over TCP; return the first record of each answer, in order."""
    queries = [bytes(dnslib.DNSRecord.question(name).pack()) for _ in range(count)]
    with socket.create_connection((ADDRESS, dns_port), TIMEOUT_S) as sock, sock.makefile("rb") as stream:
        sock.sendall(b"".join(len(query).to_bytes(2, "big") + query for query in queries))
        answers = [stream.read(int.from_bytes(stream.read(2), "big")) for _ in queries]
    assert [answer[:2] for answer in answers] == [query[:2] for query in queries]
    return [str(dnslib.DNSRecord.parse(answer).rr[0].rdata) for answer in answers]


@contextlib.asynccontextmanager
async def backend(text: bytes) -> AsyncIterator[int]:
    """Serve `text` to whoever connects; give the port."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(text)
        with contextlib.suppress(OSError):
            await writer.drain()
        writer.close()

    server = await asyncio.start_server(serve, ADDRESS, 0, backlog=1024)
    async with server:
        yield server.sockets[0].getsockname()[1]


async def listening(port: int) -> None:
    """Return once a port accepts."""

    async def accepts() -> bool:
        try:
            _, writer = await asyncio.open_connection(ADDRESS, port)
        except OSError:
            return False
        await close_connection(writer)
        return True

    await until(accepts, what=f"{ADDRESS}:{port} accepts connections")


async def fetch(address: str, port: int) -> bytes:
    """Connect until that works, and return what is served."""
    deadline_s = time.monotonic() + TIMEOUT_S
    while True:
        with contextlib.suppress(OSError):
            return await fetch_once(address, port)
        assert time.monotonic() < deadline_s, f"nobody listens on {address}:{port}"
        await asyncio.sleep(0.02)


async def fetch_once(address: str, port: int) -> bytes:
    async with asyncio.timeout(TIMEOUT_S):
        reader, writer = await asyncio.open_connection(address, port)
        try:
            return await reader.read()
        finally:
            writer.close()
            with contextlib.suppress(OSError):
                await writer.wait_closed()


def web(
    published: int, host_port: int, *, revision: int = 5, protocol: AppProtocol = AppProtocol.TCP
) -> EndpointsUpdate:
    port = ServicePort(target=8088, published=published, name="http", app_protocol=protocol)
    return EndpointsUpdate(
        revision=revision,
        complete=True,
        services=(service("web", port, vip=7),),
        backends=(task("t1", "web", (8088, host_port), slot=1, address=ADDRESS),),
    )


async def test_killed_data_plane_serves_saved_state_before_worker_connects(process: DataPlaneProcess) -> None:
    published = free_port()
    saved = process.state / "dataplane" / "endpoints.msgpack"
    saved.parent.mkdir(parents=True)
    # No swarmpyd holds its VIPs while it is dead, so they are such as no new node of another test takes.
    saved.write_bytes(ENCODER.encode(store.SavedDataPlaneState(store.EMPTY.endpoints, vip_prefix="127.127")))
    process.start()
    async with backend(b"hello") as host_port:
        client = await connect_dataplane(process.control)
        hello = await apply_update(client, web(published, host_port))
        assert hello.dns_port == process.dns_port
        vip = f"{hello.vip_prefix}.0.7"
        assert ask(process.dns_port, "web.swarm") == [vip]
        assert ask(process.dns_port, "_http._tcp.web.swarm", "SRV") == [f"0 0 {host_port} 1.web.swarm."]
        assert ask_tcp(process.dns_port, "web.swarm", count=300) == [vip] * 300
        assert await fetch(ADDRESS, published) == await fetch(vip, 8088) == b"hello"
        await until(lambda: bool(store.load(saved).asked), deadline_s=TIMEOUT_S)  # which came last
        assert process.stop(signal.SIGKILL) == -signal.SIGKILL
        await client.close()
        process.start()
        assert ask(process.dns_port, "tasks.web.swarm") == [ADDRESS]
        assert await fetch(ADDRESS, published) == await fetch(vip, 8088) == b"hello"
        assert ask(process.dns_port, "web.swarm") == [vip]
        client = await connect_dataplane(process.control)
        assert client.hello is not None
        assert (client.hello.revision, client.hello.vip_prefix) == (5, hello.vip_prefix)
        await client.close()
    assert process.stop(signal.SIGTERM) == 0


async def test_updates_take_effect_and_are_counted(process: DataPlaneProcess) -> None:
    published = free_port()
    process.start()
    async with backend(b"one") as first, backend(b"two") as second:
        client = await connect_dataplane(process.control)
        await apply_update(client, web(published, first))
        assert await fetch(ADDRESS, published) == b"one"
        replacing = EndpointsUpdate(
            revision=6,
            backends=(task("t2", "web", (8088, second), slot=1, address=ADDRESS),),
            removed_backends=("t1",),
        )
        await apply_update(client, replacing)
        assert {await fetch_once(ADDRESS, published) for _ in range(5)} == {b"two"}
        assert ask(process.dns_port, "t1.web.swarm") == []

        async def listen() -> None:
            async for _ in client.events():
                pass

        async with asyncio.TaskGroup() as tasks:
            listening = tasks.create_task(listen())
            counters = await client.counters()
            listening.cancel()
        opened = {row.task_id: row.connections for row in counters.balancer if row.task_id}
        assert opened["t2"] == 5
        assert counters.dns["nxdomain"] == 1
        await client.close()
    assert process.stop(signal.SIGTERM) == 0


def balance_by_two(state: Path) -> None:
    state.mkdir(exist_ok=True)
    (state / "node.toml").write_text("[network]\nbalancer-processes = 2\n")


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
async def test_load_balancer_child_exits_with_the_data_plane(process: DataPlaneProcess, number: signal.Signals) -> None:
    published = free_port()
    balance_by_two(process.state)
    pid = process.start().pid
    async with contextlib.aclosing(BackendServers()) as peers, contextlib.AsyncExitStack() as clients:
        worker = await connect_dataplane(process.control)
        await apply_update(worker, web(published, (await peers.start("t", named_backend(b"t"))).ports[0].port))
        (child,) = map(int, proc.read(pid, f"task/{pid}/children").split())
        async with asyncio.timeout(TIMEOUT_S):
            while True:
                reader, writer = await asyncio.open_connection(ADDRESS, published)
                clients.push_async_callback(close_connection, writer)
                writer.write(POST)
                assert (await read_response(reader, deadline_s=TIMEOUT_S)).body == b"t 2"
                if has_client(child, writer.get_extra_info("sockname")[1]):
                    break
                await close_connection(writer)
                await asyncio.sleep(0.02)
        await worker.close()
    assert process.stop(number) == (0 if number is signal.SIGTERM else -number)
    await until(lambda: not is_running(child), deadline_s=TIMEOUT_S)


def has_client(pid: int, port: int) -> bool:
    """Return whether a process has the connection that comes from a port."""
    rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines())
    sockets = {f"socket:[{row[9]}]" for row in rows if row[2].endswith(f":{port:04X}")}
    with contextlib.suppress(FileNotFoundError):  # it is still loading its modules
        return any(str(link.readlink()) in sockets for link in Path(f"/proc/{pid}/fd").iterdir())
    return False


def test_failed_start_reports_the_reason(process: DataPlaneProcess) -> None:
    process.start()
    assert ask(process.dns_port, "swarm") == [ADDRESS]
    second = DataPlaneProcess(process.state)
    second.start()
    assert second.stop() == 75
    second.state = process.state / ("d" * 100)
    second.start()
    assert second.stop() == 78
    assert "another data plane is running" in (process.state / "run" / "dataplane.error").read_text()


@contextlib.asynccontextmanager
async def load(address: str, port: int, wanted: bytes) -> AsyncIterator[list[object]]:
    """Keep connecting while the context lasts; give what went wrong."""
    wrong: list[object] = []
    served = 0

    async def client() -> None:
        nonlocal served
        while not done.is_set():
            try:
                got = await fetch_once(address, port)
            except OSError as error:
                wrong.append(error)
            else:
                served += 1
                if got != wanted:
                    wrong.append(got)

    done = asyncio.Event()
    async with asyncio.TaskGroup() as tasks:
        for _ in range(4):
            tasks.create_task(client())
        try:
            yield wrong
        finally:
            done.set()
    assert served > 0


async def test_supervised_restarts_refuse_no_connections() -> None:
    dns_port, published = free_port(), free_port()
    command = [sys.executable, "-P", "-m", "swarmpy.worker.dataplane", "--dns-port", str(dns_port)]
    with NodeProcess(dataplane=command) as node:
        await asyncio.to_thread(node.start)
        control = node.state / "run" / "dataplane.sock"
        async with backend(b"hello") as host_port:
            client = await connect_dataplane(control)
            await apply_update(client, web(published, host_port))
            assert await fetch(ADDRESS, published) == b"hello"
            async with load(ADDRESS, published, b"hello") as wrong:
                await restarted(node)
                # Only now does the new data plane have its sockets; a new supervisor has none until it is given those.
                assert await fetch(ADDRESS, published) == b"hello"
                await asyncio.to_thread(node.kill, "supervisor")
                await asyncio.to_thread(node.start)
                await restarted(node)
            assert wrong == []
            assert ask(dns_port, "tasks.web.swarm") == [ADDRESS]
            await client.close()


async def test_restart_drops_no_requests_on_keep_alive_connections() -> None:
    """Every request is a POST, which nobody may repeat, and clients leave when an answer tells them to."""
    dns_port, published = free_port(), free_port()
    command = [sys.executable, "-P", "-m", "swarmpy.worker.dataplane", "--dns-port", str(dns_port)]
    done = asyncio.Event()
    answered, told = 0, 0

    async def client() -> None:
        nonlocal answered, told
        while not done.is_set():
            reader, writer = await asyncio.open_connection(ADDRESS, published)
            last = False
            while not last and not done.is_set():
                await asyncio.sleep(0.01)  # an idle moment, so that the stop may come in one
                writer.write(POST)
                reply = await read_response(reader, deadline_s=TIMEOUT_S)
                assert reply.body == b"t 2"
                answered += 1
                last = reply.header("connection") == "close"
                told += last
            await close_connection(writer)

    async def more(count: int) -> None:
        goal = answered + count
        await until(lambda: answered >= goal, deadline_s=TIMEOUT_S)

    with NodeProcess(dataplane=command) as node:
        balance_by_two(node.state)
        await asyncio.to_thread(node.start)
        control = node.state / "run" / "dataplane.sock"
        async with contextlib.aclosing(BackendServers()) as peers, asyncio.timeout(4 * TIMEOUT_S):
            host_port = (await peers.start("t", named_backend(b"t"))).ports[0].port
            worker = await connect_dataplane(control)
            await apply_update(worker, web(published, host_port, protocol=AppProtocol.HTTP))
            await listening(published)
            async with asyncio.TaskGroup() as tasks:
                for _ in range(8):
                    tasks.create_task(client())
                for _ in range(2):
                    await more(100)
                    await restarted(node)
                await more(100)
                done.set()
            assert told >= 16
            await worker.close()


async def restarted(node: NodeProcess) -> None:
    """Have the supervisor restart the data plane, and wait for the new one."""
    before = node.pid("dataplane")
    with node.supervisor() as supervisor:
        supervisor.restart("dataplane")
    await until(lambda: pid_of(node) not in (0, before), deadline_s=TIMEOUT_S)
    await (await connect_dataplane(node.state / "run" / "dataplane.sock")).close()


def pid_of(node: NodeProcess) -> int:
    """Return the data plane's process id, 0 while there is none."""
    try:
        return node.pid("dataplane")
    except FileNotFoundError:
        return 0
