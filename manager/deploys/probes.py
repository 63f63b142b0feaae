"""The HTTP requests with which the leader tests a stack.

They go to the same task address that the load balancer uses.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine

from swarmpy.manager.deploys.steps import Probe
from swarmpy.model.networking.endpoints import SmokeTest
from swarmpy.model.workload.smoke_test import NO_RESPONSE, has_responded
from swarmpy.util.aio.http_probe import http_get

SendRequest = Callable[[SmokeTest, float], Coroutine[object, object, int]]
"""Sends a request to its `reference_address` with a timeout in seconds, and returns its status."""


async def send_to_task(request: SmokeTest, timeout_s: float) -> int:
    """Send a GET request to a task and return the HTTP status. A reply without a status line counts as no response.

    The status is unknown (0) if the connection is neither accepted nor refused, since the node may be out of reach.
    """
    address = request.reference_address, request.reference_port
    outcome = await http_get(*address, request.path, request.headers, timeout_s)
    is_reached = outcome.is_connected or isinstance(outcome.error, ConnectionError)
    return outcome.status or (NO_RESPONSE if is_reached else 0)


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
