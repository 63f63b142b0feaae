"""Tests of multi-process load balancing on real sockets. The children run as tasks in the test's event loop."""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import socket
from collections.abc import AsyncIterator, Sequence

import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs

from scripts.cluster import until
from swarmpy.model.networking.endpoints import WAKE_TIMEOUT_S, AppProtocol, Backend, ServiceEndpoint, ServicePort
from swarmpy.model.reports.version_counts import REPORT_INTERVAL_S
from swarmpy.worker.dataplane.balancer_processes import channel, messages
from swarmpy.worker.dataplane.balancer_processes.balancers import RESTART_DELAY_S, LoadBalancerGroup
from swarmpy.worker.dataplane.balancer_processes.child import MAX_MISSED_HEARTBEATS, LoadBalancerSubprocess
from swarmpy.worker.dataplane.balancer_processes.launcher import POLL_INTERVAL_S, default_process_count, wait_until_busy
from swarmpy.worker.dataplane.balancer_processes.server import serve
from swarmpy.worker.dataplane.protocol import encode
from swarmpy.worker.dataplane.proxy.api import BalancerLimits, ListenKey, TrafficCounterRow
from tests.support.balancer import SERVICE, TARGET, BackendServers, backend, close_connection, echo
from tests.support.clock import FakeClock, settle
from tests.support.http_peers import named_backend, read_response

Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]
GET = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"
LIMITS = BalancerLimits(announce_timeout_s=60.0, drain_s=0.0)
PLAIN = ServicePort(TARGET)


