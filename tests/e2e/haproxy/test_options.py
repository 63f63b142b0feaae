"""Headers, compression, redirects, rate limits and pages of routes, in a real HAProxy."""

import asyncio
import contextlib
import gzip

import aiohttp
import pytest
from aiohttp import web
from msgspec.structs import replace

from swarmpy.model.networking.route_options import MAX_PAGE_BYTES, RateLimitSpec
from swarmpy.model.reports.version_counts import VersionCounts
from swarmpy.model.validate.route_options import MAX_HEADER_BYTES
from swarmpy.parsing.route_options import parse_redirect
from tests.support.edge import LOCALHOST, backend
from tests.support.edge_site import HOST, HTPASSWD, SECURE, grpc_task, plain, seen_by_task
from tests.support.ports import free_port
from tests.support.route_options import client_of, serving

pytestmark = [pytest.mark.e2e, pytest.mark.needs("haproxy"), pytest.mark.asyncio(loop_scope="module")]

TEXT = "%[src] %ci ${HOME} \\n \"a\"; b, 'c' | #d: e=f"
PAGE = f"<h1>Zurück</h1>\n{TEXT}\n".encode().ljust(MAX_PAGE_BYTES, b"x")
ONE_LINE = PAGE.replace(b"\n", b" ") + b"\n"
PAGES = {"error_page": PAGE, "maintenance_page": b"Back at noon"}


async def test_request_headers_are_set_and_removed_in_every_spelling(rig):
    await rig.set_routes(plain(request_headers=(f"X-Tenant={TEXT}", "X-Debug=")))
    forged = ("x-tenant: a", "X-TENANT: b", "X_Tenant: c", "X.Debug: 1", "X-Debug: 1", "Connection: X-Tenant, X-Other")
    for sent in ((), forged[:2], forged):
        headers = (await seen_by_task(rig, HOST, "/", "My_Own: kept", *sent))["headers"]
        assert {name: text for name, text in headers.items() if "tenant" in name or "debug" in name} == {
            "x-tenant": TEXT
        }
        assert headers["my_own"] == "kept"
        assert "tenant" not in headers.get("connection", "").lower()


async def test_the_password_can_be_kept_from_the_task(rig):
    await rig.set_routes(plain(basic_auth="users", request_headers=("Authorization=",)), htpasswd=HTPASSWD)
    assert (await rig.get(HOST)).status == 401
    assert (
        "authorization" not in (await seen_by_task(rig, HOST, "/", "Authorization: Basic YW5uOnNlY3JldA=="))["headers"]
    )


async def test_response_headers_reach_the_tasks_responses_and_our_own(rig):
    headers = (f"X-Note={TEXT}", "Server=", "X-Frame-Options=DENY")
    await rig.set_routes(plain(response_headers=headers, hsts_s=9.0), plain("open.test"))
    response = await rig.get(HOST, "/", "X-Reply-X-Frame-Options: SAMEORIGIN")
    assert (response.headers["x-note"], response.headers["x-frame-options"]) == (TEXT, "DENY")
    assert "server" not in response.headers
    assert {"server", "x-note"} & (await rig.get("open.test")).headers.keys() == {"server"}
    await rig.set_tasks(one=free_port())
    refused = await rig.get(HOST)
    assert (refused.status, refused.headers["x-frame-options"]) == (503, "DENY")


async def test_the_usual_response_headers_replace_the_tasks(rig):
    await rig.set_routes(plain(response_headers=(f"Content-Security-Policy={TEXT}", "X-Frame-Options=DENY")))
    headers = (await rig.get(HOST, "/", "X-Reply-X-Frame-Options: SAMEORIGIN")).headers
    assert (headers["content-security-policy"], headers["x-frame-options"]) == (TEXT, "DENY")


async def test_the_largest_headers_fit_beside_large_bodies(rig):
    value = "v" * (MAX_HEADER_BYTES - 4)

    async def mirror(request):
        return web.Response(body=await request.read(), headers={"Seen": str(len(request.headers["Big"]))})

    await rig.set_routes(plain(request_headers=(f"Big={value}",), response_headers=(f"Big={value}",)))
    async with serving(mirror) as port, client_of(rig) as client:
        await rig.set_tasks(one=port)
        for _ in range(10):
            async with client.post("/", data=b"x" * 500_000) as response:
                assert (response.headers["seen"], response.headers["big"]) == (str(len(value)), value)
                assert len(await response.read()) == 500_000


