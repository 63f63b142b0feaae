"""The shared dashboard's HTTP server: signing in and out, and the checks that every request must pass."""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from http import HTTPStatus
from ipaddress import IPv6Address, IPv6Network, ip_address
from typing import Final
from urllib.parse import quote, unquote

from aiohttp import hdrs, web
from aiohttp.typedefs import Handler
from yarl import URL

from swarmpy.cli.access.browser_login import authorization_code
from swarmpy.client import Client, Code, SwarmError
from swarmpy.dashboard.actions import build_actions
from swarmpy.dashboard.handlers import BrowserSession, PageHandlers, html_response, new_application, read_form, running
from swarmpy.dashboard.rendering import Renderer
from swarmpy.dashboard.shared.sessions import SessionStore
from swarmpy.security.pkce import state_of
from swarmpy.util.aio.exception_groups import unwrap_exception_group
from swarmpy.util.clock import Clock
from swarmpy.util.rate_limit import RateLimiter

# With this prefix, browsers accept a cookie only from this host, not from a service on a sibling domain.
SESSION_COOKIE: Final = "__Host-swarmpy_session"
LOGIN_COOKIE: Final = "__Host-swarmpy_login_"
"""The name prefix of login cookies.

Each login in progress has its own cookie, so a login takes no server memory, and tabs do not interfere.
"""
LOGIN_LIFETIME_S: Final = 600
CALLBACK_PATH: Final = "/login/callback"
PUBLIC_ROUTES: Final = frozenset({"static", "token_login", "sso_login", "callback"})
LOGINS_PER_S: Final = 0.5
LOGIN_BURST: Final = 20

_LOCAL_PATH: Final = re.compile(r"/(?![/\\]|log(in|out))[!-~]{0,500}")


