"""A real HAProxy, driven by the edge controller: routing rules, protocols, draining and restarts."""

import asyncio
import base64
import contextlib
import itertools
import json
import socket
import ssl
import struct
import tempfile
from collections import Counter
from pathlib import Path

import aiohttp
import grpc
import pytest
import pytest_asyncio
from msgspec.structs import replace

from scripts.cluster.polling import until
from swarmpy.api.v1.edge_pb2 import EdgeCertificate
from swarmpy.model.endpoints import Backend, HostPort
from swarmpy.model.route import HEADER_LIMIT_KIB, RouteSpec, TlsMode
from swarmpy.model.version_counts import VersionCounts
from swarmpy.worker.edge.config import ADMIN_SOCKET, HEALTH_PATH
from swarmpy.worker.edge.controller import DELETE_AFTER_S
from tests.support.edge import LOCALHOST, TARGET, App, EdgeRig, backend, self_signed, serving, trusting, unverified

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


@contextlib.asynccontextmanager
async def new_rig(data_addr=LOCALHOST):
    with tempfile.TemporaryDirectory(prefix="edge $#'") as directory:
        rig = EdgeRig(Path(directory), data_addr)
        try:
            yield rig
        finally:
            await rig.stop_controller()
            await rig.kill_haproxy()


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared_rig():
    async with new_rig() as rig:
        yield rig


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


async def curl(rig, path, *options):
    """Return curl's exit status and output for an HTTPS request, for which it prefers HTTP/2."""
    address = f"{HOST}:{rig.https_port}"
    connection = ("-sk", "--noproxy", "*", "--resolve", f"{address}:{LOCALHOST}")
    process = await asyncio.create_subprocess_exec("curl", *connection, *options, f"https://{address}{path}", stdout=-1)
    try:
        output, _ = await process.communicate()
    except asyncio.CancelledError:
        process.kill()
        await process.wait()
        raise
    return process.returncode, output


async def wait_until_served_with_tls(rig):
    """Endpoints count as applied after a few seconds even if HAProxy is still starting, as on a busy machine."""

    async def is_served():
        try:
            return (await rig.get(HOST, tls=TLS)).status == 200
        except OSError:
            return False

    await until(is_served, what="the route is served again")


@contextlib.asynccontextmanager
async def grpc_task(rig, route=SECURE, **backend_fields):
    """Serve `Echo`, and `Fail`, which ends with the status that its message names. Yield a channel to the route."""

    async def echo(requests, _context):
        async for request in requests:
            yield request

    async def fail(request, context):
        await context.abort(grpc.StatusCode[request.decode()])

    server = grpc.aio.server()
    handlers = {"Echo": grpc.stream_stream_rpc_method_handler(echo), "Fail": grpc.unary_unary_rpc_method_handler(fail)}
    server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler("test.Test", handlers),))
    if route.backend_tls:
        own = grpc.ssl_server_credentials([(CERTIFICATE.key_pem, CERTIFICATE.chain_pem)])
        port = server.add_secure_port(f"{LOCALHOST}:0", own)
    else:
        port = server.add_insecure_port(f"{LOCALHOST}:0")
    await server.start()
    await rig.set_backends(backend("rpc", port, **backend_fields))
    await rig.set_routes(route, certificates=[CERTIFICATE])
    credentials = grpc.ssl_channel_credentials(CERTIFICATE.chain_pem)
    options = [("grpc.ssl_target_name_override", HOST)]
    try:
        async with grpc.aio.secure_channel(f"{LOCALHOST}:{rig.https_port}", credentials, options) as channel:
            yield channel
    finally:
        await server.stop(None)


