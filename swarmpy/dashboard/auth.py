"""Login links, sessions, and the checks that every request must pass.

Browsers send a host's cookies to all of its ports, so any server that the user opens on loopback, such as a forwarded
service, receives the session cookie. Every request for data therefore also needs the session's key, which the page
keeps in `localStorage`, where only the dashboard's own port can read it. A navigation cannot send the key, so it gets
an empty page, whose script requests the same URL with the key.
"""

from __future__ import annotations

import hashlib
import hmac
import secrets
from collections import deque
from typing import Final
from urllib.parse import urlsplit

from aiohttp import hdrs, web
from aiohttp.typedefs import Handler, Middleware

from swarmpy.util.clock import Clock

LINK_LIFETIME_S: Final = 15 * 60.0
MAX_SESSIONS: Final = 100
LOOPBACK_NAMES: Final = frozenset({"127.0.0.1", "localhost", "::1"})
PUBLIC_ROUTES: Final = frozenset({"login", "static"})
KEYLESS_ROUTES: Final = frozenset({"terminal_frame"})
"""The routes that need only the cookie, because their responses are the same for every cluster."""
KEY_PARAMETER: Final = "key"

_POLICY: Final = (
    "default-src 'none'; script-src 'self'; style-src {styles}; img-src 'self'; connect-src 'self'; "
    "frame-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors {ancestors}"
)
PAGE_POLICY: Final = _POLICY.format(styles="'self'", ancestors="'none'")
TERMINAL_POLICY: Final = _POLICY.format(styles="'self' 'unsafe-inline'", ancestors="'self'")
"""The Content Security Policy of the terminal's frame.

xterm.js generates style elements, so it runs in a separate frame that allows them. Inline scripts stay forbidden.
"""
POLICY_HEADER: Final = "Content-Security-Policy"

_DEFAULT_HEADERS: Final = {
    POLICY_HEADER: PAGE_POLICY,
    "X-Content-Type-Options": "nosniff",
    "Referrer-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cache-Control": "no-store",
}


def _digest(token: str) -> bytes:
    """Hash a token, so that the duration of a comparison reveals nothing about the stored tokens."""
    return hashlib.sha256(token.encode(errors="replace")).digest()


class LoginSessionStore:
    """An in-memory store of the current one-time login token, and of the sessions that earlier tokens opened."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._token: bytes | None = None
        self._expires_at = 0.0
        self._sessions: deque[bytes] = deque(maxlen=MAX_SESSIONS)
        self._secret = secrets.token_bytes(32)

    def new_token(self) -> str:
        """Return a new login token, which replaces the previous one."""
        token = secrets.token_urlsafe(24)
        self._token, self._expires_at = _digest(token), self._clock.now() + LINK_LIFETIME_S
        return token

    def redeem(self, token: str) -> str | None:
        """Exchange the login token for a session id. Return None if the token is wrong, already used or expired."""
        if _digest(token) != self._token or self._clock.now() > self._expires_at:
            return None
        self._token = None
        session = secrets.token_urlsafe(32)
        self._sessions.append(_digest(session))
        return session

    def is_signed_in(self, request: web.Request) -> bool:
        return _digest(request.cookies.get(cookie_name(request), "")) in self._sessions

    def key_for(self, session: str) -> str:
        """Return the key that a session's requests must present. The cookie does not reveal the key."""
        return hmac.new(self._secret, _digest(session), "sha256").hexdigest()

    def has_key(self, request: web.Request) -> bool:
        expected = self.key_for(request.cookies.get(cookie_name(request), ""))
        return _digest(request.query.get(KEY_PARAMETER, "")) == _digest(expected)


def cookie_name(request: web.Request) -> str:
    """Return the session cookie's name. Browsers share cookies between ports, so each dashboard needs its own."""
    return f"swarmpy_session_{request.url.port}"


def is_loopback_host(host: str) -> bool:
    """Return whether a Host header names loopback. Any port is accepted, because `ssh -L` may change it."""
    try:
        parts = urlsplit(f"//{host}")
        return parts.hostname in LOOPBACK_NAMES and parts.netloc == host and "@" not in host and parts.port != 0
    except ValueError:
        return False


def guard(logins: LoginSessionStore, signed_out: Handler, empty_page: Handler) -> Middleware:
    """Return the middleware that authenticates requests.

    It rejects a Host header other than loopback (against DNS rebinding), cross-origin requests, and users who are not
    logged in. A request for a page that has the cookie but no key gets `empty_page`.
    """

    @web.middleware
    async def check(request: web.Request, handler: Handler) -> web.StreamResponse:
        host, origin = request.headers.get(hdrs.HOST, ""), request.headers.get(hdrs.ORIGIN)
        if not is_loopback_host(host):
            raise web.HTTPForbidden(text="the dashboard is served only at 127.0.0.1 and localhost")
        is_privileged = request.method not in (hdrs.METH_GET, hdrs.METH_HEAD) or hdrs.UPGRADE in request.headers
        if origin != f"http://{host}" and (is_privileged or origin is not None):
            raise web.HTTPForbidden(text="the request did not come from a page of this dashboard")
        resource = request.match_info.route.resource
        route = None if resource is None else resource.name
        if route in PUBLIC_ROUTES:
            return await handler(request)
        if logins.is_signed_in(request):
            if logins.has_key(request) or route in KEYLESS_ROUTES:
                return await handler(request)
            if route == "page" and KEY_PARAMETER not in request.query:
                return await empty_page(request)
        return await signed_out(request)

    return check


async def add_security_headers(request: web.Request, response: web.StreamResponse) -> None:
    for name, value in _DEFAULT_HEADERS.items():
        response.headers.setdefault(name, value)
