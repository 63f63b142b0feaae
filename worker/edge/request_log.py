"""Reads the requests that HAProxy logs, and picks those to keep.

HAProxy never waits for its log. It writes to a FIFO that it also holds open, so 1 MiB of lines survive a restart of the
worker. It drops further lines, and those that come faster than `_PIPE_BYTES` in each `READ_INTERVAL_S`.
"""

from __future__ import annotations

import asyncio
import contextlib
import fcntl
import os
import re
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Final, TypeAlias

import structlog

from swarmpy.model.logs.requests import SLOW_REQUEST_S, KeptRequest, RequestKind
from swarmpy.model.logs.search import LoggedRoute
from swarmpy.util.clock import Clock
from swarmpy.worker.edge.config import MAX_ROUTES, ServerName
from swarmpy.worker.edge.state import EdgeState

log = structlog.get_logger()

READ_INTERVAL_S: Final = 0.25
_RETRY_S: Final = 60.0
_PIPE_BYTES: Final = 1 << 20
_MAX_KNOWN_ROUTES: Final = 4 * MAX_ROUTES
_TASK_FIELD: Final = ServerName._fields.index("task_id")
_LINE: Final = re.compile(  # the `log-format` of `haproxy.cfg`
    r'^access client=(\S+) host=(\S+) method=(\S+) path="(\S*)" status=(-?\d+) bytes=\S+ ms=(\d+) wait=(-|-?\d+) '
    r"end=(\S)\S all=(\S+) route=(\w+) server=(\S+) at=(\d+)$",
    re.MULTILINE,
)

RequestBatch: TypeAlias = Mapping[LoggedRoute, list[tuple[float, KeptRequest]]]
"""Requests with the Unix times at which they ended, by the log that they belong in."""


def parse_requests(text: str, routes: Mapping[str, LoggedRoute]) -> RequestBatch:
    """Return the requests to keep among HAProxy's lines. HAProxy also logs its own redirects and refusals.

    Args:
        routes: by ID; their `kind` is ignored.
    """
    batch: defaultdict[tuple[str, RequestKind], list[tuple[float, KeptRequest]]] = defaultdict(list)
    for client, host, method, path, code, total, wait, cause, keeps_all, route_id, server, at in _LINE.findall(text):
        headers_ms = None if wait == "-" else max(int(wait), 0)
        # If the client leaves or stalls before the response, HAProxy makes up a status that the client never gets.
        status = 0 if headers_ms is None and cause in "Cc" else max(int(code), 0)
        if not 0 < status < 500:
            kind = RequestKind.FAILED
        elif (int(total) if headers_ms is None else headers_ms) >= SLOW_REQUEST_S * 1000:
            kind = RequestKind.SLOW
        elif keeps_all != "-":
            kind = RequestKind.OTHER
        else:
            continue
        if (route := routes.get(route_id)) is not None:
            task_id = server.split(":")[_TASK_FIELD] if ":" in server else ""
            times = max(int(total), headers_ms or 0), headers_ms  # they are rounded separately
            request = KeptRequest(status, method, host, path, *times, route.address, task_id, client.strip("-"))
            batch[route_id, kind].append((int(at) / 1000, request))
    return {routes[route_id].with_kind(kind): requests for (route_id, kind), requests in batch.items()}


class RequestLogReader:
    """Passes the requests of both of a node's HAProxy instances to `keep`."""

    def __init__(self, fifo: Path, node_id: str, keep: Callable[[RequestBatch], Awaitable[None]], clock: Clock) -> None:
        self._fifo, self._node_id, self._keep, self._clock = fifo, node_id, keep, clock
        self._routes: dict[str, LoggedRoute] = {}

    def set_state(self, state: EdgeState) -> None:
        """Learn the current routes. Earlier ones are remembered, since a request is logged only when it ends."""
        current = {
            route.id: LoggedRoute(
                route.id, route.spec.address, route.service_id, route.service_name, route.stack, self._node_id
            )
            for route in state.routes.values()
        }
        earlier = [(route_id, route) for route_id, route in self._routes.items() if route_id not in current]
        self._routes = dict(earlier[-_MAX_KNOWN_ROUTES:]) | current

    async def run(self) -> None:
        """Read until cancelled."""
        while True:
            try:
                with contextlib.suppress(FileExistsError):
                    os.mkfifo(self._fifo, 0o600)
                descriptor = os.open(self._fifo, os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
                try:
                    await self._read(descriptor)
                finally:
                    os.close(descriptor)
            except OSError as error:  # the disk may be full
                log.error("request_log_unreadable", error=str(error))
                await self._clock.sleep(_RETRY_S)

    async def _read(self, descriptor: int) -> None:
        with contextlib.suppress(PermissionError):  # the pipe size is limited for users other than root
            fcntl.fcntl(descriptor, fcntl.F_SETPIPE_SZ, _PIPE_BYTES)
        loop, is_readable = asyncio.get_running_loop(), asyncio.Event()
        while True:
            is_readable.clear()
            loop.add_reader(descriptor, is_readable.set)
            try:
                await is_readable.wait()
            finally:
                loop.remove_reader(descriptor)
            # Each line is one atomic write, and one read empties the pipe, so no line is split.
            text = os.read(descriptor, _PIPE_BYTES).decode(errors="replace")
            if batch := await asyncio.to_thread(parse_requests, text, self._routes):
                await self._keep(batch)
            await self._clock.sleep(READ_INTERVAL_S)