async def test_https_is_served_and_http_redirects_except_for_acme_challenges(rig):
    route = RouteSpec(host=HOST, port=TARGET, redirect_from=("www.shop.test",), hsts_s=60)
    await rig.set_routes(route, plain("off.test"), certificates=[CERTIFICATE])
    response = await rig.get(HOST, tls=TLS)
    assert (response.status, response.headers["strict-transport-security"]) == (200, "max-age=60")
    for host in (HOST, "WWW.shop.test.:80"):
        assert (await rig.get(host, "/a?b")).headers["location"] == f"https://{HOST}/a?b"
        for tls in (None, unverified()):  # the alias has no certificate yet
            response = await rig.get(host, "/.well-known/acme-challenge/t-1", tls=tls, sni=host.partition(".:")[0])
            assert response.body == b"t-1.thumb-print_"
    assert (await rig.get(HOST, "/.well-known/acme-challenge/<b>")).status == 308
    assert (await seen_by_task(rig, "off.test", "/.well-known/acme-challenge/t"))["task"] == "one"
    assert (await rig.get("other.test")).status == 404
    assert rig.controller.status[1] == ()


async def test_a_redirect_names_a_port_only_if_the_request_did(rig):
    routes = (replace(SECURE, redirect_from=("www.test",)), plain("off.test", redirect_from=("old.test",)))
    await rig.set_routes(*routes, certificates=[CERTIFICATE])
    expected = {
        (f"{HOST}:{rig.http_port}", None): f"https://{HOST}:{rig.https_port}/",
        (f"www.test:{rig.http_port}", None): f"https://{HOST}:{rig.https_port}/",
        ("www.test", TLS): f"https://{HOST}/",
        ("www.test:444", TLS): f"https://{HOST}:444/",
        ("old.test", None): "http://off.test/",
        ("old.test:81", None): "http://off.test:81/",
    }
    assert {key: (await rig.get(key[0], tls=key[1], sni=HOST)).headers["location"] for key in expected} == expected


async def test_the_health_path_needs_no_host_name(rig):
    await rig.set_routes(SECURE)
    for port, tls in ((rig.http_port, None), (rig.https_port, unverified())):
        reader, writer = await asyncio.open_connection(LOCALHOST, port, ssl=tls)
        writer.write(f"GET {HEALTH_PATH} HTTP/1.0\r\n\r\n".encode())
        assert b" 200 " in await reader.readline()
        writer.close()
    assert (await rig.get(HOST, HEALTH_PATH)).status == 200
    assert (await rig.get(HOST, tls=unverified())).body == b"This host has no certificate.\n"


async def test_the_longest_path_wins_at_segment_boundaries(rig):
    await rig.set_routes(
        plain(), plain(path="/v1.0", strip_prefix=True), plain(path="/v1.0/old", maintenance=True), plain("*.wild.test")
    )
    expected = {"/v1.0/": "/", "/v1.0/a%20B?c": "/a%20B?c", "/v1.0x": "/v1.0x", "/v1.0/older": "/older"}
    assert {path: (await seen_by_task(rig, HOST, path))["path"] for path in expected} == expected
    assert (await rig.get(HOST, "/v1.0/old/x")).status == 503
    assert [(await rig.get(host)).status for host in ("a.wild.test", "a.b.wild.test", "wild.test")] == [200, 404, 404]


async def test_redirects_stay_below_a_stripped_prefix(rig):
    await rig.set_routes(
        plain(path="/docs", strip_prefix=True), plain(path="/api", strip_prefix=True, keep_redirects=True)
    )
    assert [(await rig.get(HOST, path)).headers["location"] for path in ("/docs", "/docs?a")] == ["/docs/", "/docs/?a"]
    expected = {
        "/login?next=/": "/docs/login?next=/",
        f"http://{HOST}/sub/": "/docs/sub/",
        f"http://{HOST}:{TARGET}": "/docs/",
        f"https://{HOST}/x": f"https://{HOST}/docs/x",
        f"http://{HOST}:{TARGET}/docs/x": "/docs/x",
        f"https://{HOST}:{TARGET}/x": "/docs/x",
        "/docs/docs/": "/docs/docs/docs/",  # the request's path, as the task saw it, with a slash
    }
    unchanged = ("/docs", "/docs/x", "relative", "//other.test/x", f"http://{HOST}.other/", f"http://{HOST}:9/")
    expected |= {location: location for location in unchanged}
    responses = {one: await rig.get(HOST, "/docs/docs/docs", f"X-Reply-Location: {one}") for one in expected}
    assert {one: response.headers["location"] for one, response in responses.items()} == expected
    kept = await rig.get(HOST, "/api", "X-Reply-Location: /login")
    assert (json.loads(kept.body)["path"], kept.headers["location"]) == ("/", "/login")


