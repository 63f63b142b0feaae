"""Servers and clients for the tests of route options."""

import contextlib

import aiohttp
from aiohttp import web

from tests.support.edge import LOCALHOST
from tests.support.edge_site import HOST
from tests.support.ports import free_port


@contextlib.asynccontextmanager
async def serving(handler):
    """Serve HTTP with `handler`, and yield the port."""
    runner, port = web.ServerRunner(web.Server(handler), shutdown_timeout=0.1), free_port()
    await runner.setup()
    await web.TCPSite(runner, LOCALHOST, port).start()
    try:
        yield port
    finally:
        await runner.cleanup()


def client_of(rig, **options):
    """Return a client for the rig's site, over plain HTTP."""
    return aiohttp.ClientSession(f"http://{LOCALHOST}:{rig.http_port}", headers={"Host": HOST}, **options)
