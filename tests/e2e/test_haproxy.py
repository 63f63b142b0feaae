"""A real HAProxy, driven by the edge controller: routing rules, protocols, draining and restarts."""

import asyncio
import base64
import json
import socket
import ssl
import tempfile
from collections import Counter
from pathlib import Path

import aiohttp
import grpc
import pytest
import pytest_asyncio

from scripts.cluster.polling import until
from swarmpy.api.v1.edge_pb2 import EdgeCertificate
from swarmpy.model.route import RouteSpec, TlsMode
from swarmpy.model.version_counts import VersionCounts
from swarmpy.worker.edge.config import ADMIN_SOCKET
from swarmpy.worker.edge.controller import DELETE_AFTER_S
from tests.support.edge import LOCALHOST, TARGET, App, EdgeRig, backend, self_signed, trusting

pytestmark = [
    pytest.mark.e2e,
    pytest.mark.needs("haproxy"),
    pytest.mark.asyncio(loop_scope="module"),
    pytest.mark.xdist_group("haproxy"),
]

HOST = "shop.test"
CERTIFICATE = self_signed(HOST)
TLS = trusting(CERTIFICATE)
SECURE = RouteSpec(host=HOST, port=TARGET)
HTPASSWD = "ann:$2y$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW\n"  # the password is "secret"


def plain(host=HOST, **options):
    return RouteSpec(host=host, port=TARGET, tls=TlsMode.OFF, **options)


def login(credentials):
    return f"Authorization: Basic {base64.b64encode(credentials.encode()).decode()}"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared_rig():
    with tempfile.TemporaryDirectory(prefix="edge $#'") as directory:
        rig = EdgeRig(Path(directory))
        try:
            yield rig
        finally:
            await rig.stop_controller()
            await rig.kill_haproxy()


@pytest_asyncio.fixture(loop_scope="module")
async def app():
    async with App("one").serve() as app:
        yield app


@pytest_asyncio.fixture(loop_scope="module")
async def rig(shared_rig, app):
    await shared_rig.set_tasks(one=app.port)
    return shared_rig


async def seen_by_task(rig, *args, **options):
    response = await rig.get(*args, **options)
    assert response.status == 200, response
    return json.loads(response.body)


async def test_https_is_served_and_http_redirects_except_for_acme_challenges(rig):
    route = RouteSpec(host=HOST, port=TARGET, redirect_from=("www.shop.test",), hsts_s=60)
    await rig.set_routes(route, plain("off.test"), certificates=[CERTIFICATE])
    response = await rig.get(HOST, tls=TLS)
    assert (response.status, response.headers["strict-transport-security"]) == (200, "max-age=60")
    for host in (HOST, "WWW.shop.test.:80"):
        assert (await rig.get(host, "/a?b")).headers["location"] == f"https://{HOST}:{rig.https_port}/a?b"
        assert (await rig.get(host, "/.well-known/acme-challenge/t-1")).body == b"t-1.thumb-print_"
    assert (await rig.get(HOST, "/.well-known/acme-challenge/<b>")).status == 308
    assert (await seen_by_task(rig, "off.test", "/.well-known/acme-challenge/t"))["task"] == "one"
    assert (await rig.get("other.test")).status == 404
    assert rig.controller.status[1] == ()


async def test_the_longest_path_wins_at_segment_boundaries(rig):
    await rig.set_routes(
        plain(), plain(path="/v1.0", strip_prefix=True), plain(path="/v1.0/old", maintenance=True), plain("*.wild.test")
    )
    expected = {"/v1.0": "/", "/v1.0/": "/", "/v1.0/a%20B?c": "/a%20B?c", "/v1.0x": "/v1.0x", "/v1.0/older": "/older"}
    assert {path: (await seen_by_task(rig, HOST, path))["path"] for path in expected} == expected
    assert (await rig.get(HOST, "/v1.0/old/x")).status == 503
    assert [(await rig.get(host)).status for host in ("a.wild.test", "a.b.wild.test", "wild.test")] == [200, 404, 404]


async def test_forwarded_headers_are_accepted_only_from_trusted_proxies(rig):
    claims = ("X-Forwarded-For: 10.1.2.3", "X-Forwarded-Proto: https", "X-Forwarded-Host: x", "Forwarded: for=x")
    await rig.set_routes(plain())
    headers = (await seen_by_task(rig, HOST, "/", *claims))["headers"]
    assert {k: v for k, v in headers.items() if "forw" in k} == {
        "x-forwarded-for": LOCALHOST,
        "x-forwarded-proto": "http",
    }
    await rig.set_routes(SECURE, trusted_proxies=("127.0.0.0/8",))
    headers = (await seen_by_task(rig, HOST, "/", *claims))["headers"]
    assert (headers["x-forwarded-for"], headers["x-forwarded-proto"]) == (f"10.1.2.3, {LOCALHOST}", "https")