async def test_paths_and_prefixes_are_redirected(rig):
    rules = (
        "/old /new 301",
        "/blog/* https://blog.test/*",
        "/blog/feed /feed.xml?v=2#top 308",
        "/blog/gone/* /",
        "/en/* /*",
        "/a+b%20c/ /d",
    )
    await rig.set_routes(plain(redirects=tuple(map(parse_redirect, rules)), response_headers=("X-A=b",)))
    expected = {
        "/old?a=%[src]": (301, "/new?a=%[src]"),
        "/blog": (302, "https://blog.test"),
        "/blog/2024/x?p=1": (302, "https://blog.test/2024/x?p=1"),
        "/blog/feed?p=1": (308, "/feed.xml?v=2&p=1#top"),
        "/blog/feed/": (302, "https://blog.test/feed/"),
        "/blog/gone/x": (302, "/"),
        "/en": (302, "/"),
        "/en//evil.test": (302, "/evil.test"),
        "/en/\\evil.test": (302, "/evil.test"),
        "/a+b%20c/": (302, "/d"),
        **dict.fromkeys(("/", "/old/", "/older", "/blogs", "/a+b%20c"), (200, None)),
    }
    for path, (status, location) in expected.items():
        response = await rig.get(HOST, path)
        assert (response.status, response.headers.get("location"), response.headers["x-a"]) == (status, location, "b")


async def test_a_rate_limit_counts_each_client_of_each_route(rig):
    limit = RateLimitSpec(5, 3600)
    routes = plain(), plain(path="/login", rate_limit=limit), plain(path="/reset", rate_limit=limit)
    await rig.set_routes(*routes, trusted_proxies=(f"{LOCALHOST}/32",))

    async def statuses(client, path="/login", count=1):
        responses = await asyncio.gather(*(rig.get(HOST, path, f"X-Forwarded-For: {client}") for _ in range(count)))
        return sorted(response.status for response in responses)

    assert await statuses("192.0.2.1", count=40) == [200] * 5 + [429] * 35
    assert (await rig.get(HOST, "/login", "X-Forwarded-For: 192.0.2.1")).headers["retry-after"] == "3600"
    for path in ("//login", "/%6cogin", "/LOGIN"):
        assert await statuses("192.0.2.1", path) == [429]
    assert await statuses("192.0.2.1", "/") == await statuses("192.0.2.1", "/reset") == [200]
    assert await statuses("192.0.2.2") == [200]
    assert await statuses("2001:db8::1", count=5) == [200] * 5
    assert (await statuses("2001:db8::2"), await statuses("2001:db8:1::1")) == ([429], [200])


async def test_a_client_that_keeps_trying_is_admitted_again(rig):
    await rig.set_routes(plain(rate_limit=RateLimitSpec(2)))
    seen = []
    async with asyncio.timeout(60):
        while seen[-2:] != [429, 200]:
            seen.append((await rig.get(HOST)).status)


async def test_rejected_and_redirected_requests_are_no_evidence_for_a_rollout(rig, app):
    await rig.set_routes(plain(rate_limit=RateLimitSpec(3, 3600), redirects=(parse_redirect("/old /new"),)))
    await rig.set_backends(backend("timed", app.port, analyzed_version=2, max_latency_s=30))
    await rig.controller.take_version_counts()
    assert [(await rig.get(HOST, path)).status for path in ("/old", "/", "/", "/", "/")] == [302, 200, 200, 429, 429]
    assert await rig.controller.take_version_counts() == (VersionCounts("web", 2, requests=2, timed=2),)


async def test_grpc_calls_are_counted_beside_a_rate_limit_and_a_latency_limit(rig):
    route = replace(SECURE, rate_limit=RateLimitSpec(100, 60), compress=True, response_headers=("X-A=b",))
    async with grpc_task(rig, route, analyzed_version=2, max_latency_s=30) as channel:
        await rig.controller.take_version_counts()
        for status in (b"INTERNAL", b"NOT_FOUND"):
            assert (await channel.unary_unary("/test.Test/Fail")(status).code()).name == status.decode()
        assert [message async for message in channel.stream_stream("/test.Test/Echo")(iter([b"one"]))] == [b"one"]
        expected = VersionCounts("web", 2, requests=3, errors=1, timed=3, unknown=1)
        assert await rig.controller.take_version_counts() == (expected,)