async def test_forwarded_headers_are_accepted_only_from_trusted_proxies(rig):
    claims = ("X-Forwarded-For: 10.1.2.3", "X-Forwarded-Proto: https", "X-Forwarded-Host: x", "Forwarded: for=x")
    claims += ("X-Real-IP: 10.1.2.3", "X_Real_IP: 10.1.2.3", "X-Real_IP: 10.1.2.3", "X_Real-IP: 10.1.2.3")
    await rig.set_routes(plain())
    headers = (await seen_by_task(rig, HOST, "/", *claims))["headers"]
    assert {k: v for k, v in headers.items() if "forw" in k or "real" in k} == {
        "x-forwarded-for": LOCALHOST,
        "x-forwarded-proto": "http",
    }
    await rig.set_routes(SECURE, trusted_proxies=("127.0.0.0/8",))
    headers = (await seen_by_task(rig, HOST, "/", *claims))["headers"]
    assert (headers["x-forwarded-for"], headers["x-forwarded-proto"]) == (f"10.1.2.3, {LOCALHOST}", "https")
    assert [name for name in headers if "real" in name] == ["x-real-ip"]
    headers = (await seen_by_task(rig, HOST, "/", "X-Forwarded-Proto: wss"))["headers"]
    assert headers["x-forwarded-proto"] == "https"


async def test_a_client_cannot_declare_the_forwarded_headers_hop_by_hop(rig):
    await rig.set_routes(plain())
    for headers in (["Connection: X-Forwarded-For"], ["Connection: upgrade, x-forwarded-for", "Upgrade: tcp"]):
        seen = (await seen_by_task(rig, HOST, "/", *headers))["headers"]
        assert "forwarded" not in seen.get("connection", "").lower()
        assert seen["x-forwarded-for"] == LOCALHOST


async def test_a_connection_is_not_upgraded_to_a_tunnel_for_further_requests(rig):
    await rig.set_routes(plain())
    refused = ("h2c", "H2C", "websocket, h2c", "websocket\r\nUpgrade: h2c", "h2c-14", "h2", "HTTP/2.0", "TLS/1.2")
    for protocol in refused:
        offer = ("Connection: Upgrade", f"Upgrade: {protocol}", "Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==")
        headers = (await seen_by_task(rig, HOST, "/", *offer))["headers"]
        assert headers.get("upgrade", "websocket") == "websocket", protocol  # HAProxy 3.0 removes only `h2c` itself
    for protocol in ("tcp", "SPDY/3.1"):
        headers = (await seen_by_task(rig, HOST, "/", "Connection: Upgrade", f"Upgrade: {protocol}"))["headers"]
        assert headers["upgrade"] == protocol


async def test_allow_lists_match_the_client_address(rig):
    route = plain(allow=("10.1.0.0/17", "2001:db8::/33"))
    await rig.set_routes(route, plain("local.test", allow=("127.0.0.1/32",)))
    assert (await rig.get(HOST, "/", "X-Forwarded-For: 10.1.0.1")).status == 403
    assert (await rig.get("local.test")).status == 200
    await rig.set_routes(route, trusted_proxies=("127.0.0.1/32",))
    expected = {"10.1.127.9": 200, "10.1.128.0": 403, "2001:db8::1": 200, "2001:db8:8000::": 403, "a01::": 403}
    expected["10.1.0.1, 10.9.9.9"] = 403
    assert {one: (await rig.get(HOST, "/", f"X-Forwarded-For: {one}")).status for one in expected} == expected


