"""The shared dashboard's sessions and request checks, against fake clients."""

import asyncio
import os
import socket
from contextlib import asynccontextmanager
from types import SimpleNamespace

import aiohttp
import pytest
from yarl import URL

from swarmpy.client import Code, SwarmError
from swarmpy.client.sso import PendingLogin
from swarmpy.daemon.installation import Installation
from swarmpy.dashboard.shared import sessions, upgrades
from swarmpy.dashboard.shared.server import LOGIN_BURST, SESSION_COOKIE, serve_shared
from swarmpy.model.access.audit import AuditPage, AuditRecord, AuditTarget
from swarmpy.model.access.users import CallerIdentity, Token, User
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.workload.service import Service
from swarmpy.security.pkce import state_of
from swarmpy.util.clock import SystemClock
from tests.support.clock import FakeClock, settle
from tests.support.users import grant, in_stack
from tests.unit.swarmpy.dashboard.fakes import FakeClient, dashboard, returning, status

ORIGIN = "https://swarm.test"
FORM = "application/x-www-form-urlencoded"
MARKUP = '"><injected>'


class UserClient(FakeClient):
    """The client of a token `ROLE STACK`, which sees one service in that stack."""

    def __init__(self, token):
        role, _, stack = token.partition(" ")
        super().__init__(Service("id", in_stack(stack, ServiceSpec(name="web"))))
        self.has_node, self.is_closed, self.revoked = False, False, []
        self.role, self.stack = role, stack
        self.users = SimpleNamespace(whoami=self._whoami, list=returning([User("u", MARKUP)]))
        self.tokens = SimpleNamespace(revoke=self._revoke, list=returning([Token("t", MARKUP, user_id="u")]))
        self.audit = SimpleNamespace(read=self._audit)

    async def _whoami(self, timeout_s=None, is_sign_in=False):
        if not self.stack:
            raise SwarmError(Code.UNAUTHENTICATED, "the token is wrong")
        return CallerIdentity(f"user-{self.stack}", (grant(self.role, self.stack),), Token("own", "own"))

    async def _revoke(self, ref, timeout_s):
        self.revoked.append(ref)

    async def _audit(self, after):
        targets = (AuditTarget(MARKUP, MARKUP, keys=(MARKUP,)),)
        yield AuditPage((AuditRecord("1", 1.0, MARKUP, call=MARKUP, targets=targets, detail=MARKUP),), 1, 1)

    async def __aenter__(self):
        return self

    async def __aexit__(self, *error):
        self.is_closed = True


class Clients(list):
    def connect(self, token):
        self.append(UserClient(token))
        return self[-1]


@pytest.fixture
async def site():
    clients = Clients()
    pending = PendingLogin("https://issuer.test/", state_of("verifier"), "verifier")
    sso = SimpleNamespace(start_login=returning(pending), finish_login=returning(SimpleNamespace(text="viewer shop")))
    listener = socket.create_server(("127.0.0.1", 0))
    address = f"http://127.0.0.1:{listener.getsockname()[1]}"
    async with (
        serve_shared(listener, URL(ORIGIN), SimpleNamespace(sso=sso), clients.connect, SystemClock()),
        aiohttp.ClientSession(
            address, headers={"Host": "swarm.test", "Origin": ORIGIN}, cookie_jar=aiohttp.DummyCookieJar()
        ) as http,
    ):
        yield SimpleNamespace(http=http, clients=clients, state=pending.state)


def cookies_of(response):
    return {"Cookie": "; ".join(f"{name}={one.value}" for name, one in response.cookies.items())}


async def sign_in(site, token):
    async with site.http.post("/login", data={"token": token}, allow_redirects=False) as response:
        cookie = response.cookies[SESSION_COOKIE]
        assert (cookie["secure"], cookie["httponly"], cookie["samesite"]) == (True, True, "Lax")
        return cookies_of(response)


async def page(site, path, headers):
    async with site.http.get(path, headers=headers) as response:
        return await response.text()


@asynccontextmanager
async def session_store():
    clients, clock = Clients(), FakeClock()
    async with asyncio.TaskGroup() as group:
        store = sessions.SessionStore(clients.connect, clock, group)
        yield store, clients, clock
        store.end_all()
    assert all(client.is_closed for client in clients)