async def test_our_errors_show_the_sites_page_and_the_tasks_errors_do_not(rig):
    paged = plain(error_page="page", maintenance_page="closed")
    routes = {
        "slow": replace(paged, timeout_s=0.1, compress=True),
        "office": replace(paged, allow=("192.0.2.0/24",)),
        "limited": replace(paged, rate_limit=RateLimitSpec(1, 3600)),
        "closed": replace(paged, maintenance=True),
    }
    await rig.set_routes(paged, *(replace(route, host=host) for host, route in routes.items()), resolved=PAGES)
    await rig.get("limited")
    for host, path, status in (
        (HOST, "/crash", 502),
        ("slow", "/hold", 504),
        ("office", "/", 403),
        ("limited", "/", 429),
    ):
        response = await rig.get(host, path, "Accept-Encoding: gzip")
        assert (response.status, response.body) == (status, PAGE if status < 500 else ONE_LINE)
        assert response.headers["content-type"] == "text/html; charset=utf-8"
    assert (await rig.get("closed"))[::2] == (503, b"Back at noon")
    assert (await rig.get(HOST, "/fail/one"))[::2] == (500, b"")
    await rig.set_tasks(one=free_port())
    assert (await rig.get(HOST))[::2] == (503, ONE_LINE)
    await rig.set_routes(plain())
    assert b"503 Service Unavailable" in (await rig.get(HOST)).body


async def test_text_is_compressed_for_clients_that_accept_it(rig):
    body = b"<p>text</p>" * 1000

    async def page(request):
        return web.Response(body=body, content_type=request.path[1:])

    await rig.set_routes(plain(compress=True), plain("open.test"))
    async with serving(page) as port, client_of(rig, auto_decompress=False) as client:
        await rig.set_tasks(one=port)
        for kind in ("text/html", "application/json", "image/svg+xml"):
            async with client.get(f"/{kind}", headers={"Accept-Encoding": "br, gzip"}) as response:
                assert gzip.decompress(await response.read()) == body
                assert response.headers["vary"] == "Accept-Encoding"
        for host, path, accepted in (
            (HOST, "/image/png", "gzip"),
            (HOST, "/text/html", "br"),
            ("open.test", "/text/html", "gzip"),
        ):
            assert (await rig.get(host, path, f"Accept-Encoding: {accepted}")).body == body


@pytest.mark.parametrize("interim", [b"100 Continue", b"103 Early Hints"])
async def test_a_tasks_own_encoding_survives_an_interim_response(rig, interim):
    async def page(request):
        request.transport.write(b"HTTP/1.1 %s\r\n\r\n" % interim)
        return web.Response(body=gzip.compress(b"text"), headers={"Content-Encoding": "gzip"})

    await rig.set_routes(plain(compress=True))
    async with serving(page) as port, client_of(rig) as client:
        await rig.set_tasks(one=port)
        async with client.get("/") as response:
            assert await response.read() == b"text"


@pytest.mark.parametrize("kind", ["text/event-stream", "text/html", "application/json"])
async def test_compression_delays_no_stream(rig, kind):
    received = asyncio.Queue()

    async def stream(request):
        response = web.StreamResponse(headers={"Content-Type": kind})
        await response.prepare(request)
        for number in range(3):
            await response.write(f"data: {number}\n".encode())
            await received.get()
        return response

    await rig.set_routes(plain(compress=True))
    async with serving(stream) as port, client_of(rig) as client, asyncio.timeout(20):
        await rig.set_tasks(one=port)
        async with client.get("/") as response:
            assert response.headers.get("content-encoding") in (None, "gzip")
            for number in range(3):
                assert await response.content.readline() == f"data: {number}\n".encode()
                received.put_nowait(None)


async def test_options_change_under_load_without_a_failure_or_a_restart(rig):
    full = plain(
        compress=True,
        request_headers=("A=b",),
        response_headers=("C=d",),
        rate_limit=RateLimitSpec(1_000_000),
        redirects=(parse_redirect("/old /new"),),
    )
    await rig.set_routes(full)
    haproxy, statuses = rig.haproxy, set()

    async def load(client):
        while True:
            async with client.get("/") as response:
                await response.read()
                statuses.add(response.status)

    async with client_of(rig) as client, client.ws_connect("/ws") as socket:
        loaders = asyncio.gather(*(load(client) for _ in range(4)))
        for route in (plain(), full) * 2:
            await rig.set_routes(route)
        await socket.send_str("still open")
        assert (await socket.receive()).type is aiohttp.WSMsgType.TEXT
        loaders.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await loaders
    assert (statuses, rig.haproxy) == ({200}, haproxy)
