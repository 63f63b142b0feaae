"""Replacing HAProxy loses no request, and the old process finishes what it has begun."""

import asyncio
import contextlib

import aiohttp
import grpc
import pytest
from msgspec.structs import replace

from scripts.cluster.polling import until
from swarmpy.model.networking.route import ProxyProtocolSpec
from tests.support.edge import LOCALHOST, App
from tests.support.edge_site import CERTIFICATE, HOST, SECURE, TLS, grpc_task, new_rig, plain

pytestmark = [pytest.mark.e2e, pytest.mark.needs("haproxy")]
ROUTES = (SECURE, plain("plain.test"))


@pytest.fixture
async def app():
    async with App("one").serve() as app:
        yield app


@pytest.fixture
async def rig(app):
    async with new_rig() as rig:
        await rig.set_tasks(one=app.port)
        yield rig


@contextlib.asynccontextmanager
async def steady_load(rig, *, keep_alive=True):
    """Send requests on new and on reused connections. A POST is never repeated, so each lost one fails the test."""
    is_done = False

    async def send(*, force_close):
        connector = aiohttp.TCPConnector(force_close=force_close)
        async with aiohttp.ClientSession(connector=connector, headers={"Host": HOST}) as session:
            while not is_done:
                url = f"https://{LOCALHOST}:{rig.https_port}/echo"
                async with session.post(url, data=b"order", ssl=TLS, server_hostname=HOST) as response:
                    assert (response.status, await response.read()) == (200, b"order")

    async with asyncio.TaskGroup() as group:
        group.create_task(send(force_close=True))
        group.create_task(send(force_close=not keep_alive))
        yield
        is_done = True


@contextlib.asynccontextmanager
async def websocket(rig):
    async with (
        aiohttp.ClientSession(headers={"Host": "plain.test"}) as session,
        session.ws_connect(f"http://{LOCALHOST}:{rig.http_port}/ws") as socket,
    ):
        yield socket


async def echoes(socket):
    await socket.send_str("still here")
    return (await socket.receive()).data == "still here"


async def replace_haproxy(rig):
    old = rig.haproxy
    rig.supervisor.request_replacement()
    await rig.set_routes(*ROUTES, certificates=[CERTIFICATE])
    await until(lambda: rig.haproxy is not old, what="HAProxy is replaced")
    return old


async def test_replacements_lose_no_request_and_the_old_process_ends_with_its_last_connection(rig):
    await rig.set_routes(*ROUTES, certificates=[CERTIFICATE])
    async with websocket(rig) as socket, steady_load(rig):
        first, *_ = [await replace_haproxy(rig) for _ in range(3)]
        assert await echoes(socket)
    assert await asyncio.wait_for(first.wait(), 60) == 0
    files = await asyncio.to_thread(lambda: [path for path in (rig.directory / "run").rglob("*") if path.is_file()])
    assert not any(CERTIFICATE.key_pem in path.read_bytes() for path in files)


async def test_a_successor_that_fails_leaves_the_old_process_serving(rig):
    await rig.set_routes(*ROUTES, certificates=[CERTIFICATE])
    old, rig.supervisor.successor_program = rig.haproxy, "false"
    async with steady_load(rig):
        await rig.set_routes(*ROUTES, plain("new.test"), certificates=[CERTIFICATE], large_headers=False)
    assert rig.haproxy is old
    assert "the old process keeps serving: the new process failed" in rig.controller.status[1][0]
    assert (await rig.get("new.test")).status == 200
    rig.supervisor.successor_program = "haproxy"
    rig.clock.skipped_s += 61
    await until(lambda: rig.haproxy is not old and not rig.controller.status[1], what="the next attempt succeeds")