class SharedDashboard:
    """The shared dashboard's sign-in handlers, which map browsers to sessions.

    The dashboard has no credential of its own. The client `anonymous` can only make the calls needed to sign in.
    """

    def __init__(self, origin: URL, anonymous: Client, sessions: SessionStore, clock: Clock) -> None:
        self._origin, self._anonymous, self._sessions = origin, anonymous, sessions
        self._redirect_uri = f"{origin}{CALLBACK_PATH}"
        self._renderer = Renderer(origin.host or "", "swarmpy", is_shared=True)
        self._login_limit = RateLimiter(clock, per_second=LOGINS_PER_S, burst=LOGIN_BURST)

    def application(self) -> web.Application:
        app = new_application(self._guard)
        app.router.add_post("/login", self._token_login, name="token_login")
        app.router.add_get("/login/sso", self._sso_login, name="sso_login", allow_head=False)
        app.router.add_get(CALLBACK_PATH, self._callback, name="callback", allow_head=False)
        app.router.add_post("/logout", self._logout)
        PageHandlers(self._session_of, self._renderer, build_actions(None)).add_to(app)
        return app

    @web.middleware
    async def _guard(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.headers.get(hdrs.HOST, "").lower() != self._origin.host_port_subcomponent:
            raise web.HTTPForbidden(text=f"the dashboard is served only at {self._origin}")
        origin = request.headers.get(hdrs.ORIGIN)
        is_privileged = request.method not in (hdrs.METH_GET, hdrs.METH_HEAD) or hdrs.UPGRADE in request.headers
        if is_privileged and origin != str(self._origin):
            raise web.HTTPForbidden(text="the request did not come from a page of this dashboard")
        resource = request.match_info.route.resource
        if (resource is None or resource.name not in PUBLIC_ROUTES) and self._find_session(request) is None:
            return self._sign_in_page(request.raw_path)
        return await handler(request)

    def _find_session(self, request: web.Request) -> BrowserSession | None:
        return self._sessions.find(request.cookies.get(SESSION_COOKIE, ""))

    def _session_of(self, request: web.Request) -> BrowserSession:
        session = self._find_session(request)
        if session is None:  # the session ended while the request was being read
            raise web.HTTPUnauthorized
        return session

    def _sign_in_page(self, path: str, error: str = "") -> web.Response:
        html = self._renderer.template("sign_in.html", next=_local_path(path), error=error)
        return html_response(html, HTTPStatus.UNAUTHORIZED)

    async def _token_login(self, request: web.Request) -> web.Response:
        form = await read_form(request)
        path = form.get("next", "")
        try:
            self._count_login(request)
            return await self._sign_in(request, form.get("token", ""), path, owns_token=False)
        except SwarmError as error:
            return self._sign_in_page(path, error.message)

    async def _sso_login(self, request: web.Request) -> web.Response:
        path = _local_path(request.query.get("next", ""))
        try:
            self._count_login(request)
            pending = await self._anonymous.sso.start_login(self._redirect_uri)
        except SwarmError as error:
            return self._sign_in_page(path, error.message)
        response = _redirect(pending.url)
        _set_cookie(
            response, _login_cookie(pending.state), f"{pending.verifier}.{quote(path, safe='')}", LOGIN_LIFETIME_S
        )
        return response

    async def _callback(self, request: web.Request) -> web.Response:
        state = request.query.get("state", "")
        verifier, _, path = request.cookies.get(_login_cookie(state), "").partition(".")
        if not verifier or state_of(verifier) != state:
            return self._sign_in_page("/", "this login has expired, or was started in another browser: try again")
        try:
            self._count_login(request)
            code = authorization_code(request.query)
            created = await self._anonymous.sso.finish_login(self._redirect_uri, verifier, code)
            response = await self._sign_in(request, created.text, unquote(path), owns_token=True)
        except SwarmError as error:
            response = self._sign_in_page(unquote(path), error.message)
        _set_cookie(response, _login_cookie(state), "", 0)
        return response

    async def _sign_in(self, request: web.Request, token: str, path: str, *, owns_token: bool) -> web.Response:
        secret = await self._sessions.open(token, owns_token=owns_token)
        if (replaced := self._find_session(request)) is not None:
            replaced.ended.set()
        response = _redirect(_local_path(path))
        _set_cookie(response, SESSION_COOKIE, secret)
        return response

    async def _logout(self, request: web.Request) -> web.Response:
        self._session_of(request).ended.set()
        response = _redirect("/")
        _set_cookie(response, SESSION_COOKIE, "", 0)
        return response

    def _count_login(self, request: web.Request) -> None:
        """Rate-limit logins by the visitor's address.

        The managers' port for users cannot do that, because it sees only the dashboard's address.
        """
        if not self._login_limit.allows(_visitor(request)):
            raise SwarmError(Code.RESOURCE_EXHAUSTED, "too many attempts from your address: wait a minute")


def _visitor(request: web.Request) -> str:
    """Return the client's IPv4 address or IPv6 network, or "" if it is not known.

    The proxy in front of the dashboard appends its peer's address to X-Forwarded-For. It keeps earlier entries only if
    that peer is a trusted proxy.
    """
    entries = ",".join(request.headers.getall(hdrs.X_FORWARDED_FOR, [request.remote or ""])).split(",")
    try:
        address = ip_address(entries[-2:][0].strip())
    except ValueError:
        return ""
    if isinstance(address, IPv6Address):
        return str(address.ipv4_mapped or IPv6Network((int(address), 64), strict=False))
    return str(address)


def _local_path(text: str) -> str:
    """Return `text` if it is the path of a dashboard page, and otherwise the path of the overview page."""
    return text if _LOCAL_PATH.fullmatch(text) else "/"


def _login_cookie(state: str) -> str:
    return LOGIN_COOKIE + state[:8]


def _redirect(location: str) -> web.Response:
    return web.Response(status=HTTPStatus.SEE_OTHER, headers={"Location": location})


def _set_cookie(response: web.Response, name: str, value: str, max_age_s: int | None = None) -> None:
    # With SameSite=Strict, the browser would not send the cookie when the single sign-on provider redirects back here.
    response.set_cookie(name, value, max_age=max_age_s, secure=True, httponly=True, samesite="Lax")


@asynccontextmanager
async def serve_shared(
    listener: socket.socket, origin: URL, anonymous: Client, connect: Callable[[str], Client], clock: Clock
) -> AsyncIterator[None]:
    """Serve the shared dashboard for the duration of the block.

    Args:
        origin: the HTTPS address that browsers use.
        connect: returns a client that acts with a token.
    """
    with unwrap_exception_group():
        async with asyncio.TaskGroup() as group:
            sessions = SessionStore(connect, clock, group)
            async with running(SharedDashboard(origin, anonymous, sessions, clock).application(), listener):
                yield
            sessions.end_all()
