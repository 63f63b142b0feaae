"""The HTTP requests with which the leader tests a stack.

They go to the same task address that the load balancer uses.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Coroutine
from contextlib import closing
from typing import Final

from swarmpy.manager.deploys.steps import Probe
from swarmpy.model.endpoints import SmokeTest
from swarmpy.model.smoke_test import NO_RESPONSE, has_responded

_STATUS_LINE: Final = re.compile(rb"HTTP/\S+ +(\d{3})\b")
_MAX_LINE_BYTES: Final = 8192

SendRequest = Callable[[SmokeTest, float], Coroutine[object, object, int]]
"""Sends a request to its `reference_address` with a timeout in seconds, and returns its status."""


async def send_to_task(request: SmokeTest, timeout_s: float) -> int:
    """Send a GET request to a task and return the HTTP status. A reply without a status line counts as no response.

    The status is unknown (0) if the connection is neither accepted nor refused, since the node may be out of reach.
    """
    headers = request.headers | {"User-Agent": "swarmpy-health", "Connection": "close"}
    lines = (f"GET {request.path} HTTP/1.1", *(f"{name}: {value}" for name, value in headers.items()), "", "")
    address = request.reference_address, request.reference_port
    is_connected = False
    try:
        async with asyncio.timeout(timeout_s):
            reader, writer = await asyncio.open_connection(*address, limit=_MAX_LINE_BYTES)
            is_connected = True
            with closing(writer):
                writer.write("\r\n".join(lines).encode("latin-1", "replace"))
                status = _STATUS_LINE.match(await reader.readline())
    except (OSError, ValueError) as error:  # includes a timeout, and a line that is too long
        return NO_RESPONSE if is_connected or isinstance(error, ConnectionError) else 0
    return int(status[1]) if status else NO_RESPONSE


async def find_statuses(probe: Probe, send: SendRequest) -> dict[str, int]:
    """Send a probe's requests concurrently, and return the best HTTP status for each route or published port."""
    async with asyncio.TaskGroup() as group:
        sent = {
            name: [group.create_task(send(request, probe.timeout_s)) for request in requests]
            for name, requests in probe.requests.items()
        }
    return {
        name: max((task.result() for task in tasks), key=_rank, default=NO_RESPONSE) for name, tasks in sent.items()
    }


def _rank(status: int) -> tuple[bool, bool]:
    return has_responded(status), status != 0
