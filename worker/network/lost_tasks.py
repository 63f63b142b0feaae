"""The control loop that resets TCP connections to tasks that vanished without closing them.

A host that loses power or its network sends no reset. A client that waits for a response would wait forever, and one
that sends would retransmit for about 15 minutes.

A node that the managers mark as down may only have lost contact with them, so that alone resets nothing. It makes the
node's tasks *suspect*. Once a second, the loop looks for connections to suspect tasks and probes those tasks along the
same path. Connections are reset only after two consecutive probes have failed. Nothing is blocked, so a task that comes
back is reachable at once.

A task that stops during a network cut, or soon after one, is suspect too. Its FIN may still be waiting for a
retransmission when its network namespace is removed, and is then never sent. A restarted worker does not know
of earlier cuts, so it acts as if one had just ended.

HAProxy would retry a reset request on the same task, so it is told about a host port as soon as one probe has failed.
Such a port is probed until it responds, with or without connections.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Final, Protocol

import structlog

from swarmpy.errors import SwarmError
from swarmpy.util.clock import Clock
from swarmpy.worker.network.task_liveness import TcpProbeResult
from swarmpy.worker.network.view import NetworkView, TaskAddress

ROUND_S: Final = 1.0
SUSPECT_FOR_S: Final = 10.0
"""How long a suspect task is still probed after it has left the endpoints or its node is back. This is long enough for
two probes.
"""
MAX_RETRANSMIT_WAIT_S: Final = 120.0
"""Linux's longest pause between retransmissions. A connection can stay stalled for this long after a network cut."""
_log = structlog.get_logger()


class TaskConnections(Protocol):
    """The TCP connections from and through this node to tasks (see `connection_reset.KernelConnections`)."""

    async def probe(
        self, if_connected: Collection[TaskAddress], host_ports: Collection[TaskAddress]
    ) -> Mapping[TaskAddress, TcpProbeResult]:
        """Probe all `host_ports`, and those addresses in `if_connected` to which there are connections."""

    async def reset(self, addresses: Collection[TaskAddress]) -> int:
        """Reset all connections to the addresses, and return how many there were."""


class LostTaskMonitor:
    """Probes suspect tasks, and resets the connections to those that no longer respond.

    A task is suspect if its node is down, or was recently down, removed or rebooted. It is also suspect if it stopped
    while its connections may have been stalled by a network cut.
    """

    def __init__(
        self, view: Callable[[], NetworkView], connections: Callable[[], TaskConnections], clock: Clock
    ) -> None:
        """Create the control loop.

        Args:
            view: returns the current view of the cluster's endpoints.
            connections: returns the connections of the host and of the tasks that the node has now.
        """
        self._view = view
        self._connections = connections
        self._clock = clock
        self._wake = asyncio.Event()
        self._suspect_until_s: dict[TaskAddress, float] = {}
        self._stalled_until_s: dict[TaskAddress, float] = {}
        self._unresponsive: frozenset[TaskAddress] = frozenset()
        self._problem = ""
        self._listener: Callable[[frozenset[tuple[str, int]]], None] | None = None

    def subscribe(self, listener: Callable[[frozenset[tuple[str, int]]], None]) -> None:
        """Call `listener` with the address and port of all unresponsive host ports whenever that set changes.

        This replaces any listener from an earlier cluster membership.
        """
        self._listener = listener

    def wake(self) -> None:
        """Check for suspect tasks. Call this when the endpoints or the unreachable nodes change."""
        self._wake.set()

    async def run(self, *, is_restarted: bool) -> None:
        """Run until cancelled. While there are no tasks to probe, the loop waits for `wake` without a timer.

        Args:
            is_restarted: the node may have connections that are older than this process.
        """
        if is_restarted:
            await self._assume_recent_cut()
        while True:
            self._wake.clear()
            started_s = self._clock.monotonic()
            self._update_suspects(self._view().pop_suspects() | self._pop_stopped_while_stalled(started_s), started_s)
            if not self._suspect_until_s:
                self._set_unresponsive(frozenset())
                await self._wake.wait()
                continue
            try:
                await self._check()
            except SwarmError as error:
                if error.message != self._problem:
                    _log.warning("lost_task_connection_reset_failed", error=error.message)
                self._problem = error.message
            await self._clock.sleep(max(0.0, started_s + ROUND_S - self._clock.monotonic()))

    async def _assume_recent_cut(self) -> None:
        until_s = self._clock.monotonic() + MAX_RETRANSMIT_WAIT_S
        while not self._view().is_known:
            await self._wake.wait()
            self._wake.clear()
        self._stalled_until_s = dict.fromkeys(self._view().remote_addresses(), until_s)

    def _pop_stopped_while_stalled(self, now_s: float) -> set[TaskAddress]:
        """Track the tasks whose connections a network cut may have stalled, and return those that have stopped."""
        view, limit_s = self._view(), now_s + MAX_RETRANSMIT_WAIT_S
        # The deadline is infinite during a cut. The first call after the cut has ended lowers it to the limit.
        stalled = {task: min(until_s, limit_s) for task, until_s in self._stalled_until_s.items() if until_s > now_s}
        stalled.update(dict.fromkeys(view.unreachable_addresses(), math.inf))
        self._stalled_until_s = {task: until_s for task, until_s in stalled.items() if view.has_address(task)}
        return stalled.keys() - self._stalled_until_s.keys()

    def _update_suspects(self, current: Iterable[TaskAddress], now_s: float) -> None:
        self._suspect_until_s = {
            backend: until_s for backend, until_s in self._suspect_until_s.items() if until_s > now_s
        }
        self._suspect_until_s.update(dict.fromkeys(current, now_s + SUSPECT_FOR_S))

    async def _check(self) -> None:
        before, suspects, connections = self._unresponsive, tuple(self._suspect_until_s), self._connections()
        results = await connections.probe(
            suspects, [backend for backend in suspects if backend.port and backend in before]
        )
        self._set_unresponsive(
            frozenset(backend for backend, result in results.items() if self._has_failed(backend, result))
        )
        lost = before & self._unresponsive
        if lost and (count := await connections.reset(lost)):
            tasks = sorted({backend.task_id for backend in lost})
            _log.info("lost_task_connections_reset", tasks=tasks, connections=count)

    def _set_unresponsive(self, addresses: frozenset[TaskAddress]) -> None:
        before, self._unresponsive = self._unresponsive, addresses
        if addresses != before and self._listener is not None:
            self._listener(frozenset((address.address, address.port) for address in addresses if address.port))

    def _has_failed(self, address: TaskAddress, result: TcpProbeResult) -> bool:
        # A refused connection to a task's network address comes from the task's own namespace, so the task is alive. At
        # a host port, it comes from the host, which may have rebooted. But a running task may also have closed its
        # listener and still serve its connections, so check whether the managers still list the task's ports.
        if result is TcpProbeResult.REFUSED and address.port:
            return not self._view().has_address(address)
        return result is TcpProbeResult.NONE