async def test_the_client_is_the_last_address_that_is_not_a_trusted_proxy(rig):
    route = plain(allow=("10.0.0.0/8", "127.0.0.0/8", "fd00::/8"))
    await rig.set_routes(route, trusted_proxies=("127.0.0.1/32", "10.0.9.0/24", "fd00:9::/32"))
    admitted = ["10.1.1.1, 10.0.9.1", "x, 10.1.1.1:80,[fd00:9::1]:80", "[fd00::1]:4711", "::ffff:10.1.1.1", "10.0.9.7"]
    refused = ["203.0.113.7, 10.0.9.1", "10.1.1.1, 203.0.113.7, fd00:9::1", "[2001:db8::1]:4711", '10.1.1.1 ", 1.1.1.1']
    refused += ["", "unknown", "10.1.1.1, unknown, 10.0.9.1", "10.1.1.1x", "10.1.1.999", "fd00:::1"]
    refused += ["10.1.1.1\r\nX-Forwarded-For: 203.0.113.7\r\nX-Forwarded-For: 10.0.9.1"]
    expected = dict.fromkeys(admitted, 200) | dict.fromkeys(refused, 403)
    assert {one: (await rig.get(HOST, "/", f"X-Forwarded-For: {one}")).status for one in expected} == expected


async def test_odd_paths_are_refused_only_if_they_could_get_past_a_restriction(rig):
    await rig.set_routes(
        plain("open.test"),
        plain("open.test", path="/public"),
        plain("whole.test", allow=("127.0.0.1/32",)),
        *(plain(), plain(path="/admin", allow=("127.0.0.1/32",)), plain(path="/staff", basic_auth="users")),
    )
    fine = [(host, path) for host in ("open.test", "whole.test") for path in ("/100%", "/files/.%2FREADME", "/a/../b")]
    fine += [("open.test", "/public/100%"), (HOST, "/Admin")]
    assert [(await seen_by_task(rig, *request))["path"] for request in fine] == [path for _, path in fine]
    expected = {
        ("open.test", "/public/%2E./private"): b"The path has a dot segment.\n",
        (HOST, "/100%"): b"The path has an invalid percent-encoding.\n",
        (HOST, "/Staff"): b"The path is another spelling of a restricted path.\n",
    }
    assert {request: (await rig.get(*request)).body for request in expected} == expected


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
async def test_http2(rig):
    await rig.set_routes(SECURE, certificates=[CERTIFICATE])
    assert await curl(rig, "/echo", "-d", "body", "-w", " %{http_version}") == (0, b"body 2")
    await rig.set_routes(replace(SECURE, basic_auth="users"), certificates=[CERTIFICATE], htpasswd=HTPASSWD + "#\n")
    assert await curl(rig, "/echo", "-d", "body", "-u", "ann:secret") == (0, b"body")


@pytest.mark.needs("curl")
async def test_without_http2_a_client_notices_a_truncated_response(rig):
    await rig.set_routes(SECURE, replace(SECURE, path="/export", http2=False), certificates=[CERTIFICATE])
    assert await curl(rig, "/truncated", "-w", " %{http_version}") == (18, b"part 1.1")
    await rig.set_routes(SECURE, replace(SECURE, host="other.test", http2=False), certificates=[CERTIFICATE])
    reused = await curl(rig, "/", "-H", "Host: other.test", "-o", "/dev/null", "-w", "%{http_code} %{http_version}")
    assert reused == (0, b"421 2")