async def test_allow_lists_match_the_client_address(rig):
    route = plain(allow=("10.1.0.0/17", "2001:db8::/33"))
    await rig.set_routes(route, plain("local.test", allow=("127.0.0.1/32",)))
    assert (await rig.get(HOST, "/", "X-Forwarded-For: 10.1.0.1")).status == 403
    assert (await rig.get("local.test")).status == 200
    await rig.set_routes(route, trusted_proxies=("127.0.0.1/32",))
    expected = {"10.1.127.9": 200, "10.1.128.0": 403, "2001:db8::1": 200, "2001:db8:8000::": 403, "a01::": 403}
    expected["10.1.0.1, 10.9.9.9"] = 403
    assert {one: (await rig.get(HOST, "/", f"X-Forwarded-For: {one}")).status for one in expected} == expected


async def test_other_spellings_of_a_restricted_path_do_not_reach_the_task(rig):
    routes = (plain(), plain(path="/admin", allow=("10.0.0.0/8",)), plain(path="/admin/open"), plain("open.test"))
    await rig.set_routes(*routes, certificates=[other := self_signed("open.test")])
    odd = ["//admin", "/%61dmin", "/ADMIN", "/admin;x", "/admin%2fx", "/\\admin", "/x/../admin", "/./admin", "/%zz"]
    odd += ["/admin/open/..", "/admin/open/%2e%2e/x", "/admin/open/..;/x", "/admin%00", "/admin#", "*"]
    assert {path: (await rig.get(HOST, path)).status for path in odd} == dict.fromkeys(odd, 400)
    fine = ["/Shop//a%2Fb;c", "/admin/open/A", "/administrator", "/.hidden", "/?x=/../admin"]
    assert [(await seen_by_task(rig, HOST, path))["path"] for path in fine] == fine
    for host in ("SHOP.test", "shop.test.", "shop.test:1"):
        assert (await rig.get(host, "/admin/X")).status == 403
    assert (await rig.get(HOST, "/admin", tls=trusting(other), sni="open.test")).status == 403
    assert (await rig.get("open.test", f"http://{HOST}/admin")).status == 400
    assert (await rig.get(f"open.test, {HOST}", "/admin")).status == 400


async def test_basic_auth_follows_the_secret(rig):
    await rig.set_routes(plain(basic_auth="users"), htpasswd=HTPASSWD)
    assert (await rig.get(HOST)).headers["www-authenticate"].startswith("Basic")
    attempts = ("ann:secret", "ann:secret", "ann:wrong", "bob:secret")
    assert [(await rig.get(HOST, "/", login(one))).status for one in attempts] == [200, 200, 401, 401]
    await rig.set_routes(plain(basic_auth="users"), htpasswd="")
    assert (await rig.get(HOST, "/", login("ann:secret"))).status == 401


async def test_a_route_timeout_gives_504(rig):
    await rig.set_routes(plain(timeout_s=0.05))
    assert (await rig.get(HOST, "/hold")).status == 504


@pytest.mark.needs("curl")
async def test_http2(rig, tmp_path):
    await rig.set_routes(SECURE, certificates=[CERTIFICATE])
    (tmp_path / "ca.pem").write_bytes(CERTIFICATE.chain_pem)
    address = f"{HOST}:{rig.https_port}"
    options = ("-s", "--noproxy", "*", "--cacert", tmp_path / "ca.pem", "--resolve", f"{address}:{LOCALHOST}")
    curl = await asyncio.create_subprocess_exec(
        "curl", *options, "-d", "body", "-w", " %{http_version}", f"https://{address}/echo", stdout=-1
    )
    assert (await curl.communicate())[0] == b"body 2"


async def test_bodies_are_streamed_in_both_directions(rig):
    await rig.set_routes(plain())
    reader, writer = await asyncio.open_connection(LOCALHOST, rig.http_port)
    writer.write(f"POST /echo HTTP/1.1\r\nHost: {HOST}\r\nTransfer-Encoding: chunked\r\n\r\n".encode())
    for chunk in (b"first", b"other"):
        writer.write(b"5\r\n%s\r\n" % chunk)
        assert (await reader.readuntil(chunk)).endswith(chunk)
    writer.close()


async def test_grpc_streams(rig):
    async def echo(requests, _context):
        async for request in requests:
            yield request

    server = grpc.aio.server()
    handlers = {"Echo": grpc.stream_stream_rpc_method_handler(echo)}
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("test.Test", handlers),))
    await rig.set_tasks(rpc=server.add_insecure_port(f"{LOCALHOST}:0"))
    await server.start()
    await rig.set_routes(SECURE, certificates=[CERTIFICATE])
    credentials, options = (
        grpc.ssl_channel_credentials(CERTIFICATE.chain_pem),
        [("grpc.ssl_target_name_override", HOST)],
    )
    async with grpc.aio.secure_channel(f"{LOCALHOST}:{rig.https_port}", credentials, options) as channel:
        call = channel.stream_stream("/test.Test/Echo")()
        for message in (b"one", b"two"):
            await call.write(message)
            assert await call.read() == message
        await call.done_writing()
        assert await call.code() is grpc.StatusCode.OK
    await server.stop(None)


