"""Runs `swarmpy dashboard` and a browser, for tests and benchmarks."""

from __future__ import annotations

import asyncio
import shutil
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from playwright.async_api import BrowserContext, async_playwright

from scripts.cluster.node import COMMAND_TIMEOUT_S, Node


@asynccontextmanager
async def run_dashboard(node: Node) -> AsyncIterator[tuple[asyncio.subprocess.Process, str]]:
    """Yield the dashboard's process and its login link. Its standard error is the caller's."""
    command = ("-m", "swarmpy", "--state-dir", str(node.state_dir), "dashboard", "--port", "0")
    process = await asyncio.create_subprocess_exec(
        sys.executable, *command, env=node.environ, stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE
    )
    try:
        assert process.stdout is not None, "it is a pipe"
        link = await asyncio.wait_for(process.stdout.readline(), COMMAND_TIMEOUT_S)
        if not link:
            raise RuntimeError("the dashboard did not start; see its output above")
        yield process, link.decode().strip()
    finally:
        if process.returncode is None:
            process.kill()
        await process.communicate()


@asynccontextmanager
async def open_browser(
    *args: str, program: str = "chromium", trusts_any_certificate: bool = False
) -> AsyncIterator[BrowserContext]:
    """Yield a new profile in the system's Chromium, which `program` starts with `args`."""
    if (path := shutil.which(program)) is None:
        raise RuntimeError("Chromium is not installed: apt-get install chromium")
    async with (
        async_playwright() as playwright,
        await playwright.chromium.launch(executable_path=path, args=args) as browser,
    ):
        yield await browser.new_context(
            viewport={"width": 1280, "height": 800}, reduced_motion="reduce", ignore_https_errors=trusts_any_certificate
        )
