"""Forward auth in a real HAProxy, with a scripted auth service."""

import asyncio
import json
import socket

import pytest
import pytest_asyncio
from aiohttp import web
from msgspec.structs import replace

from swarmpy.model.networking.route import closed_route
from swarmpy.model.networking.route_options import ForwardAuthSpec
from swarmpy.model.reports.version_counts import VersionCounts
from swarmpy.worker.edge import option_rules
from tests.support.edge import LOCALHOST, TARGET, backend
from tests.support.edge_site import CERTIFICATE, HOST, SECURE, curl, new_rig, plain, seen_by_task
from tests.support.ports import free_port
from tests.support.route_options import client_of, serving

pytestmark = [pytest.mark.e2e, pytest.mark.needs("haproxy"), pytest.mark.asyncio(loop_scope="module")]

AUTH = ForwardAuthSpec("login", TARGET, "/check?realm=a")
RESOLVED = {"auth_service_id": "login"}
ANN = "Cookie: user=ann"


class AuthService:
    """Admits a request with the cookie `user`. The cookie `reply` selects an unusual response."""

    def __init__(self):
        self.requests, self.port = [], 0

    async def handle(self, request):
        self.requests.append((request.method, request.raw_path, {k.lower(): v for k, v in request.headers.items()}))
        reply = request.cookies.get("reply")
        if reply == "drop":
            request.transport.close()
        if reply == "error":
            return web.Response(status=500)
        if reply == "bad":
            return web.Response(status=400, text="Bad cookie")
        if reply in ("chunked", "huge"):
            response = web.StreamResponse(status=403)
            await response.prepare(request)
            for _ in range(2):
                await response.write(b"no" * (50_000 if reply == "huge" else 1))
            return response
        if reply == "session":
            session = [("Set-Cookie", f"s{number}={'x' * 4000}") for number in range(2)]
            return web.Response(status=202, headers=[("Remote-User", "u" * 7000), *session])
        cookies = [("Set-Cookie", "a=1"), ("Set-Cookie", "b=2")]
        if not (user := request.cookies.get("user")):
            return web.Response(status=302, text="Log in", headers=[("Location", "https://login.test/"), *cookies])
        identity = {"Remote-User": user, "X-Role": "staff", "Authorization": "Bearer issued"}
        return web.Response(status=202, text="ok", headers=[*identity.items(), *(cookies if reply == "renew" else ())])


@pytest_asyncio.fixture(loop_scope="module")
async def auth(rig, app):
    service = AuthService()
    async with serving(service.handle) as service.port:
        await rig.set_backends(backend("one", app.port), backend("auth", service.port, "login"))
        await rig.set_routes(plain(forward_auth=AUTH), resolved=RESOLVED)
        yield service


async def test_the_auth_service_gets_the_real_request_and_nothing_forged(rig, auth):
    route = plain(path="/app", strip_prefix=True, forward_auth=AUTH, request_headers=("X-Api-Key=for-the-task",))
    await rig.set_routes(route, resolved=RESOLVED, trusted_proxies=(f"{LOCALHOST}/32",))
    forged = ("X-Forwarded-Uri: /open", "X-Forwarded-Host: a.test", "X-Forwarded-Method: OPTIONS", "X-Original-Url: /")
    seen = await seen_by_task(rig, "SHOP.test.", "/app/a?b=1", ANN, "X-Forwarded-For: 10.0.0.1, 192.0.2.1", *forged)
    assert (seen["path"], seen["headers"]["x-api-key"]) == ("/a?b=1", "for-the-task")
    expected = {
        "host": "login:8000",
        "x-forwarded-host": HOST,
        "x-forwarded-method": "GET",
        "x-forwarded-proto": "http",
    }
    expected |= {"x-forwarded-uri": "/app/a?b=1", "x-forwarded-for": "192.0.2.1", "cookie": "user=ann"}
    assert auth.requests == [("GET", "/check?realm=a", expected)]


async def test_a_refusal_goes_to_the_client_with_every_cookie(rig, auth):
    async with client_of(rig) as client:
        async with client.post("/", data=b"order", allow_redirects=False) as response:
            assert (response.status, response.headers["location"]) == (302, "https://login.test/")
            assert (response.headers.getall("set-cookie"), await response.text()) == (["a=1", "b=2"], "Log in")
        async with client.get(
            "/", headers={"Cookie": "user=ann; reply=renew", "X-Reply-Set-Cookie": "c=3"}
        ) as response:
            assert sorted(response.headers.getall("set-cookie")) == ["a=1", "b=2", "c=3"]
    status, headers, body = await rig.get(HOST, "/", "Cookie: reply=bad")
    assert (status, body, "x-swarmpy-auth" in headers) == (400, b"Bad cookie", False)
    assert (await rig.get(HOST, "/", "Cookie: reply=chunked"))[::2] == (403, b"nono")
    assert (await rig.get(HOST, "/", "Cookie: reply=huge"))[::2] == (403, b"")
    assert (await rig.get(HOST, "/", ANN)).status == 200


