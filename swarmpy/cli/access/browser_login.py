"""The loopback server to which the identity provider redirects the browser during `swarmpy user login`."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Callable, Mapping
from http import HTTPStatus
from typing import Final

from aiohttp import web

from swarmpy.client import Client
from swarmpy.client.sso import PendingLogin
from swarmpy.client.users import CreatedToken
from swarmpy.errors import Code, SwarmError, precondition

LOGIN_TIMEOUT_S: Final = 300.0


def authorization_code(query: Mapping[str, str]) -> str:
    """Return the authorization code in the query string of an identity provider's redirect.

    If there is no code, raise UNAUTHENTICATED with the provider's error.
    """
    if not query.get("code"):
        reason = ": ".join(filter(None, (query.get("error", "no code"), query.get("error_description"))))
        raise SwarmError(Code.UNAUTHENTICATED, f"the provider refused the login: {reason[:300]!r}")
    return query["code"]


async def log_in_with_browser(client: Client, port: int, show: Callable[[str], None]) -> CreatedToken:
    """Pass the provider's URL to `show`, wait for the browser to return, and return the session's token."""
    try:
        listener = socket.create_server(("127.0.0.1", port))
    except OSError as error:
        reason = os.strerror(error.errno or 0).lower()
        raise precondition(
            f"cannot listen on port {port}: {reason}; stop any other login that is using the port, or choose "
            "another port with --port"
        ) from error
    with listener:
        redirect_uri = f"http://localhost:{listener.getsockname()[1]}/callback"
        pending = await client.sso.start_login(redirect_uri)
        callback = _Callback(client, redirect_uri, pending)
        app = web.Application()
        app.router.add_get("/callback", callback.handle, allow_head=False)
        runner = web.AppRunner(app, access_log=None, shutdown_timeout=1.0)
        await runner.setup()
        try:
            await web.SockSite(runner, listener).start()
            show(pending.url)
            return await asyncio.wait_for(callback.result, LOGIN_TIMEOUT_S)
        except TimeoutError as error:
            raise SwarmError(
                Code.DEADLINE_EXCEEDED,
                f"no login within {LOGIN_TIMEOUT_S / 60:g} minutes: try again, and check that the provider allows "
                f"{redirect_uri} as a redirect URI",
            ) from error
        finally:
            await runner.cleanup()


class _Callback:
    def __init__(self, client: Client, redirect_uri: str, pending: PendingLogin) -> None:
        self._client, self._redirect_uri, self._pending = client, redirect_uri, pending
        self._is_used = False
        self.result: asyncio.Future[CreatedToken] = asyncio.get_running_loop().create_future()

    async def handle(self, request: web.Request) -> web.Response:
        if self._is_used or request.query.get("state") != self._pending.state:
            raise web.HTTPBadRequest(text="This is not the current login. Open the link that the terminal shows.")
        self._is_used = True
        try:
            code = authorization_code(request.query)
            created = await self._client.sso.finish_login(self._redirect_uri, self._pending.verifier, code)
        except SwarmError as error:
            if not self.result.done():
                self.result.set_exception(error)
            return web.Response(text=f"The login failed: {error.message}", status=HTTPStatus.FORBIDDEN)
        if not self.result.done():
            self.result.set_result(created)
        return web.Response(text=f"You are logged in as {created.token.name}. You can close this tab.")
