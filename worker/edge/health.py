"""Decides the result of HAProxy's health endpoint, which fails if the routes' ready tasks are all unreachable.

The node probes the ports to which HAProxy connects, so the verdict needs neither requests nor a manager. A refused
connection counts as reachable: it means that the program has ended, which affects every node alike.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Collection
from itertools import zip_longest
from typing import Final

import structlog

from swarmpy.util.clock import Clock, wait_with_timeout
from swarmpy.worker.edge.plan import Source
from swarmpy.worker.machine.tcp_probes import SERIES_PROBES, probe_until_answered, start_probe

log = structlog.get_logger()

CHECK_INTERVAL_S: Final = 2.0
MAX_PROBES: Final = 128
"""The maximum number of probes in one check. Below this limit, every task is probed."""


def probe_order(ports: Collection[tuple[str, int]]) -> list[tuple[str, int]]:
    """Return the addresses and ports round-robin by node, so that each node comes once before any repeats."""
    by_address: dict[str, list[tuple[str, int]]] = {}
    for address, port in sorted(ports):
        by_address.setdefault(address, []).append((address, port))
    return [port for row in zip_longest(*by_address.values()) for port in row if port is not None]


class RouteHealthCheck:
    """Probes the routes' tasks to find out whether this node is cut off from all of them.

    `is_cut_off` is None until the first result. `on_change` is called when it changes.
    """

    def __init__(self, source: Callable[[], Source], clock: Clock, on_change: Callable[[], None]) -> None:
        self._source, self._clock, self._on_change = source, clock, on_change
        self._ports: list[tuple[str, int]] = []
        self._ports_changed = asyncio.Event()
        self._checks = 0  # each check starts one task later, so that the nodes do not all probe the same task
        self.is_cut_off: bool | None = None

    def set_ports(self, ports: Collection[tuple[str, int]]) -> None:
        """Set the addresses and ports of the ready tasks to probe.

        If any task is on this node, the node can reach a task, so it counts as healthy and sends no probes.
        """
        data_addr = self._source().data_addr
        to_probe = [] if any(address == data_addr for address, _ in ports) else probe_order(ports)
        if to_probe != self._ports:
            self._ports = to_probe
            self._ports_changed.set()
        if not to_probe:
            self._set_verdict(is_cut_off=False)

    async def run(self) -> None:
        """Check until cancelled. No timer runs while there is nothing to probe."""
        while True:
            if not self._ports:
                await self._ports_changed.wait()
            self._ports_changed.clear()
            self._checks += 1
            count = min(max(SERIES_PROBES, len(self._ports)), MAX_PROBES)
            try:
                is_answered = await probe_until_answered(self._start_probe, count, self._clock)
            except OSError as error:
                log.warning("route_health_probe_failed", error=str(error))
                is_answered = None
            if is_answered is not None and self._ports:
                self._set_verdict(is_cut_off=not is_answered)
            if self.is_cut_off:
                await wait_with_timeout(self._clock, CHECK_INTERVAL_S, self._ports_changed.wait())
            else:
                await self._clock.sleep(CHECK_INTERVAL_S)

    async def _start_probe(self, number: int) -> socket.socket | None:
        if not self._ports:
            return None
        address, port = self._ports[(self._checks + number) % len(self._ports)]
        return start_probe(self._source().address_for(address) or "0.0.0.0", address, port)

    def _set_verdict(self, *, is_cut_off: bool) -> None:
        if is_cut_off and not self.is_cut_off:
            log.warning("route_tasks_unreachable", tasks=len(self._ports))
        elif self.is_cut_off and not is_cut_off:
            log.info("route_tasks_reachable")
        if is_cut_off != self.is_cut_off:
            self.is_cut_off = is_cut_off
            self._on_change()