class Node:
    """The data plane's side; each child connects to backends from an address of its own, 127.0.0.2 and so on."""

    def __init__(self, stack: contextlib.AsyncExitStack, limits: BalancerLimits, *, hangs: bool) -> None:
        self.clock = FakeClock()
        self.peers = BackendServers()
        self.said_busy: frozenset[str] | None = None
        self.balancers = LoadBalancerGroup(clock=self.clock, source="", limits=limits, on_busy_changed=self._on_busy)
        self.children: list[asyncio.Task[None]] = []
        self.sources: list[str] = []
        self.asked: list[str] = []
        self.key = ListenKey("127.0.0.1", 0)
        self._stack, self._hangs = stack, hangs

    def _on_busy(self) -> None:
        self.said_busy = self.balancers.busy()

    @contextlib.asynccontextmanager
    async def child(self, sock: socket.socket) -> AsyncIterator[None]:
        source = f"127.0.0.{len(self.children) + 2}"
        if self._hangs:
            sock.sendall(encode(messages.Counts(rows=())))
        task = asyncio.create_task(
            hang() if self._hangs else serve(sock, clock=self.clock, source=source, limits=LIMITS)
        )
        self.children.append(task)
        with sock:
            try:
                yield
            finally:
                task.cancel()
                await asyncio.wait([task])

    async def task(self, task_id: str) -> Backend:
        async def noting(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            self.sources.append(writer.get_extra_info("peername")[0].removeprefix("127.0.0."))
            self.asked.append(task_id)
            await echo(reader, writer)

        return await self.peers.start(task_id, noting)

    def ready(self, backends: Sequence[Backend]) -> None:
        self.balancers.apply({}, {SERVICE: tuple(backends)})

    async def open(self) -> Stream:
        reader, writer = await asyncio.open_connection(*self.key[:2])
        self._stack.push_async_callback(close_connection, writer)
        return reader, writer

    async def served(self, count: int) -> list[Stream]:
        streams = []
        for _ in range(count):
            streams.append(await self.open())
            await speaks(streams[-1])
        return streams

    async def row(self, task_id: str = "") -> TrafficCounterRow:
        await self.clock.advance(messages.HEARTBEAT_INTERVAL_S)
        return next(row for row in self.balancers.counters() if row.task_id == task_id)


async def hang() -> None:
    await asyncio.Event().wait()


async def speaks(stream: Stream) -> None:
    stream[1].write(b"hi")
    assert await stream[0].readexactly(2) == b"hi"


@contextlib.asynccontextmanager
async def node(
    children: int, port: ServicePort = PLAIN, limits: BalancerLimits = LIMITS, *, hangs: bool = False
) -> AsyncIterator[Node]:
    async with asyncio.timeout(60), asyncio.TaskGroup() as group, contextlib.AsyncExitStack() as stack:
        made = Node(stack, limits, hangs=hangs)
        stack.push_async_callback(made.peers.aclose)
        stack.push_async_callback(made.balancers.close)
        stack.push_async_callback(settle)
        stack.callback(group.create_task(made.balancers.run_children(children, made.child)).cancel)
        sock = socket.create_server(("127.0.0.1", 0), backlog=512)
        made.key = ListenKey(*sock.getsockname())
        await made.balancers.listen(made.key, sock, SERVICE, port)
        await settle()
        yield made


async def test_processes_share_connections_and_counters_are_summed() -> None:
    async with node(2) as n:
        n.ready([await n.task("a"), await n.task("b")])
        await n.served(6)
        assert (n.sources, n.asked) == (["1", "2", "3"] * 2, ["a", "b"] * 3)
        rows = [await n.row(task_id) for task_id in ("", "a", "b")]
        assert [(row.connections, row.active, row.bytes_in) for row in rows] == [(6, 6, 12), (3, 3, 6), (3, 3, 6)]


async def test_withdrawn_task_is_busy_until_no_process_has_connections() -> None:
    async with node(1) as n:
        n.ready([await n.task("old")])
        here, there = await n.served(2)
        await close_connection(here[1])
        await until(lambda: n.peers.connections() == 1)
        assert (await n.row("old")).connections == 2
        n.ready([await n.task("new")])
        assert n.balancers.busy() == {"old"}
        row = await n.row("old")
        assert (row.connections, row.active) == (2, 1)
        assert n.said_busy == frozenset({"old"})
        await n.served(2)
        assert (await n.row("new")).connections == 2
        await speaks(there)
        await close_connection(there[1])
        await until(lambda: n.said_busy == frozenset())


@pytest.mark.parametrize("is_paused", [False, True])
async def test_requests_in_every_process_wait_for_the_new_task_unless_the_update_pauses(is_paused: bool) -> None:
    port = ServicePort(TARGET, app_protocol=AppProtocol.HTTP)
    updating = ServiceEndpoint(SERVICE, "web", ports=(port,), is_updating=True)

    async def read_status(reader: asyncio.StreamReader) -> int:
        return int((await read_response(reader)).status.split()[1])

    async def post_to_each_process() -> list[asyncio.StreamReader]:
        streams = [await n.open(), await n.open()]
        for _, writer in streams:
            writer.write(b"POST / HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\nhi")
        await settle()
        return [reader for reader, _ in streams]

    async with node(1, port) as n:
        n.balancers.apply({SERVICE: updating}, {SERVICE: ()})
        waiting = await post_to_each_process()
        sock = socket.create_server(("127.0.0.1", 0))
        n.key = ListenKey(*sock.getsockname())
        await n.balancers.listen(n.key, sock, "other", port)
        others = await post_to_each_process()
        n.balancers.apply({SERVICE: replace(updating, is_updating=not is_paused)}, {SERVICE: ()})
        await n.clock.advance(WAKE_TIMEOUT_S - 20)
        # These responses also show that each process has checked its deadlines.
        assert [await read_status(reader) for reader in others] == [503, 503]
        n.ready([await n.peers.start("new", named_backend(b"new"))])
        assert [await read_status(reader) for reader in waiting] == [503 if is_paused else 200] * 2


async def test_requests_to_an_unreachable_task_are_resent_in_every_process() -> None:
    async def never_respond(reader: asyncio.StreamReader, _: asyncio.StreamWriter) -> None:
        await reader.read()

    async with node(1, ServicePort(TARGET, app_protocol=AppProtocol.HTTP)) as n:
        n.ready([await n.peers.start("old", never_respond)])
        streams = [await n.open(), await n.open()]
        for _, writer in streams:
            writer.write(GET)
        await until(lambda: n.peers.connections() == 2)
        n.ready([await n.peers.start("new", named_backend(b"new"))])
        n.balancers.resend_requests(frozenset({"old"}))
        for reader, _ in streams:
            assert (await read_response(reader)).body.startswith(b"new")


async def test_connections_of_a_removed_service_continue() -> None:
    async with node(1) as n:
        n.ready([await n.task("a")])
        streams = await n.served(2)
        n.balancers.remove_service(SERVICE)
        await settle()
        for stream in streams:
            await speaks(stream)
            await close_connection(stream[1])
        await until(lambda: n.said_busy == frozenset())


async def test_backend_list_larger_than_the_socket_buffer_reaches_the_child() -> None:
    async with node(1) as n:
        first = await n.task("a")
        n.ready([first])
        streams = await n.served(2)
        n.ready([backend(f"task{number}", first.ports[0].port) for number in range(2000)])
        await until(lambda: n.said_busy == frozenset({"a"}))
        for _, writer in streams:
            await close_connection(writer)
        await until(lambda: n.said_busy == frozenset())  # the child has read all: till then it gets no client
        await n.served(2)
        assert n.sources == ["1", "2"] * 2
        assert [(await n.row(task_id)).connections for task_id in ("task0", "task1")] == [1, 1]


async def test_a_child_sends_the_header_of_the_proxy_protocol() -> None:
    async with node(1, ServicePort(TARGET, proxy_protocol=1)) as n:
        n.ready([await n.task("a")])
        for _ in range(2):
            reader, writer = await n.open()
            ports = writer.get_extra_info("sockname")[1], n.key.port
            assert await reader.readline() == b"PROXY TCP4 127.0.0.1 127.0.0.1 %d %d\r\n" % ports
        assert n.sources == ["1", "2"]


async def test_children_take_connections_when_the_parent_is_full() -> None:
    async with node(1, limits=dataclasses.replace(LIMITS, max_connections_per_service=1)) as n:
        n.ready([await n.task("a")])
        await n.served(4)
        assert n.sources == ["1", "2", "2", "2"]


async def test_dead_child_loses_only_its_connections_and_is_replaced() -> None:
    async with node(1) as n:
        first = await n.task("a")
        n.ready([first])
        here, there = await n.served(2)
        assert (await n.row()).connections == 2
        with capture_logs() as logs:
            n.children[0].cancel()
            await until(lambda: bool(logs))
        with pytest.raises(ConnectionResetError):
            await there[0].read()
        await speaks(here)
        await n.served(2)
        await n.clock.advance(RESTART_DELAY_S)
        await n.served(2)
        assert (n.sources[:4], set(n.sources[4:])) == (["1", "2", "1", "1"], {"1", "3"})
        row = await n.row()
        assert (row.connections, row.active) == (6, 5)


async def test_hung_child_gets_few_connections_and_is_replaced() -> None:
    async with node(1, hangs=True) as n:
        n.ready([await n.task("a")])
        streams = [await n.open() for _ in range(200)]
        await until(lambda: len(n.sources) > 150)
        for _, writer in streams:
            await close_connection(writer)
        n.ready([])
        await until(lambda: not n.peers.connections())
        assert n.balancers.busy() == {"a"}
        await n.clock.advance((MAX_MISSED_HEARTBEATS + 1) * messages.HEARTBEAT_INTERVAL_S)
        assert n.children[0].done()
        assert n.said_busy == frozenset()


async def test_unsent_data_for_a_child_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(channel, "MAX_UNSENT_BYTES", 100_000)
    async with node(1, hangs=True) as n:
        n.ready([await n.task("a")])
        await n.served(1)
        await n.open()
        await settle()
        for _ in range(10):
            n.ready([backend(f"task{number}", 1) for number in range(500)])
        await until(n.children[0].done)


async def test_shutdown_waits_for_children_to_announce_close() -> None:
    async with node(1, ServicePort(TARGET, app_protocol=AppProtocol.HTTP)) as n, asyncio.TaskGroup() as group:
        n.ready([await n.peers.start("a", named_backend(b"a"))])

        async def is_told_to_go(stream: Stream) -> bool:
            stream[1].write(GET)
            return (await read_response(stream[0])).header("connection") == "close"

        here, there = await n.open(), await n.open()
        assert [await is_told_to_go(stream) for stream in (here, there)] == [False, False]
        await close_connection(here[1])
        draining = group.create_task(n.balancers.drain())
        await settle()
        assert not draining.done()
        for stream in (await n.open(), await n.open(), there):
            assert await is_told_to_go(stream)
            await close_connection(stream[1])


async def test_tcp_ports_stay_open_until_children_have_announced_close() -> None:
    async with node(1, ServicePort(TARGET, app_protocol=AppProtocol.HTTP)) as n, asyncio.TaskGroup() as group:
        n.ready([await n.peers.start("a", named_backend(b"a"))])
        plain = socket.create_server(("127.0.0.1", 0))
        await n.balancers.listen(ListenKey(*plain.getsockname()), plain, SERVICE, PLAIN)
        here, there = await n.open(), await n.open()
        for reader, writer in (here, there):
            writer.write(GET)
            await read_response(reader)
        await close_connection(here[1])
        await until(lambda: not n.balancers.has_connections())
        draining = group.create_task(n.balancers.drain())
        await settle()
        assert plain.fileno() >= 0
        await close_connection(there[1])
        await draining
        assert plain.fileno() < 0


async def test_child_that_starts_during_shutdown_is_not_awaited() -> None:
    ours, theirs = socket.socketpair()
    with theirs:
        child = LoadBalancerSubprocess(ours, FakeClock(), {}, lambda: None)
        watching = asyncio.create_task(child.watch())
        await child.stop(messages.ShutdownPhase.ANNOUNCE, 1.0)
        theirs.sendall(encode(messages.Counts(rows=(TrafficCounterRow(SERVICE, TARGET),))))
        await until(lambda: bool(child.rows))
        async with asyncio.timeout(60):
            await child.stop(messages.ShutdownPhase.CLOSE, 1.0)
    assert await watching == "closed by the peer"


@pytest.mark.parametrize(("cores", "count"), [(1, 1), (2, 1), (3, 1), (4, 2), (16, 8), (128, 8)])
def test_default_process_count_is_half_the_cores(cores: int, count: int) -> None:
    assert default_process_count(cores) == count


async def test_children_start_only_under_client_load() -> None:
    clock, used_s, has_clients = FakeClock(), 0.0, False
    waiting = asyncio.create_task(wait_until_busy(clock, lambda: used_s, lambda: has_clients))
    await settle()
    for share, has_clients, is_over in ((1.0, False, False), (0.4, True, False), (0.6, True, True)):  # noqa: B007  # read above
        used_s += share * POLL_INTERVAL_S
        await clock.advance(POLL_INTERVAL_S)
        assert waiting.done() == is_over


async def test_all_processes_together_follow_a_canarys_weight_and_count_by_version() -> None:
    async with node(2, ServicePort(TARGET, app_protocol=AppProtocol.HTTP)) as made:
        old, new = [await made.peers.start(name, named_backend(name.encode())) for name in ("old", "new")]
        made.ready(
            [replace(old, analyzed_version=1), replace(new, analyzed_version=2, canary=True, canary_weight=0.25)]
        )
        for _ in range(12):
            reader, writer = await made.open()
            writer.write(GET)
            await read_response(reader)
        await made.clock.advance(REPORT_INTERVAL_S)
        assert {row.spec_version: row.requests for row in made.balancers.take_version_counts()} == {1: 9, 2: 3}