async def test_a_websocket_outlasts_a_renewal_a_new_route_and_the_controller(rig, app):
    await rig.set_routes(SECURE, certificates=[CERTIFICATE])
    url, renewed = f"https://{LOCALHOST}:{rig.https_port}/ws", self_signed(HOST)
    async with (
        aiohttp.ClientSession(headers={"Host": HOST}) as session,
        session.ws_connect(url, ssl=TLS, server_hostname=HOST) as websocket,
    ):
        await rig.restart_controller()
        await rig.set_tasks(one=app.port)
        await rig.set_routes(SECURE, plain("new.test"), certificates=[renewed])
        await websocket.send_str("still here")
        assert await websocket.receive_str() == "still here"
    assert (await rig.get(HOST, tls=trusting(renewed))).status == 200
    with pytest.raises(ssl.SSLCertVerificationError):
        await rig.get(HOST, tls=TLS)


async def test_an_unusable_certificate_is_reported_and_the_old_one_stays(rig):
    await rig.set_routes(SECURE, certificates=[CERTIFICATE])
    broken = EdgeCertificate(host=HOST, chain_pem=CERTIFICATE.chain_pem, key_pem=self_signed(HOST).key_pem)
    await rig.set_routes(SECURE, certificates=[broken])
    assert f"cannot use the certificate of {HOST}" in rig.controller.status[1][0]
    assert (await rig.get(HOST, tls=TLS)).status == 200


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


async def test_a_taken_port_is_reported_and_the_old_one_keeps_serving(rig):
    await rig.set_routes(plain())
    with socket.create_server((LOCALHOST, 0)) as other:
        await rig.set_routes(plain(), http_port=other.getsockname()[1])
        assert "address already in use" in rig.controller.status[1][0]
        assert (await rig.get(HOST)).status == 200
        await rig.set_routes(plain())


async def test_a_port_that_was_taken_while_the_node_was_stopped_leaves_the_other_one_serving(rig, app):
    await rig.set_routes(SECURE, certificates=[CERTIFICATE])
    await rig.stop_controller()
    await rig.kill_haproxy()
    with socket.create_server((LOCALHOST, rig.http_port)):
        await rig.restart_controller()
        await rig.set_tasks(one=app.port)
        assert "address already in use" in rig.controller.status[1][0]
        assert (await rig.get(HOST, tls=TLS)).status == 200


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


async def test_errors_and_retries_are_counted_by_version(rig, app):
    await rig.set_routes(plain())
    async with App("two").serve() as new:
        await rig.set_backends(
            backend("old", app.port, analyzed_version=1), backend("new", new.port, analyzed_version=2)
        )
        assert await rig.controller.take_version_counts() == ()
        assert sorted([(await rig.get(HOST, "/fail/two")).status for _ in range(4)]) == [200, 200, 500, 500]
        expected = {VersionCounts("web", 1, requests=2), VersionCounts("web", 2, requests=2, errors=2)}
        assert set(await rig.controller.take_version_counts()) == expected

        assert [(await rig.get(HOST, "/drop/two")).status for _ in range(4)] == [200] * 4
        of_old, of_new = sorted(await rig.controller.take_version_counts(), key=lambda row: row.spec_version)
        assert of_old == VersionCounts("web", 1, requests=4)
        assert 2 <= of_new.errors == of_new.requests <= 4


async def test_late_and_hanging_responses_are_slow(rig, app):
    take = rig.controller.take_version_counts
    await rig.set_routes(plain())
    await rig.set_backends(backend("timed", app.port, analyzed_version=2, max_latency_s=30))
    await take()
    await rig.get(HOST)
    assert await take() == (VersionCounts("web", 2, requests=1, timed=1),)

    await rig.set_backends(backend("timed", app.port, analyzed_version=2, max_latency_s=0.01))
    await take()
    held = asyncio.create_task(rig.get(HOST, "/hold"))
    await app.holding.wait()
    assert await until(take, what="the request is overdue") == (VersionCounts("web", 2, timed=1, slow=1),)
    await asyncio.sleep(0.02)  # HAProxy's clock has whole milliseconds
    app.release.set()
    await held
    assert await take() == (VersionCounts("web", 2, requests=1),)


async def test_routes_return_from_disk_without_a_manager_and_go_with_the_last_route(rig, app):
    await rig.set_routes(SECURE, certificates=[CERTIFICATE])
    await rig.kill_haproxy()
    await rig.restart_controller()

    async def is_served():
        try:
            return (await rig.get(HOST, tls=TLS)).status == 200
        except OSError:
            return False

    await until(is_served, what="the route is served again")
    assert "\nUid:\t0\t" not in await asyncio.to_thread(Path(f"/proc/{rig.haproxy.pid}/status").read_text)
    await rig.set_tasks(one=app.port)
    await rig.set_routes()
    assert rig.haproxy is None


async def test_unreadable_counters_are_unknown_rather_than_zero(rig):
    await rig.set_routes(plain())
    assert await rig.controller.take_traffic() is not None
    (socket,) = rig.directory.rglob(ADMIN_SOCKET)
    moved = socket.rename(socket.with_name("moved"))
    try:
        assert await rig.controller.take_traffic() is None
    finally:
        moved.rename(socket)
