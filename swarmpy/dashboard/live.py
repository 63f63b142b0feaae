"""The WebSocket of a browser tab, which re-renders the tab's page whenever the cluster changes."""

from __future__ import annotations

import asyncio
from typing import Any, Final, NoReturn

from aiohttp import WSMsgType, web
from yarl import URL

from swarmpy.dashboard.logs import LogRequest, stream_logs
from swarmpy.dashboard.rendering import Renderer
from swarmpy.dashboard.state import ClusterState
from swarmpy.util.clock import wait_with_timeout

TICK_S: Final = 2.0
"""The longest pause between messages to a tab.

These periodic messages update the ages shown, refresh queries, and tell the page that the server is alive.
"""
MIN_PAUSE_S: Final = 0.1
COST_FACTOR: Final = 3.0
"""The pause after rendering a tab, as a multiple of the rendering time.

The pause keeps a busy cluster from saturating the dashboard process.
"""


class LivePage:
    """Serves one browser tab over a WebSocket.

    The tab sends its URL when it connects and whenever a filter changes. It receives HTML and log lines. Nothing is
    queued: each message has the latest state, so a slow tab skips states instead of using memory.
    """

    def __init__(self, socket: web.WebSocketResponse, state: ClusterState, renderer: Renderer) -> None:
        self._socket = socket
        self._state = state
        self._renderer = renderer
        self._log_request: LogRequest | None = None
        self._log_task: asyncio.Task[None] | None = None

    async def serve(self) -> None:
        """Serve the tab until it disconnects."""
        async with asyncio.TaskGroup() as group:
            current: asyncio.Task[None] | None = None
            async for message in self._socket:
                if message.type is not WSMsgType.TEXT or (url := _parse_url(message.data)) is None:
                    break
                if current is not None:
                    current.cancel()
                current = group.create_task(self._show(url, group))
            if current is not None:
                current.cancel()
            self._follow_logs(None, group)

    async def _show(self, url: URL, group: asyncio.TaskGroup) -> NoReturn:
        clock, sent_html = self._state.clock, ""
        while True:
            changed, started_s = self._state.next_change(), clock.monotonic()
            page, html = self._renderer.fragment(self._state, url)
            took_s = clock.monotonic() - started_s
            await self._send({} if html == sent_html else {"html": html, "title": page.title})
            sent_html = html
            self._follow_logs(page.logs, group)
            await clock.sleep(max(MIN_PAUSE_S, COST_FACTOR * took_s))
            await wait_with_timeout(clock, TICK_S, changed.wait())

    def _follow_logs(self, request: LogRequest | None, group: asyncio.TaskGroup) -> None:
        """Replace the log stream, unless it is already the requested one."""
        if request == self._log_request:
            return
        if self._log_task is not None:
            self._log_task.cancel()
        self._log_request = request
        self._log_task = group.create_task(stream_logs(self._state, request, self._send)) if request else None

    async def _send(self, message: dict[str, Any]) -> None:
        try:
            await self._socket.send_json(message)
        except ConnectionError:
            await self._socket.close()  # the tab is gone; this ends `serve`


def _parse_url(text: str) -> URL | None:
    try:
        return URL(text, encoded=True) if text.startswith("/") else None
    except ValueError:
        return None