async def test_an_http2_client_may_upload_a_megabyte_per_round_trip(rig):
    await rig.set_routes(SECURE, certificates=[CERTIFICATE])
    (tls := trusting(CERTIFICATE)).set_alpn_protocols(["h2"])
    reader, writer = await asyncio.open_connection(LOCALHOST, rig.https_port, ssl=tls, server_hostname=HOST)
    empty_settings = bytes((0, 0, 0, 4, 0, 0, 0, 0, 0))
    writer.write(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + empty_settings)
    frame_header = await reader.readexactly(9)
    settings = dict(struct.iter_unpack("!HI", await reader.readexactly(int.from_bytes(frame_header[:3]))))
    writer.close()
    initial_window_size = 4
    assert settings[initial_window_size] == 2**20


@pytest.mark.needs("curl")
async def test_large_headers_pass_in_both_directions(rig):
    await rig.set_routes(SECURE, certificates=[CERTIFICATE])
    value = "a=" + "x" * 65_000
    response = await rig.get(HOST, "/", f"X-Reply-Set-Cookie: {value}", tls=TLS)
    assert response.headers["set-cookie"] == value
    many = [f"X-{number}: x" for number in range(120)]
    assert len((await seen_by_task(rig, HOST, "/", *many, tls=TLS))["headers"]) > 120
    cookies = "; ".join(f"c{number}={'x' * 4000}" for number in range(15))
    assert json.loads((await curl(rig, "/", "--http2", "-H", f"Cookie: {cookies}"))[1])["headers"]["cookie"] == cookies


async def test_a_new_swarm_has_a_lower_limit_on_headers(app):
    async with new_rig() as rig:
        await rig.set_tasks(one=app.port)
        await rig.set_routes(plain(), large_headers=False)
        value = "a=" + "x" * (HEADER_LIMIT_KIB * 1024 - 200)
        assert (await rig.get(HOST, "/", f"X-Reply-Set-Cookie: {value}")).headers["set-cookie"] == value
        too_large = f"Cookie: {'x' * (HEADER_LIMIT_KIB + 5) * 1024}"
        assert (await rig.get(HOST, "/", too_large)).status in (400, 431)  # the latter from HAProxy 3.1 on
        await rig.set_routes(plain(), large_headers=True)
        assert (await rig.get(HOST, "/", too_large)).status == 200


async def test_an_ordinary_request_skips_only_rules_that_it_would_not_match(rig):
    """With the access log, no request is ordinary."""
    routes = [SECURE, replace(SECURE, path="/app", strip_prefix=True), plain("open.test", redirect_from=("old.test",))]
    routes += [plain("open.test", path="/public"), plain("*.any.test"), plain("api.test", path="/v1")]
    routes += [plain("office.test"), plain("office.test", path="/admin", allow=("10.0.0.0/8",))]
    hosts = [HOST, "OPEN.test.:1", "old.test", "a.any.test", "api.test", "office.test", "none.test", "open.test:x"]
    paths = ["/", "/app/X", "/v1", "/ADMIN", "/public/../x", "/public/.%2E/x", "/public/%2e./x", HEALTH_PATH]
    paths += ["/.well-known/acme-challenge/token", "*"]
    schemes = [{}, {"tls": TLS, "sni": HOST}, {"tls": unverified(), "sni": "none.test"}]

    async def respond(*, access_log):
        await rig.set_routes(*routes, certificates=[CERTIFICATE], access_log=access_log)
        cases = itertools.product(hosts, paths, schemes)
        responses = {(h, p, s.get("sni")): await rig.get(h, p, "X-Real-IP: 10.0.0.1", **s) for h, p, s in cases}
        return {case: (one.status, one.headers.get("location"), one.body) for case, one in responses.items()}

    skipping = await respond(access_log=False)
    assert skipping == await respond(access_log=True)
    assert {status for status, _, _ in skipping.values()} == {200, 308, 400, 404, 503}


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


