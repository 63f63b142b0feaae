"""Login links, cookies, and the Host and Origin checks."""

import socket

import aiohttp
import pytest
from yarl import URL

from swarmpy.client import SwarmError
from swarmpy.dashboard.auth import LINK_LIFETIME_S, LoginSessionStore, is_loopback_host
from swarmpy.dashboard.server import listen
from swarmpy.model.spec.config import Config, ConfigSpec
from tests.support.clock import FakeClock
from tests.unit.swarmpy.dashboard.fakes import FakeClient, dashboard, returning, status

SOCKETS = ("/live", "/terminal/t1/socket")


def test_token_works_once():
    logins = LoginSessionStore(FakeClock())
    assert logins.redeem("") is None
    token = logins.new_token()
    assert logins.redeem("wrong-é") is None
    assert logins.redeem(token)
    assert logins.redeem(token) is None


def test_token_expires_and_is_replaced_by_the_next():
    clock = FakeClock()
    logins = LoginSessionStore(clock)
    replaced, expired = logins.new_token(), logins.new_token()
    assert logins.redeem(replaced) is None
    clock.shift_wall_clock(LINK_LIFETIME_S + 1)
    assert logins.redeem(expired) is None


@pytest.mark.parametrize("host", ["127.0.0.1:8377", "localhost:9000", "[::1]:8377", "localhost"])
def test_loopback_hosts_are_accepted(host):
    assert is_loopback_host(host)


@pytest.mark.parametrize(
    "host", ["", "example.test", "localhost.example.test", "a@localhost", "localhost/x", "localhost:x", "[", "0.0.0.0"]
)
def test_other_hosts_are_rejected(host):
    assert not is_loopback_host(host)


async def test_login_sets_a_strict_cookie_and_hides_the_token():
    async with dashboard(FakeClient(), signed_in=False) as (http, _, new_link):
        link = new_link()
        async with http.get(link, allow_redirects=False) as response:
            (cookie,) = response.cookies.values()
            assert (response.status, URL(response.headers["Location"]).path_qs) == (303, "/")
        assert (cookie["httponly"], cookie["samesite"]) == (True, "Strict")
        assert await status(http.get(link)) == 200  # the same browser may open its link again
        http.cookie_jar.clear()
        assert await status(http.get(link)) == 401


async def test_everything_but_static_files_needs_a_login():
    async with dashboard(FakeClient(), signed_in=False) as (http, origin, _):
        for path in ("/", "/services", "/suggestions?q=a", "/terminal/t1", "/login", "/staticx", "/nothing"):
            assert await status(http.get(path)) == 401, path
        assert await status(http.post("/actions/restart/web", headers={"Origin": origin})) == 401
        forged = {f"swarmpy_session_{origin.rpartition(':')[2]}": "guess"}
        assert await status(http.get("/", cookies=forged)) == 401
        for path in SOCKETS:
            with pytest.raises(aiohttp.WSServerHandshakeError, match="401"):
                await http.ws_connect(path, origin=origin)
        assert await status(http.get("/static/dashboard.css")) == 200


@pytest.mark.parametrize("query", ["", "?key=gu%C3%A9ss"])
async def test_cookie_alone_opens_no_socket_and_changes_nothing(query):
    async with dashboard(FakeClient(), signed_in=False) as (http, origin, new_link):
        assert await status(http.get(new_link())) == 200
        assert await status(http.post(f"/actions/scale/web{query}", headers={"Origin": origin})) == 401
        for path in SOCKETS:
            with pytest.raises(aiohttp.WSServerHandshakeError, match="401"):
                await http.ws_connect(path + query, origin=origin)


async def test_cookie_alone_reads_nothing():
    client = FakeClient(config := Config("c1", ConfigSpec(name="settings", data=b"password=hunter2")))
    client.configs.get = returning(config)
    async with dashboard(client, signed_in=False) as (http, _, new_link):
        async with http.get(new_link(), allow_redirects=False) as response:
            key = URL(response.headers["Location"]).fragment
        paths = ("/", "/configs", "/configs/settings", "/configs/missing", "/search?q=settings", "/login")
        (empty,) = {await (await http.get(path)).text() for path in paths}
        assert '<div id="app"></div>' in empty
        for path in ("/suggestions?q=settings", "/configs/settings?key=", "/configs/settings?key=guess", "/live"):
            assert await status(http.get(path)) == 401, path

        assert "hunter2" in await (await http.get(f"/configs/settings?{key}")).text()
        assert key not in await (await http.get(f"/services?{key}")).text()
        http.cookie_jar.clear()
        assert await status(http.get(f"/configs/settings?{key}")) == 401


async def test_foreign_host_is_rejected_even_with_a_cookie():
    async with dashboard(FakeClient()) as (http, _, new_link):
        for path in ("/", "/static/dashboard.css", new_link()):
            assert await status(http.get(path, headers={"Host": "example.test"})) == 403
        with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
            await http.ws_connect("/live", origin="http://example.test", headers={"Host": "example.test"})


@pytest.mark.parametrize("origin", [None, "null", "http://example.test", "http://127.0.0.1:1"])
async def test_actions_and_sockets_need_the_own_origin(origin):
    async with dashboard(FakeClient()) as (http, _, _):
        assert await status(http.post("/actions/restart/web", headers={"Origin": origin} if origin else {})) == 403
        for path in SOCKETS:
            with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
                await http.ws_connect(path, origin=origin)


async def test_no_response_allows_inline_scripts():
    async with dashboard(FakeClient()) as (http, _, _):
        for path in ("/", "/nothing", "/static/logo.svg", "/terminal/t1"):
            async with http.get(path) as response:
                policy = dict(part.split(" ", 1) for part in response.headers["Content-Security-Policy"].split("; "))
            assert (policy["default-src"], policy["script-src"]) == ("'none'", "'self'")
            if path != "/terminal/t1":
                assert (policy["style-src"], policy["frame-ancestors"]) == ("'self'", "'none'")


async def test_only_static_files_are_cached():
    async with dashboard(FakeClient()) as (http, _, _), http.get("/") as page, http.get("/static/logs.js") as script:
        assert page.headers["Cache-Control"] == "no-store"
        assert (script.headers["Cache-Control"], script.headers["Vary"]) == ("private, max-age=86400", "Cookie")


def test_busy_port_gives_a_clear_error():
    with socket.create_server(("127.0.0.1", 0)) as taken, pytest.raises(SwarmError, match=r"already in use.*--port"):
        listen(taken.getsockname()[1])
