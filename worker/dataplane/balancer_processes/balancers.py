"""A single interface over the data plane's own load balancer and those of its child processes."""

from __future__ import annotations

import asyncio
import itertools
import socket
from collections import deque
from collections.abc import Callable, Coroutine, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Any, Final

import structlog

from swarmpy.model.networking.endpoints import Backend, ServiceEndpoint, ServicePort
from swarmpy.model.reports.stats_report import Traffic
from swarmpy.model.reports.version_counts import VersionCounts, merge_counts
from swarmpy.util.clock import Clock
from swarmpy.worker.dataplane.balancer_processes.child import LoadBalancerSubprocess
from swarmpy.worker.dataplane.balancer_processes.counters import CounterTotals, merge_traffic
from swarmpy.worker.dataplane.balancer_processes.messages import ShutdownPhase
from swarmpy.worker.dataplane.proxy.api import BalancerLimits, ConnectionRoute, ListenKey, TrafficCounterRow
from swarmpy.worker.dataplane.proxy.balancer import LoadBalancer
from swarmpy.worker.dataplane.proxy.reactor import Socket

RESTART_DELAY_S: Final = 5.0
_STOP_MARGIN_S: Final = 0.2
log = structlog.get_logger()

ChildLauncher = Callable[[socket.socket], AbstractAsyncContextManager[object]]
"""A context manager factory that runs a child process on the given socket and takes ownership of the socket."""


class LoadBalancerGroup:
    """The data plane's load balancers. Until `run_children` is called, the in-process one handles every connection."""

    def __init__(
        self,
        *,
        clock: Clock,
        source: str,
        limits: BalancerLimits,
        on_busy_changed: Callable[[], None],
        on_client_waiting: Callable[[str], None] | None = None,
        admits: Callable[[ServicePort, str], bool] | None = None,
    ) -> None:
        self._clock = clock
        self._limits = limits
        self._on_busy_changed = on_busy_changed
        self._local = LoadBalancer(
            loop=asyncio.get_running_loop(),
            clock=clock,
            source=source,
            limits=limits,
            on_busy_changed=on_busy_changed,
            on_client_waiting=on_client_waiting,
            admits=admits,
        )
        self._rotation: deque[LoadBalancerSubprocess | None] = deque([None])  # None is this process
        self._services: dict[str, ServiceEndpoint] = {}
        self._totals = CounterTotals()
        self._has_had_children = self._is_stopping = False

    @property
    def _children(self) -> list[LoadBalancerSubprocess]:
        return [child for child in self._rotation if child is not None]

    def has_connections(self) -> bool:
        return self._local.has_connections()

    async def run_children(self, count: int, start: ChildLauncher) -> None:
        """Keep `count` child processes running until cancelled. Cancel only after `close`."""
        log.info("balancer_processes_starting", count=count)
        self._has_had_children = True
        self._local.hand_over_to(self._hand_over)
        async with asyncio.TaskGroup() as group:
            for _ in range(count):
                group.create_task(self._supervise_child(start))

    async def _supervise_child(self, start: ChildLauncher) -> None:
        while not self._is_stopping:
            try:
                reason = await self._run_child(start)
            except OSError as error:
                reason = f"failed to start: {error}"
            log.error("balancer_process_exited", reason=reason, again_in_s=RESTART_DELAY_S)
            await self._clock.sleep(RESTART_DELAY_S)

    async def _run_child(self, start: ChildLauncher) -> str:
        ours, theirs = socket.socketpair()
        with ours:
            async with start(theirs):
                child = LoadBalancerSubprocess(ours, self._clock, self._services, self._on_busy_changed)
                self._rotation.append(child)
                try:
                    return await child.watch()
                finally:
                    self._rotation.remove(child)
                    self._on_busy_changed()

    def _hand_over(self, sock: Socket, route: ConnectionRoute, ready: tuple[Backend, ...], has_capacity: bool) -> bool:
        """Assign a connection round-robin to the next process with capacity. Return whether a child took it."""
        for _ in range(len(self._rotation)):
            child = self._rotation[0]
            self._rotation.rotate(-1)
            if has_capacity if child is None else child.offer(sock, route, ready):
                return child is not None
        return False

    def apply(self, services: Mapping[str, ServiceEndpoint], backends: Mapping[str, tuple[Backend, ...]]) -> None:
        self._local.apply(services, backends)
        self._services.update(services)
        for child, (service_id, ready) in itertools.product(self._children, backends.items()):
            child.update(service_id, ready)

    def remove_service(self, service_id: str) -> None:
        self._local.remove_service(service_id)
        self._services.pop(service_id, None)
        for child in self._children:
            child.update(service_id, None)

    def resend_requests(self, task_ids: frozenset[str]) -> None:
        self._local.resend_requests(task_ids)
        for child in self._children:
            child.resend_requests(task_ids)

    async def listen(self, key: ListenKey, sock: socket.socket, service_id: str, port: ServicePort) -> None:
        await self._local.listen(key, sock, service_id, port)

    async def unlisten(self, key: ListenKey) -> None:
        await self._local.unlisten(key)

    def busy(self) -> frozenset[str]:
        return self._local.busy().union(*(child.busy() for child in self._children))

    def counters(self) -> list[TrafficCounterRow]:
        local = self._local.counters()
        if not self._has_had_children:
            return local
        return self._totals.aggregate(
            {process: local if process is None else process.rows for process in self._rotation}
        )

    def take_traffic(self) -> list[Traffic]:
        from_children = (row for child in self._children for row in child.traffic.take())
        return merge_traffic((*self._local.take_traffic(), *from_children))

    def take_version_counts(self) -> tuple[VersionCounts, ...]:
        from_children = (row for child in self._children for row in child.take_version_counts())
        return merge_counts((*self._local.take_version_counts(), *from_children))

    async def drain(self) -> None:
        await self._stop(ShutdownPhase.ANNOUNCE, self._local.announce_shutdown(), self._limits.announce_timeout_s)
        await self._stop(ShutdownPhase.FINISH, self._local.finish_requests(), self._limits.finish_timeout_s)

    async def close(self) -> None:
        await self._stop(ShutdownPhase.CLOSE, self._local.close(), self._limits.drain_s)

    async def _stop(self, phase: ShutdownPhase, local: Coroutine[Any, Any, None], timeout_s: float) -> None:
        self._is_stopping = True
        async with asyncio.TaskGroup() as group:
            for child in self._children:
                group.create_task(child.stop(phase, timeout_s + _STOP_MARGIN_S))
            await local
