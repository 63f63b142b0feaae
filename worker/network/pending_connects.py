"""The control loop that rescues the connections that this node's tasks were opening to an unreachable node.

Taking a task out of VIPs and DNS helps only later connections. One that has sent its SYN would repeat it to the same
task until the program gives up:

    opened to          rescued by                        then
    a VIP              deleting its conntrack entry      the repeated SYN goes to another task
    a task's address   aborting the socket               the program tries the next address of its DNS response

Established connections may recover, and are left to `lost_tasks`.

A second instance of the loop resets the connections to a former primary, including those that are opened to it until
the kernel's tables have changed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection
from typing import Final

import structlog

from swarmpy.errors import SwarmError
from swarmpy.util.clock import Clock
from swarmpy.worker.network.view import TaskAddress

SWEEP_DELAYS_S: Final = (0.1, 0.1, 0.2, 0.2, 0.4, *[0.5] * 10)
"""The pauses between checks for pending connects. The first checks come quickly, while the VIPs are being updated. The
last comes after cached DNS responses have expired.
"""
_log = structlog.get_logger()


class ConnectionSweeper:
    """Redirects or aborts the connections to a task, for a few seconds after it has stopped getting new traffic.

    Args:
        avoided: returns the addresses of the tasks that get no new traffic.
        redirect: handles the connections to some addresses, and returns how many there were.
        kind: names those connections in the log.
    """

    def __init__(
        self,
        avoided: Callable[[], frozenset[TaskAddress]],
        redirect: Callable[[Collection[TaskAddress]], Awaitable[int]],
        clock: Clock,
        kind: str,
    ) -> None:
        self._kind = kind
        self._avoided = avoided
        self._redirect = redirect
        self._clock = clock
        self._wake = asyncio.Event()
        self._problem = ""

    def wake(self) -> None:
        """Check for newly avoided tasks. Call this when the endpoints or the unreachable nodes change."""
        self._wake.set()

    async def run(self) -> None:
        """Run until cancelled. While there is nothing to redirect, the loop waits for `wake` without a timer."""
        known: frozenset[TaskAddress] = frozenset()
        recent: frozenset[TaskAddress] = frozenset()
        delays_s: list[float] = []
        while True:
            self._wake.clear()
            before, known = known, self._avoided()
            recent = (known - before) | (recent & known if delays_s else frozenset())
            if known - before:
                delays_s = [*SWEEP_DELAYS_S]
            if not recent:
                await self._wake.wait()
                continue
            await self._sweep(recent)
            await self._clock.sleep(delays_s.pop(0))

    async def _sweep(self, addresses: Collection[TaskAddress]) -> None:
        try:
            if count := await self._redirect(addresses):
                _log.info("connections_swept", kind=self._kind, connections=count)
        except SwarmError as error:
            if error.message != self._problem:
                _log.warning("connection_sweep_failed", kind=self._kind, error=error.message)
            self._problem = error.message