async def test_a_worker_that_dies_just_before_the_promotion_loses_no_request(rig, monkeypatch):
    await rig.set_routes(*ROUTES, certificates=[CERTIFICATE])
    old, step, is_promoting = rig.haproxy, rig.supervisor.step, asyncio.Event()

    async def hang_at_first_promotion(name, **fields):
        if name == "promote" and not is_promoting.is_set():
            is_promoting.set()
            await asyncio.Future()
        return await step(name, **fields)

    monkeypatch.setattr(rig.supervisor, "step", hang_at_first_promotion)
    async with websocket(rig) as socket, steady_load(rig):
        state = rig.controller.state
        changed = replace(state, settings=replace(state.settings, large_headers=False))
        rig.controller.set_state(changed, 0)
        await is_promoting.wait()
        await rig.restart_controller()
        rig.controller.set_state(changed, 0)
        await until(lambda: rig.haproxy not in (old, None), what="the next worker has replaced HAProxy")
        assert await echoes(socket)


@pytest.mark.parametrize("restarts_worker", [False, True])
async def test_a_task_is_busy_while_the_old_process_has_its_request(rig, app, restarts_worker):
    await rig.set_routes(*ROUTES, certificates=[CERTIFICATE])
    async with asyncio.TaskGroup() as group, App("two").serve() as two:
        held = group.create_task(rig.get("plain.test", "/hold"))
        await app.holding.wait()
        await replace_haproxy(rig)
        if restarts_worker:
            await rig.restart_controller()
        await rig.set_tasks(two=two.port)
        assert rig.controller.busy == {"one"}
        app.release.set()
        assert (await held).status == 200
        await until(lambda: not rig.controller.busy, what="the task is drained")


async def test_an_idle_connection_to_the_old_process_gets_new_tasks_and_restrictions(rig):
    await rig.set_routes(*ROUTES, certificates=[CERTIFICATE])
    connections = [await asyncio.open_connection(LOCALHOST, rig.http_port) for _ in range(2)]

    async def get(reader, writer):
        writer.write(b"GET /x HTTP/1.1\r\nHost: plain.test\r\n\r\n")
        head = await reader.readuntil(b"\r\n\r\n")
        return head + await reader.readexactly(int(head.split(b"content-length: ")[1].split()[0]))

    for connection in connections:
        await get(*connection)
    await replace_haproxy(rig)
    async with App("two").serve() as two:
        await rig.set_tasks(two=two.port)
        assert b'"task": "two"' in await get(*connections[0])
    await rig.set_routes(replace(ROUTES[1], allow=("10.0.0.0/8",)))
    assert (await get(*connections[1])).startswith(b"HTTP/1.1 403")
    for _, writer in connections:
        writer.close()


async def test_a_grpc_channel_outlasts_a_replacement(rig):
    async with grpc_task(rig) as channel:
        calls = [channel.stream_stream("/test.Test/Echo")()]
        await calls[0].write(b"before")
        assert await calls[0].read() == b"before"
        await replace_haproxy(rig)
        calls.append(channel.stream_stream("/test.Test/Echo")())
        for call in reversed(calls):
            await call.write(b"after")
            assert await call.read() == b"after"
            await call.done_writing()
            assert await call.code() is grpc.StatusCode.OK


async def test_the_proxy_protocol_ports_are_handed_over_with_their_sources(app):
    async with new_rig(proxy_protocol=True) as rig:
        await rig.set_tasks(one=app.port)
        ports = ProxyProtocolSpec(("127.0.0.0/24",), rig.http_port, rig.https_port)
        await rig.set_routes(plain(), proxy_protocol=ports, large_headers=False)
        for large_headers in (True, False):
            await rig.set_routes(plain(), proxy_protocol=ports, large_headers=large_headers)
        reader, writer = await asyncio.open_connection(LOCALHOST, rig.http_port)
        writer.write(b"PROXY TCP4 192.0.2.7 127.0.0.1 1 80\r\n")
        writer.write(f"POST / HTTP/1.1\r\nHost: {HOST}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n".encode())
        assert b'"x-real-ip": "192.0.2.7"' in await reader.read()
        writer.close()
        assert len(rig.supervisor.old) == 2