async def test_without_a_session_nothing_reaches_the_cluster(site):
    for path in ("/", "/users", "/suggestions", "/terminal/t1", "/live", "/login"):
        assert await status(site.http.get(path, headers={"Cookie": f"{SESSION_COOKIE}=guess"})) == 401, path
    assert await status(site.http.post("/actions/restart/web")) == 401
    assert site.clients == []
    assert await status(site.http.post("/login", data={"token": "wrong"})) == 401
    assert site.clients[0].is_closed


async def test_a_sibling_site_cannot_act_sign_in_or_sign_out(site):
    headers = await sign_in(site, "admin x") | {"Origin": "https://shop.swarm.test"}
    for path in ("/login", "/logout", "/actions/restart/web"):
        assert await status(site.http.post(path, headers=headers)) == 403
    with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
        await site.http.ws_connect("/live", headers=headers)
    assert await status(site.http.get("/", headers={"Host": "other.test"})) == 403


async def test_sessions_share_no_data_and_offer_only_their_controls(site):
    viewer, deployer = await sign_in(site, "viewer shop"), await sign_in(site, "deployer blog")
    for path in ("/services", "/suggestions?q=web"):
        assert "blog_web" in await page(site, path, deployer)
        assert "blog_web" not in await page(site, path, viewer)
    viewed, own = await page(site, "/services/shop_web", viewer), await page(site, "/services/blog_web", deployer)
    for control in ('data-open="scale"', "/logs?service=", "tab=terminal"):
        assert (control in viewed, control in own) == (False, True)
    for path in ("/users", "/tokens", "/audit"):
        assert await status(site.http.get(path, headers=deployer)) == 404


async def test_the_admins_pages_escape_names(site):
    admin = await sign_in(site, "admin x")
    for path in ("/users", "/tokens", "/audit"):
        text = await page(site, path, admin)
        assert "&lt;injected" in text
        assert "<injected" not in text


@pytest.mark.parametrize("ending", ["logout", "revocation"])
async def test_the_end_of_a_session_closes_its_pages(site, ending):
    headers = await sign_in(site, "viewer shop")
    async with site.http.ws_connect("/live", headers=headers) as live:
        await live.send_str("/services")
        assert "shop_web" in (await live.receive_json())["html"]
        if ending == "logout":
            await status(site.http.post("/logout", headers=headers))
        else:
            site.clients[0].changes.put_nowait(SwarmError(Code.UNAUTHENTICATED, "revoked"))
        async for _ in live:
            pass
    assert await status(site.http.get("/", headers=headers)) == 401
    assert site.clients[0].revoked == []  # a pasted token is not ours to revoke


async def test_a_change_of_roles_replaces_what_the_old_ones_showed(site):
    headers = await sign_in(site, "admin x")
    async with site.http.ws_connect("/live", headers=headers) as live:
        await live.send_str("/users")
        site.clients[0].role, site.clients[0].rows = "viewer", []
        site.clients[0].changes.put_nowait(SwarmError(Code.COMPACTED, "the roles changed"))
        while (await live.receive_json()).get("title") != "Not found":
            pass
    assert "x_web" not in await page(site, "/services", headers)


@pytest.mark.parametrize(("wanted", "path"), [("/nodes?q=a", "/nodes?q=a"), ("//other.test", "/"), ("/\\other", "/")])
async def test_a_login_ends_only_in_the_browser_that_started_it_and_on_this_site(site, wanted, path):
    async with site.http.get("/login/sso", params={"next": wanted}, allow_redirects=False) as response:
        started = cookies_of(response)
    callback = f"/login/callback?code=1&state={site.state}"
    assert await status(site.http.get(callback)) == 401
    assert await status(site.http.get(f"{callback}x", headers=started)) == 401
    assert await status(site.http.get("/login/callback?state=%0A;", headers=started)) == 401
    async with site.http.get(callback, headers=started, allow_redirects=False) as response:
        assert response.headers["Location"] == path


@pytest.mark.parametrize(
    ("guesser", "other"),
    [
        ("192.0.2.1", "192.0.2.2"),
        ("::ffff:192.0.2.1", "::ffff:192.0.2.2"),
        ("2001:db8::{}", "2001:db8:0:1::1"),
        ("forged-{}, 192.0.2.1, 10.0.0.1", "192.0.2.2, 10.0.0.1"),  # through a trusted proxy
    ],
)
async def test_login_attempts_are_limited_for_each_visitor(site, guesser, other):
    def attempt(token, address):
        headers = {"X-Forwarded-For": address}
        return status(site.http.post("/login", data={"token": token}, headers=headers, allow_redirects=False))

    for number in range(3 * LOGIN_BURST):
        await attempt("wrong", guesser.format(number))
    assert len(site.clients) < 3 * LOGIN_BURST
    assert await attempt("viewer shop", other) == 303


