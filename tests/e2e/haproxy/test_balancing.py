"""Which task gets a request: cookies, weights, waiting, retries and draining."""

import asyncio
import contextlib
import json
import socket
from collections import Counter

import aiohttp
import pytest
from msgspec.structs import replace

from scripts.cluster.polling import until
from swarmpy.worker.edge.controller import DELETE_AFTER_S
from tests.support.edge import LOCALHOST, App, backend
from tests.support.edge_site import HOST, new_rig, plain, seen_by_task

pytestmark = [pytest.mark.e2e, pytest.mark.needs("haproxy"), pytest.mark.asyncio(loop_scope="module")]


@pytest.mark.parametrize("is_removed", [False, True])
async def test_a_request_wakes_its_service_until_it_has_a_task_or_no_route(rig, app, is_removed):
    await rig.set_routes(plain(), plain("other.test"))
    rig.service, rig.woken[:] = replace(rig.service, scales_to_zero=True), []
    try:
        await rig.set_tasks()
        waiting = asyncio.create_task(rig.get(HOST))
        await until(lambda: len(rig.woken) > 1, what="the service was woken again", deadline_s=20)
        if is_removed:  # its backend may then go to another route
            await rig.set_routes(plain("other.test"))
            assert (await waiting).body == b"No task is ready.\n"
        else:
            await rig.set_tasks(one=app.port)
            assert (await waiting).status == 200
    finally:
        rig.service = replace(rig.service, scales_to_zero=False)


async def visit(rig, cookie="", path="/"):
    """Return the task that responds, and the cookie that it sets, if any."""
    response = await rig.get(HOST, path, f"Cookie: other=1; {cookie}")
    return json.loads(response.body)["task"], response.headers.get("set-cookie", "").partition(";")[0]


async def test_a_cookie_keeps_a_client_on_its_task_on_every_node(rig, app):
    routes = (plain(sticky=True), plain(path="/chat", sticky=True), plain(path="/free"))
    async with App("two").serve() as two, new_rig() as other_node:
        for node in (rig, other_node):
            await node.set_tasks(one=app.port, two=two.port)
            await node.set_routes(*routes)
        cookies = dict([await visit(rig), await visit(rig)])
        for task in ("one", "two"):
            assert {await visit(node, cookies[task]) for node in (rig, other_node) * 3} == {(task, "")}
        assert "; Path=/chat; " in (await rig.get(HOST, "/chat/x")).headers["set-cookie"]
        both = f"swarmpy_task=stale; {cookies['two']}; {cookies['one']}"  # a browser sends the longest path's first
        assert {await visit(rig, both, "/chat") for _ in range(3)} == {("two", "")}
        assert {await visit(rig, cookies["one"], "/free") for _ in range(2)} == {("one", ""), ("two", "")}


async def test_a_sticky_client_moves_only_when_its_task_is_withdrawn_or_gone(rig, app):
    await rig.set_routes(plain(sticky=True))
    _, of_one = await visit(rig)
    async with App("two").serve() as two:
        await rig.set_backends(backend("one", app.port), backend("two", two.port, canary=True, canary_weight=0.9))
        assert {await visit(rig, of_one) for _ in range(5)} == {("one", "")}
        await rig.set_tasks(two=two.port)
        task, of_two = await visit(rig, of_one)
        assert (task, await visit(rig, of_two)) == ("two", ("two", ""))
        await rig.set_tasks(one=app.port, two=two.port)
    assert await visit(rig, of_two) == ("one", of_one)


async def test_a_request_that_crashes_its_task_is_repeated_only_once(rig, app):
    await rig.set_routes(plain())
    await rig.set_tasks(**dict.fromkeys(("a", "b", "c", "d"), app.port))
    assert ((await rig.get(HOST, "/crash")).status, app.crashes) == (502, 2)


