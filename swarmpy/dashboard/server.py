"""The loopback dashboard's HTTP server: login, startup and shutdown."""

from __future__ import annotations

import asyncio
import errno
import os
import socket
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager
from http import HTTPStatus
from types import MappingProxyType
from typing import Final

from aiohttp import web

from swarmpy.client import Client
from swarmpy.dashboard import auth
from swarmpy.dashboard.actions import build_actions
from swarmpy.dashboard.handlers import BrowserSession, PageHandlers, html_response, new_application, running
from swarmpy.dashboard.rendering import Renderer
from swarmpy.dashboard.state import ClusterState
from swarmpy.errors import precondition
from swarmpy.util.aio.exception_groups import unwrap_exception_group
from swarmpy.util.clock import Clock

ADDRESS: Final = "127.0.0.1"
DEFAULT_PORT: Final = 8377


class _LinkLogin:
    """The handlers that sign a browser in with a one-time link."""

    def __init__(self, logins: auth.LoginSessionStore, renderer: Renderer) -> None:
        self._logins = logins
        self._renderer = renderer

    async def signed_out(self, request: web.Request) -> web.Response:
        html = self._renderer.template("signed_out.html", is_bad_link=request.path == "/login")
        return html_response(html, HTTPStatus.UNAUTHORIZED)

    async def empty_page(self, request: web.Request) -> web.Response:
        return html_response(self._renderer.template("document.html", page=None))

    async def log_in(self, request: web.Request) -> web.Response:
        session = self._logins.redeem(request.query.get("token", ""))
        if session is None and not self._logins.is_signed_in(request):
            return await self.signed_out(request)
        location = "/" if session is None else f"/#key={self._logins.key_for(session)}"
        response = web.Response(status=HTTPStatus.SEE_OTHER, headers={"Location": location})
        if session is not None:
            response.set_cookie(auth.cookie_name(request), session, httponly=True, samesite="Strict")
        return response


def listen(port: int | None) -> socket.socket:
    """Return a listening loopback socket. With None, use the default port if it is free, or else any port.

    Raises:
        SwarmError: FAILED_PRECONDITION if the requested port is unavailable.
    """
    try:
        return socket.create_server((ADDRESS, DEFAULT_PORT if port is None else port))
    except OSError as error:
        if port is None and error.errno == errno.EADDRINUSE:
            return listen(0)
        reason = os.strerror(error.errno or 0).lower()
        raise precondition(
            f"cannot listen on {ADDRESS}:{port or DEFAULT_PORT}: {reason}; choose another port with --port"
        ) from error


@asynccontextmanager
async def serve(
    client: Client,
    clock: Clock,
    *,
    port: int | None,
    name: str,
    program: str = "swarmpy",
    environ: Mapping[str, str] = MappingProxyType({}),
) -> AsyncIterator[Callable[[], str]]:
    """Serve the dashboard for the duration of the block. Yield a function that returns a new login link.

    Args:
        name: identifies the cluster in the page's header.
        program: how the commands on the pages start, with the options that select this cluster.
        environ: the environment variables that locate the user's registry logins.

    Raises:
        SwarmError: the port is unavailable, the cluster cannot be read, or the client's token is no longer valid.
    """
    state, logins = ClusterState(client, clock), auth.LoginSessionStore(clock)
    with listen(port) as listener, unwrap_exception_group():
        await state.identify()
        await state.load()
        session, renderer = BrowserSession(state), Renderer(name, program)
        link_login = _LinkLogin(logins, renderer)
        app = new_application(auth.guard(logins, link_login.signed_out, link_login.empty_page))
        app.router.add_get("/login", link_login.log_in, name="login", allow_head=False)
        PageHandlers(lambda _: session, renderer, build_actions(environ)).add_to(app)
        async with running(app, listener), asyncio.TaskGroup() as group:
            following = group.create_task(state.run())
            yield lambda: f"http://{ADDRESS}:{listener.getsockname()[1]}/login?token={logins.new_token()}"
            following.cancel()
