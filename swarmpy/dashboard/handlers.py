"""The request handlers of signed-in browsers, for both the loopback dashboard and the shared one."""

from __future__ import annotations

import asyncio
import re
import socket
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping
from contextlib import aclosing, asynccontextmanager, contextmanager, suppress
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Any, Final

import click
from aiohttp import WSCloseCode, hdrs, web
from aiohttp.typedefs import Middleware

from swarmpy.cli.flags.field_mapping import replace_fields_with_flags
from swarmpy.client import SwarmError
from swarmpy.dashboard import auth
from swarmpy.dashboard.actions.base import Action, Panel
from swarmpy.dashboard.live import LivePage
from swarmpy.dashboard.logs import LogRequest, log_file
from swarmpy.dashboard.pages.search import SUGGESTIONS, find_objects
from swarmpy.dashboard.rendering import STATIC_DIR, Renderer
from swarmpy.dashboard.state import ClusterState
from swarmpy.dashboard.terminal import run_terminal
from swarmpy.dashboard.time_zones import use_browser_zone
from swarmpy.errors import InvalidSpecError
from swarmpy.util.aio.cancellation import race

MAX_REQUEST_BYTES: Final = 64 * 1024
MAX_ACTION_BYTES: Final = 512 * 1024
"""The size limit for a form that a signed-in user submits. A form may hold all of a service's environment variables."""
MAX_SOCKETS_PER_SESSION: Final = 64
PING_INTERVAL_S: Final = 30.0
SHUTDOWN_TIMEOUT_S: Final = 1.0
MAX_FILE_NAME_LENGTH: Final = 100

_UNSAFE_IN_FILE_NAME: Final = re.compile(r"[^A-Za-z0-9_.-]")


@dataclass(eq=False)
class BrowserSession:
    """One user's dashboard session. Setting `ended` stops the session's live pages, logs and terminals."""

    state: ClusterState
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    open_sockets: int = 0

    @contextmanager
    def streaming(self) -> Iterator[None]:
        """Count a WebSocket or a download against the session's limit."""
        if self.open_sockets >= MAX_SOCKETS_PER_SESSION:
            raise web.HTTPTooManyRequests(text="too many tabs are open: close some")
        self.open_sockets += 1
        try:
            yield
        finally:
            self.open_sockets -= 1


def html_response(text: str, status: int = HTTPStatus.OK) -> web.Response:
    return web.Response(body=text.encode(errors="replace"), status=status, content_type="text/html", charset="utf-8")


async def read_form(request: web.Request) -> dict[str, str]:
    """Return the text fields of a request's form."""
    try:
        fields = await request.post()
    except (ValueError, LookupError) as error:  # an unknown charset raises LookupError
        raise web.HTTPBadRequest(text="the form is malformed") from error
    return {name: value for name, value in fields.items() if isinstance(value, str)}


def new_application(guard: Middleware) -> web.Application:
    """Return an application with the security headers and the static files. `guard` checks every request."""
    app = web.Application(middlewares=[guard, use_browser_zone], client_max_size=MAX_REQUEST_BYTES)
    app.on_response_prepare.extend((auth.add_security_headers, _cache_static_files))
    app.router.add_static("/static", STATIC_DIR, name="static")
    return app


@asynccontextmanager
async def running(app: web.Application, listener: socket.socket) -> AsyncIterator[None]:
    runner = web.AppRunner(app, access_log=None, shutdown_timeout=SHUTDOWN_TIMEOUT_S)
    await runner.setup()
    try:
        await web.SockSite(runner, listener).start()
        yield
    finally:
        await runner.cleanup()


async def _cache_static_files(request: web.Request, response: web.StreamResponse) -> None:
    """Let the browser cache static files for as long as its session cookie is the same.

    Restarting the dashboard, as after an upgrade, changes the cookie, and so invalidates the cache.
    """
    if request.path.startswith("/static/") and response.status == HTTPStatus.OK:
        response.headers.update({"Cache-Control": "private, max-age=86400", "Vary": "Cookie"})