async def test_a_large_session_and_identity_fit_beside_large_bodies(rig, auth):
    async def mirror(request):
        return web.Response(body=await request.read(), headers={"Seen": str(len(request.headers["Remote-User"]))})

    async with serving(mirror) as port, client_of(rig) as client:
        await rig.set_backends(backend("one", port), backend("auth", auth.port, "login"))
        for _ in range(10):
            async with client.post("/", data=b"x" * 500_000, headers={"Cookie": "reply=session"}) as response:
                assert (response.status, len(await response.read())) == (200, 500_000)
                assert (response.headers["seen"], len(response.headers.getall("set-cookie"))) == ("7000", 2)


async def test_no_client_can_forge_an_identity(rig, auth):
    routes = plain(forward_auth=AUTH), plain(path="/role", forward_auth=AUTH, auth_headers=("X-Role", "Authorization"))
    await rig.set_routes(*routes, plain("open.test"), resolved=RESOLVED)
    names = ("Remote-User", "remote_user", "Remote.Groups", "X-Auth-Request-Email", "X-Role", "X_Role", "Authorization")
    names += ("X-Authentik-Entitlements",)
    forged = [*(f"{name}: forged" for name in names), "Connection: Remote-User"]

    async def identity(host, path):
        headers = (await seen_by_task(rig, host, path, ANN, *forged))["headers"]
        assert "remote" not in headers.get("connection", "").lower()
        return {name: text for name, text in headers.items() if name in map(str.lower, names)}

    assert await identity(HOST, "/") == {"remote-user": "ann", "authorization": "forged"}
    assert await identity(HOST, "/role") == {"x-role": "staff", "authorization": "Bearer issued"}
    assert await identity("open.test", "/") == {"authorization": "forged"}


async def test_it_fails_closed(rig, app, auth):
    for reply in ("drop", "error"):
        assert (await rig.get(HOST, "/", f"{ANN}; reply={reply}")).status == 503
    await rig.set_backends(backend("one", app.port), backend("auth", free_port(), "login"))
    assert (await rig.get(HOST, "/", ANN)).status == 503
    missing = {"error_page": b"Sorry"}  # no auth service
    await rig.set_routes(plain(forward_auth=AUTH, error_page="page"), resolved=missing)
    assert (await rig.get(HOST, "/", ANN))[::2] == (503, b"Sorry")


async def test_another_spelling_of_the_path_is_refused(rig, auth):
    await rig.set_routes(
        plain(), plain(path="/admin", forward_auth=AUTH), plain("b.test", forward_auth=AUTH), resolved=RESOLVED
    )
    for path in ("//admin", "/%61dmin", "/ADMIN", "/x/../admin"):
        assert (await rig.get(HOST, path)).status == 400
    assert (await rig.get("b.test", "/public/%2e%2e/admin", ANN)).status == 400


async def test_concurrent_users_each_get_their_own_identity(rig, auth):
    async def visit(client, user):
        for _ in range(10):
            async with client.get("/", headers={"Cookie": f"user={user}"}) as response:
                assert json.loads(await response.read())["headers"]["remote-user"] == user

    async with client_of(rig) as client:
        await asyncio.gather(*(visit(client, f"user{number}") for number in range(30)))


async def test_uploads_and_websockets_pass_without_the_worker(rig, auth):
    await rig.stop_controller()
    async with client_of(rig, cookies={"user": "ann"}) as client:
        async with client.post("/echo", data=b"x" * 500_000) as response:
            assert len(await response.read()) == 500_000
        async with client.ws_connect("/ws") as socket:
            await socket.send_str("hello")
            assert await socket.receive_str() == "hello"
    assert auth.requests[0][2]["x-forwarded-method"] == "POST"
    await rig.restart_controller()


