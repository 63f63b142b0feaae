"""A webhook receiver on loopback that records its requests."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from aiohttp import web


class WebhookServer:
    """Responds to `/CODE/...` with that status, never responds to `/hang/...`, and accepts anything else.

    The query parameters `body` and `wait` set the response's body and its `Retry-After`.
    """

    def __init__(self):
        self.url = ""
        self.requests = []
        self.closing = asyncio.Event()

    def bodies(self, path):
        return [body for request, body in self.requests if request.path == path]

    async def handle(self, request):
        self.requests.append((request, await request.json() if request.body_exists else None))
        first = request.path.split("/")[1]
        if first == "hang":
            await self.closing.wait()
        headers = {"Location": "/redirected", "Retry-After": request.query.get("wait", "")}
        return web.Response(
            status=int(first) if first.isdigit() else 200, headers=headers, text=request.query.get("body")
        )


@asynccontextmanager
async def webhook_server(tls=None) -> AsyncIterator[WebhookServer]:
    server = WebhookServer()
    runner = web.ServerRunner(web.Server(server.handle, access_log=None))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=tls).start()
    server.url = f"{'https://localhost' if tls else 'http://127.0.0.1'}:{runner.addresses[0][1]}"
    try:
        yield server
    finally:
        server.closing.set()
        await runner.cleanup()