async def test_bodies_are_streamed_in_both_directions(rig):
    await rig.set_routes(plain())
    reader, writer = await asyncio.open_connection(LOCALHOST, rig.http_port)
    writer.write(f"POST /echo HTTP/1.1\r\nHost: {HOST}\r\nTransfer-Encoding: chunked\r\n\r\n".encode())
    for chunk in (b"first", b"other"):
        writer.write(b"5\r\n%s\r\n" % chunk)
        assert (await reader.readuntil(chunk)).endswith(chunk)
    writer.close()


@pytest.mark.parametrize("backend_tls", [False, True])
async def test_grpc_streams(rig, backend_tls):
    async with grpc_task(rig, replace(SECURE, backend_tls=backend_tls)) as channel:
        call = channel.stream_stream("/test.Test/Echo")()
        for message in (b"one", b"two"):
            await call.write(message)
            assert await call.read() == message
        await call.done_writing()
        assert await call.code() is grpc.StatusCode.OK


async def test_a_grpc_status_counts_as_an_error_or_as_unknown(rig):
    async with grpc_task(rig, analyzed_version=2) as channel:
        await rig.controller.take_version_counts()
        for status in (b"INTERNAL", b"UNAVAILABLE", b"NOT_FOUND"):
            assert (await channel.unary_unary("/test.Test/Fail")(status).code()).name == status.decode()
        assert [message async for message in channel.stream_stream("/test.Test/Echo")(iter([b"one"]))] == [b"one"]
        assert await rig.controller.take_version_counts() == (VersionCounts("web", 2, requests=4, errors=2, unknown=1),)


async def test_a_task_that_speaks_https_gets_the_host_as_its_server_name(rig, app):
    names, tls = [], serving(self_signed("task.internal"))
    tls.sni_callback = lambda _socket, name, _context: names.append(name)
    async with App("secure").serve(tls) as secure:
        await rig.set_tasks(secure=secure.port)
        await rig.set_routes(plain())
        await rig.set_routes(plain(backend_tls=True))
        await rig.restart_controller()
        await rig.set_tasks(secure=secure.port)
        assert ((await seen_by_task(rig, HOST))["task"], set(names)) == ("secure", {HOST})  # a hello may be retried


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


@pytest.mark.needs("curl")
@pytest.mark.parametrize("protocol", ["--http1.1", "--http2"])
async def test_a_request_ends_when_its_client_leaves(rig, app, protocol):
    async def is_idle():
        return not any(row.stats.active for row in await rig.controller.read_route_traffic())

    await rig.set_routes(SECURE, certificates=[CERTIFICATE])
    await rig.set_backends(backend("one", app.port, analyzed_version=2))
    await rig.controller.take_version_counts()
    async with asyncio.TaskGroup() as group:
        client = group.create_task(curl(rig, "/hold", protocol))
        await app.holding.wait()
        client.cancel()
    await until(is_idle, what="the request has ended", deadline_s=5)
    assert not any(row.errors for row in await rig.controller.take_version_counts())


@pytest.mark.needs("ipv6")
async def test_the_data_address_may_be_ipv6():
    async def respond(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
        writer.close()

    async with new_rig("::1") as rig, await asyncio.start_server(respond, "::1") as server:
        ports = (HostPort(TARGET, server.sockets[0].getsockname()[1]),)
        await rig.set_backends(Backend("one", "web", 1, "node", "::1", ports))
        await rig.set_routes(plain())
        assert (await rig.get(HOST)).status == 204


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
        await wait_until_served_with_tls(rig)
        assert "address already in use" in rig.controller.status[1][0]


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


async def test_broken_off_responses_and_timeouts_are_counted_once(rig, app):
    await rig.set_routes(plain(timeout_s=0.2))
    await rig.set_backends(backend("failing", app.port, analyzed_version=2))

    async def take_errors():
        return sum(row.errors for row in await rig.controller.take_version_counts())

    await take_errors()
    for path in ("/truncated", "/hold"):
        await rig.get(HOST, path)
        assert await until(take_errors, what="HAProxy has counted the failure, which its client may see first") == 1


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
    await wait_until_served_with_tls(rig)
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