async def test_refusals_are_no_evidence_for_the_tasks_rollout(rig, app, auth):
    timed = backend("timed", app.port, analyzed_version=2, max_latency_s=30)
    await rig.set_backends(timed, backend("auth", auth.port, "login"))
    await rig.controller.take_version_counts()
    assert [(await rig.get(HOST, "/", cookie)).status for cookie in ("A: b", "Cookie: reply=error", ANN)] == [
        302,
        503,
        200,
    ]
    assert await rig.controller.take_version_counts() == (VersionCounts("web", 2, requests=1, timed=1),)


async def test_closed_routes_admit_no_spelling_of_their_paths(app):
    async with new_rig() as rig:
        await rig.set_tasks(one=app.port)
        await rig.set_routes(*map(closed_route, (plain(), plain(path="/admin", forward_auth=AUTH))))
        assert [(await rig.get(HOST, path, ANN)).status for path in ("/admin", "//admin", "/")] == [503, 400, 503]


async def test_each_request_gets_the_whole_timeout_and_then_a_503(app, monkeypatch):
    monkeypatch.setattr(option_rules, "AUTH_TIMEOUT_S", 2)
    delays_s = []

    async def respond_late(request):
        delays_s.append(int(request.cookies["delay_s"]))
        await asyncio.sleep(delays_s[-1])
        return web.Response(status=202)

    async def status(client, delay_s):
        async with client.get("/", headers={"Cookie": f"delay_s={delay_s}"}) as response:
            await response.read()
            return response.status

    # One client connection stays on one of HAProxy's threads, and so with one pool of connections to the auth service.
    async with new_rig() as rig, serving(respond_late) as port, client_of(rig) as client:
        await rig.set_backends(backend("one", app.port), backend("auth", port, "login"))
        await rig.set_routes(plain(forward_auth=AUTH), resolved=RESOLVED)
        assert await status(client, 0) == 200
        await asyncio.sleep(1.5)
        assert await status(client, 1) == 200, "the idle time and the delay together exceed the timeout"
        assert await status(client, 4) == 503, "on a reused connection"
        assert await status(client, 4) == 503, "on a new connection"
        assert await status(client, 0) == 200
    assert delays_s == [0, 1, 4, 4, 0], "no request was aborted and repeated"


async def statuses(rig, cookie):
    """Return the statuses of two simultaneous requests, one over HTTP/1.1 and one over HTTP/2."""
    options = ("-b", cookie, "-o", "/dev/null", "-w", "%{http_version} %{http_code}")
    results = await asyncio.gather(*(curl(rig, "/", version, *options) for version in ("--http1.1", "--http2")))
    versions, codes = zip(*(output.split() for _, output in results), strict=True)
    assert versions == (b"1.1", b"2")
    return {int(code) for code in codes}


@pytest.mark.needs("curl")
async def test_http2_clients_get_the_same_verdicts(rig, auth):
    route = replace(SECURE, prefers_http2=True, forward_auth=AUTH)
    await rig.set_routes(route, certificates=[CERTIFICATE], resolved=RESOLVED)
    for cookie, status in {
        "user=ann": 200,
        "a=b": 302,
        "reply=bad": 400,
        "reply=error": 503,
        "reply=drop": 503,
    }.items():
        assert await statuses(rig, cookie) == {status}
    seen = json.loads((await curl(rig, "/", "--http2", "-H", "Cookie: a=b", "-H", ANN, "-H", "Remote-User: bob"))[1])
    assert seen["headers"]["remote-user"] == "ann"


@pytest.mark.needs("curl")
@pytest.mark.parametrize(("accepts_after_s", "status"), [(0.5, 200), (3.3, 200), (7.5, 503)])
async def test_an_auth_service_that_accepts_connections_late_gets_two_attempts(app, accepts_after_s, status):
    # The kernel ignores new connections while a listener's queue is full. Each attempt lasts three seconds.
    with socket.create_server((LOCALHOST, 0), backlog=0) as listener, socket.create_connection(listener.getsockname()):
        async with new_rig() as rig:
            await rig.set_backends(backend("one", app.port), backend("auth", listener.getsockname()[1], "login"))
            route = replace(SECURE, prefers_http2=True, forward_auth=AUTH)
            await rig.set_routes(route, certificates=[CERTIFICATE], resolved=RESOLVED)
            requests = asyncio.ensure_future(statuses(rig, "user=ann"))
            await asyncio.sleep(accepts_after_s)
            assert requests.done() == (status == 503)
            await (runner := web.ServerRunner(web.Server(AuthService().handle), shutdown_timeout=0.1)).setup()
            try:
                await web.SockSite(runner, listener).start()
                assert (await requests, await statuses(rig, "user=ann")) == ({status}, {200})
            finally:
                await runner.cleanup()
