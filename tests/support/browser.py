"""Chromium for tests, isolated from the host's network.

Chromium fails its requests with ERR_NETWORK_CHANGED whenever an interface or address changes, and as root, the
container tests that run at the same time change them constantly. It therefore gets a network namespace of its own. Its
only way out is a SOCKS proxy in this process, which also keeps it off the internet.
"""

from __future__ import annotations

import asyncio
import re
import shlex
import socket
import tempfile
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from functools import partial
from pathlib import Path
from types import MappingProxyType
from typing import Final

from playwright.async_api import BrowserContext, Locator, Page, expect
from playwright.async_api import TimeoutError as BrowserTimeoutError

from scripts.cluster.dashboard import open_browser
from swarmpy.worker.machine.namespace import open_in, pin, unpin
from swarmpy.worker.network.link.messages import set_link
from swarmpy.worker.network.link.rtnl import RtnetlinkSocket
from tests.support import needs
from tests.support.http_proxy import forward

_LOCALHOST: Final = {"localhost": "127.0.0.1", "127.0.0.1": "127.0.0.1"}
# SOCKS5 (RFC 1928). Chromium offers no authentication, and sends every host as a name.
_GREETING_BYTES: Final = 3
_NO_AUTHENTICATION: Final = b"\x05\x00"
_CONNECT_TO_NAME: Final = b"\x05\x01\x00\x03"
_CONNECTED: Final = b"\x05\x00\x00\x01" + bytes(6)


@asynccontextmanager
async def isolated_browser(
    hosts: Mapping[str, str] = MappingProxyType({}), *, trusts_any_certificate: bool = False
) -> AsyncIterator[BrowserContext]:
    """Yield a profile that can reach only localhost and `hosts`, which maps names to addresses."""
    with _chromium_and_proxy_socket() as (program, listener):
        options = (
            f"--proxy-server=socks5://127.0.0.1:{listener.getsockname()[1]}",
            "--proxy-bypass-list=<-loopback>",
        )
        async with (
            await asyncio.start_server(partial(_serve_socks, {**_LOCALHOST, **hosts}), sock=listener),
            open_browser(*options, program=program, trusts_any_certificate=trusts_any_certificate) as browser,
        ):
            yield browser


@asynccontextmanager
async def on_a_phone(page: Page) -> AsyncIterator[None]:
    before = page.viewport_size
    assert before is not None, "`open_browser` sets it"
    await page.set_viewport_size({"width": 360, "height": 740})
    try:
        yield
    finally:
        await page.set_viewport_size(before)


async def terminal_screen(page: Page) -> Locator:
    """Return the screen of the page's terminal, once it shows a prompt.

    On a busy machine, Chromium's request for the frame fails about once in a hundred loads, without a console error.
    The frame then stays empty, so the page is reloaded once. A terminal that appears without a prompt is not retried.
    """
    screen = page.frame_locator("iframe").locator(".xterm-rows")
    try:
        await screen.wait_for(state="attached")
    except BrowserTimeoutError:
        await page.reload()
    await expect(screen).to_contain_text(re.compile(r"[$#]"))
    return screen


@contextmanager
def _chromium_and_proxy_socket() -> Iterator[tuple[str, socket.socket]]:
    """Yield the program that starts Chromium, and a listening socket in the same network namespace."""
    if needs.unmet("root"):  # then no test changes the host's network either
        yield "chromium", socket.create_server(("127.0.0.1", 0))
        return
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        netns, script = directory / "netns", directory / "chromium"
        pin(netns)
        stack.callback(unpin, netns)
        with open_in(netns, RtnetlinkSocket) as links:
            links.run(set_link(socket.if_nametoindex("lo"), "bring the loopback up", up=True))
        script.write_text(f'#!/bin/sh\nexec nsenter --net={shlex.quote(str(netns))} chromium "$@"\n')
        script.chmod(0o755)
        yield str(script), open_in(netns, lambda: socket.create_server(("127.0.0.1", 0)))


async def _serve_socks(hosts: Mapping[str, str], reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Relay one connection. The browser sees any failure as a closed connection."""
    with ExitStack() as stack, suppress(OSError, asyncio.IncompleteReadError):
        stack.callback(writer.close)
        await reader.readexactly(_GREETING_BYTES)
        writer.write(_NO_AUTHENTICATION)
        assert await reader.readexactly(len(_CONNECT_TO_NAME)) == _CONNECT_TO_NAME
        (length,) = await reader.readexactly(1)
        host, port = (await reader.readexactly(length)).decode(), int.from_bytes(await reader.readexactly(2))
        if host not in hosts:
            return
        server_reader, server_writer = await asyncio.open_connection(hosts[host], port)
        stack.callback(server_writer.close)
        writer.write(_CONNECTED)
        await asyncio.gather(forward(reader, server_writer), forward(server_reader, writer))