@pytest.mark.parametrize("kind", ["multipart/form-data", FORM, f"{FORM}; charset=none"])
async def test_a_malformed_form_is_a_bad_request(site, kind):
    assert await status(site.http.post("/login", data=b"token=\xff", headers={"Content-Type": kind})) in (400, 415)


async def test_sessions_are_bounded_and_revoke_the_tokens_of_their_logins(monkeypatch):
    monkeypatch.setattr(sessions, "MAX_SESSIONS", sessions.MAX_SESSIONS_PER_USER + 1)
    async with session_store() as (store, clients, _):
        first, *others = [await store.open("viewer a", owns_token=True) for _ in range(sessions.MAX_SESSIONS)]
        await store.open("viewer b", owns_token=False)
        with pytest.raises(SwarmError, match="try again later"):
            await store.open("viewer c", owns_token=False)
        await settle()
        assert (store.find(first), clients[0].revoked) == (None, ["own"])
        assert all(map(store.find, others))


async def test_an_idle_session_ends_unless_a_page_is_open(monkeypatch):
    monkeypatch.setattr(sessions, "MAX_IDLE_S", sessions.CHECK_INTERVAL_S)
    async with session_store() as (store, _, clock):
        idle, watching = [await store.open("viewer a", owns_token=False) for _ in range(2)]
        store.find(watching).open_sockets = 1
        await clock.advance(sessions.CHECK_INTERVAL_S + 1)
        assert (store.find(idle), bool(store.find(watching))) == (None, True)


async def test_a_session_without_a_page_rarely_polls_the_manager():
    async with session_store() as (store, _, clock):
        idle, watching = [store.find(await store.open("viewer a", owns_token=False)) for _ in range(2)]
        watching.open_sockets = 1
        await settle()
        started = clock.now()
        for _ in range(3):
            await clock.advance(1)
        assert (idle.state.confirmed_at, watching.state.confirmed_at) == (started, started + 3)


async def test_the_loopback_dashboard_uses_a_tokens_roles_and_stops_with_it():
    client = UserClient("viewer shop")
    with pytest.raises(SwarmError, match="revoked"):
        async with dashboard(client) as (http, _, _):
            assert await status(http.get("/users")) == 404
            client.changes.put_nowait(SwarmError(Code.UNAUTHENTICATED, "revoked"))
            await asyncio.Event().wait()


@pytest.mark.parametrize("upgrade", [os.unlink, lambda path: os.utime(path, (1, 1))])
async def test_an_upgrade_of_the_installation_is_noticed(tmp_path, upgrade):
    clock, module = FakeClock(), tmp_path / "module.py"
    module.touch()
    waiting = asyncio.create_task(upgrades.until_reinstalled(clock, module))
    await settle()
    await clock.advance(upgrades.CHECK_INTERVAL_S)
    assert not waiting.done()
    upgrade(module)
    await clock.advance(upgrades.CHECK_INTERVAL_S)
    await waiting


async def test_a_switch_to_another_release_is_noticed(tmp_path):
    clock, installation = FakeClock(), Installation(str(tmp_path), "old")
    (tmp_path / "current").symlink_to("releases/old")
    waiting = asyncio.create_task(upgrades.until_reinstalled(clock, installation=installation))
    installation.begin_trial("new")
    await settle()
    await clock.advance(upgrades.CHECK_INTERVAL_S)
    assert not waiting.done()
    installation.confirm_trial()
    await clock.advance(upgrades.CHECK_INTERVAL_S)
    assert waiting.done()


def test_the_dashboard_is_published_with_a_program_that_outlives_its_release(tmp_path):
    (tmp_path / "current").symlink_to("releases/old")
    assert upgrades.own_program(f"{tmp_path}/releases/old/python/bin/python3") == [f"{tmp_path}/current/bin/swarmpy"]
    assert upgrades.own_program("/srv/venv/bin/python") == ["/srv/venv/bin/python", "-m", "swarmpy"]