class PageHandlers:
    """Serves pages, actions and WebSockets. `session_of` returns the session of an authenticated request."""

    def __init__(
        self, session_of: Callable[[web.Request], BrowserSession], renderer: Renderer, actions: Mapping[str, Action]
    ) -> None:
        self._session_of = session_of
        self._renderer = renderer
        self._actions = actions
        self._sockets: set[web.WebSocketResponse] = set()

    def add_to(self, app: web.Application) -> None:
        """Add the page routes to `app`. Call this after adding other routes, since one page route matches any path."""
        app.on_shutdown.append(self._close_sockets)
        app.router.add_get("/live", self._live)
        app.router.add_get("/terminal/{task}", self._terminal_frame, name="terminal_frame")
        app.router.add_get("/terminal/{task}/socket", self._terminal)
        app.router.add_get("/suggestions", self._suggestions)
        app.router.add_post("/actions/{action}/{id}", self._action)
        app.router.add_post("/logs/download", self._download_logs)
        app.router.add_get("/{path:.*}", self._page, name="page")

    async def _page(self, request: web.Request) -> web.Response:
        url = request.rel_url.without_query_params(auth.KEY_PARAMETER)  # or else the page's links would have the key
        page, html = await self._renderer.document(self._session_of(request).state, url)
        return html_response(html, page.status)

    async def _suggestions(self, request: web.Request) -> web.Response:
        matches = find_objects(self._session_of(request).state.mirror, request.query.get("q", ""))
        html = self._renderer.template("suggestions.html", matches=matches[:SUGGESTIONS], total=len(matches))
        return html_response(html)

    async def _action(self, request: web.Request) -> web.Response:
        action = self._actions.get(request.match_info["action"])
        if action is None:
            raise web.HTTPNotFound
        try:
            form = await read_form(request.clone(client_max_size=MAX_ACTION_BYTES))
            result = await action(self._session_of(request).state.client, request.match_info["id"], form)
        except web.HTTPRequestEntityTooLarge as error:
            message = f"the form is larger than {MAX_ACTION_BYTES // 1024} KiB: use the command line"
            return web.json_response({"error": message}, status=error.status)
        except click.UsageError as error:  # actions share the parsers of the command line
            return web.json_response({"error": error.format_message()}, status=HTTPStatus.BAD_REQUEST)
        except InvalidSpecError as error:  # the page shows a field's label in place of its flag
            message = replace_fields_with_flags(error, form).message
            return web.json_response({"error": message}, status=HTTPStatus.BAD_REQUEST)
        except SwarmError as error:
            status = HTTPStatus.SERVICE_UNAVAILABLE if error.retryable else HTTPStatus.BAD_REQUEST
            return web.json_response({"error": error.message}, status=status)
        if isinstance(result, Panel):
            return web.json_response({"panel": self._renderer.template(result.template, **result.values)})
        return web.json_response({"message": result[0], "warnings": result[1:]})

    async def _download_logs(self, request: web.Request) -> web.StreamResponse:
        session, logs = self._session_of(request), LogRequest.from_parameters(await read_form(request))
        name = _UNSAFE_IN_FILE_NAME.sub("_", logs.subject)[:MAX_FILE_NAME_LENGTH]
        response = web.StreamResponse(headers={hdrs.CONTENT_DISPOSITION: f'attachment; filename="{name}.log"'})
        response.content_type = "text/plain"

        async def send() -> None:
            async with aclosing(log_file(session.state, logs)) as chunks:
                async for chunk in chunks:
                    await response.write(chunk)

        async def interrupt() -> None:
            await session.ended.wait()
            await response.write(b"swarmpy: this file is incomplete: the session has ended\n")

        with session.streaming(), suppress(ConnectionError):  # the user may cancel the download
            await response.prepare(request)
            await race(send(), interrupt())
        return response

    async def _live(self, request: web.Request) -> web.WebSocketResponse:
        return await self._websocket(request, lambda opened, state: LivePage(opened, state, self._renderer).serve())

    async def _terminal_frame(self, request: web.Request) -> web.Response:
        response = html_response(self._renderer.template("terminal.html"))
        response.headers[auth.POLICY_HEADER] = auth.TERMINAL_POLICY
        return response

    async def _terminal(self, request: web.Request) -> web.WebSocketResponse:
        task_id = request.match_info["task"]
        return await self._websocket(request, lambda opened, state: run_terminal(opened, state.client, task_id))

    async def _websocket(
        self, request: web.Request, serve: Callable[[web.WebSocketResponse, ClusterState], Coroutine[Any, Any, None]]
    ) -> web.WebSocketResponse:
        session = self._session_of(request)
        websocket = web.WebSocketResponse(heartbeat=PING_INTERVAL_S, max_msg_size=MAX_REQUEST_BYTES, compress=False)
        with session.streaming():
            await websocket.prepare(request)
            self._sockets.add(websocket)
            try:
                await race(serve(websocket, session.state), session.ended.wait())
            finally:
                self._sockets.discard(websocket)
        return websocket

    async def _close_sockets(self, app: web.Application) -> None:
        async with asyncio.TaskGroup() as group:
            for websocket in self._sockets:
                group.create_task(websocket.close(code=WSCloseCode.GOING_AWAY, drain=False))
