"""Which requests reach a task: paths, redirects, forwarded headers and restrictions."""

import asyncio
import base64
import itertools
import json
import socket

import pytest
from msgspec.structs import replace

from scripts.cluster.polling import until
from swarmpy.model.networking.endpoints import Backend, HostPort
from swarmpy.model.networking.route import RouteSpec
from swarmpy.worker.edge.config import HEALTH_PATH
from tests.support.edge import LOCALHOST, TARGET, self_signed, trusting, unverified
from tests.support.edge_site import CERTIFICATE, HOST, HTPASSWD, SECURE, TLS, plain, seen_by_task

pytestmark = [pytest.mark.e2e, pytest.mark.needs("haproxy"), pytest.mark.asyncio(loop_scope="module")]


def login(credentials):
    return f"Authorization: Basic {base64.b64encode(credentials.encode()).decode()}"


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


async def test_the_health_path_fails_only_while_no_ready_task_can_be_reached(rig):
    async def until_status(status):
        async def has_status():
            return (await rig.get(HOST, HEALTH_PATH)).status == status

        await until(has_status, what=f"the health path responds with {status}")

    elsewhere = "127.0.0.2"
    await rig.set_routes(SECURE)
    # A listener with a full backlog drops every SYN.
    with socket.create_server((elsewhere, 0), backlog=0) as silent, socket.create_connection(silent.getsockname()):
        task = Backend("one", "web", 1, "far", elsewhere, (HostPort(TARGET, silent.getsockname()[1]),))
        await rig.set_backends(task)
        await until_status(503)
        await rig.set_backends()
        await until_status(200)
        await rig.set_backends(task)
        await until_status(503)
        await rig.restart_controller()  # and no manager sends it anything
        assert (await rig.get(HOST, HEALTH_PATH)).status == 503
    await until_status(200)  # the port now refuses connections, like that of a program that has crashed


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
        "x-forwarded-host": HOST,
        "x-forwarded-port": "80",
        "x-real-ip": LOCALHOST,
    }
    await rig.set_routes(SECURE, trusted_proxies=("127.0.0.0/8",))
    headers = (await seen_by_task(rig, HOST, "/", *claims))["headers"]
    assert (headers["x-forwarded-for"], headers["x-forwarded-proto"]) == (f"10.1.2.3, {LOCALHOST}", "https")
    assert [name for name in headers if "real" in name] == ["x-real-ip"]
    headers = (await seen_by_task(rig, HOST, "/", "X-Forwarded-Proto: wss"))["headers"]
    assert headers["x-forwarded-proto"] == "https"


async def test_a_task_gets_one_line_of_x_forwarded_for(rig):
    chains = {(): "", ("10.1.1.1",): "10.1.1.1, ", ("a, b", "%[src]", "c"): "a, b, %[src], c, "}
    for trusted_proxies in ((), ("127.0.0.0/8",)):
        await rig.set_routes(plain(), trusted_proxies=trusted_proxies)
        for lines, chain in chains.items():
            seen = await seen_by_task(rig, HOST, "/", *(f"X-Forwarded-For: {line}" for line in lines))
            assert seen["forwarded_for"] == [f"{chain if trusted_proxies else ''}{LOCALHOST}"]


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