async def test_an_idle_connection_to_a_task_is_closed_before_the_task_would_close_it(rig):
    closed = asyncio.Event()

    async def respond(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
        with contextlib.suppress(ConnectionError), contextlib.closing(writer):
            await reader.read()
        closed.set()

    async with await asyncio.start_server(respond, LOCALHOST) as server:
        await rig.set_routes(plain())
        await rig.set_tasks(idle=server.sockets[0].getsockname()[1])
        assert (await rig.get(HOST)).status == 204
        await asyncio.wait_for(closed.wait(), 2)


async def test_a_withdrawn_task_is_busy_until_its_requests_end(rig, app):
    await rig.set_routes(plain())
    await rig.controller.take_traffic()
    held = asyncio.create_task(seen_by_task(rig, HOST, "/hold"))
    await app.holding.wait()
    async with App("two").serve() as two, App("three").serve() as three:
        await rig.set_tasks(two=two.port, three=three.port)
        assert rig.controller.busy == {"one"}
        assert sorted([(await seen_by_task(rig, HOST))["task"] for _ in range(4)]) == ["three", "three", "two", "two"]
    app.release.set()
    assert (await held)["task"] == "one"

    async def is_drained():
        return not rig.controller.busy

    await until(is_drained, what="the task is drained")
    traffic = {row.task_id: row.requests for row in await rig.controller.take_traffic()}
    assert traffic == {"": 5, "one": 1, "two": 2, "three": 2}


async def test_connections_to_a_task_are_reused_and_its_servers_are_deleted_later(rig, app):
    await rig.set_routes(plain("reuse.test"))
    assert [(await rig.get("reuse.test")).status for _ in range(50)] == [200] * 50
    assert sum(row.stats.connections for row in await rig.controller.read_route_traffic()) < 50
    await rig.set_tasks(renamed=app.port)

    async def is_deleted():
        rig.clock.skipped_s += DELETE_AFTER_S + 1
        await rig.set_tasks(renamed=app.port)
        return {row.task_id for row in await rig.controller.read_route_traffic()} == {"renamed"}

    await until(is_deleted, what="the old servers are deleted", deadline_s=20)
    assert (await rig.get("reuse.test")).status == 200


async def test_requests_wait_for_a_task_and_avoid_one_that_refuses(rig, app):
    await rig.set_routes(plain())
    with socket.socket() as crashed:
        crashed.bind((LOCALHOST, 0))
        await rig.set_tasks(crashed=crashed.getsockname()[1])
        retrying = asyncio.create_task(seen_by_task(rig, HOST))
        await rig.get("other.test")
        await rig.set_tasks()
        waiting = asyncio.create_task(seen_by_task(rig, HOST))
        await rig.get("other.test")
        await rig.set_tasks(one=app.port, crashed=crashed.getsockname()[1])
        assert [(await request)["task"] for request in (retrying, waiting)] == ["one", "one"]


async def test_a_canary_gets_its_weight_until_promotion_even_under_a_new_worker(rig, app):
    async def tasks_seen(count):
        return Counter([(await seen_by_task(rig, HOST))["task"] for _ in range(count)])

    await rig.set_routes(plain())
    async with App("two").serve() as canary:
        await rig.set_backends(backend("one", app.port), backend("two", canary.port, canary=True, canary_weight=0.1))
        assert 3 <= (await tasks_seen(40))["two"] <= 5
        await rig.restart_controller()
        await rig.set_tasks(one=app.port, two=canary.port)
        assert 18 <= (await tasks_seen(40))["two"] <= 22


@pytest.mark.needs("root")
@pytest.mark.parametrize("sticky", [False, True])
async def test_only_unanswered_idempotent_requests_to_an_unreachable_node_are_retried(rig, app, sticky):
    await rig.set_routes(plain(sticky=sticky))
    url, far = f"http://{LOCALHOST}:{rig.http_port}", replace(backend("one", app.port), node_id="far")
    await rig.set_backends(far)
    async with App("two").serve() as other, aiohttp.ClientSession(headers={"Host": HOST}) as client:
        other.release.set()
        async with client.get(url) as first:  # its connection to the task is pooled
            cookie = {"Cookie": first.headers.get("set-cookie", "").partition(";")[0]}

        async def hold(method, body=None):
            app.holding.clear()
            request = asyncio.ensure_future(client.request(method, f"{url}/hold", headers=cookie, data=body))
            await app.holding.wait()
            return request

        get, post, tunnel = await hold("GET"), await hold("POST"), await client.ws_connect(f"{url}/ws")
        search = await hold("GET", bytes(200_000))  # HAProxy keeps no copy of this one, so it cannot retry it
        await rig.set_backends(far, backend("two", other.port))
        rig.controller.set_unreachable_nodes(frozenset({"far"}))
        try:
            assert (await (await get).json())["task"] == "two"
            assert (await seen_by_task(rig, HOST, "/", f"Cookie: {cookie['Cookie']}"))["task"] == "two"
        finally:
            rig.controller.set_unreachable_nodes(frozenset())
            app.release.set()
        assert (await (await post).json())["task"] == "one"
        assert (await search).status == 200
        await tunnel.send_str("still open")
        assert await tunnel.receive_str() == "still open"
        await tunnel.close()
