"""The load balancer of one process: its listeners, services and connections, driven by endpoint updates."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import socket
from collections.abc import Callable, Mapping
from typing import Final

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import WAKE_TIMEOUT_S, Backend, ServiceEndpoint, ServicePort, Transport
from swarmpy.model.reports.stats_report import Traffic
from swarmpy.model.reports.version_counts import VersionCounts, merge_counts
from swarmpy.util.clock import Clock
from swarmpy.worker.dataplane.proxy.admission import admit
from swarmpy.worker.dataplane.proxy.api import BalancerLimits, ConnectionRoute, ListenKey, TrafficCounterRow
from swarmpy.worker.dataplane.proxy.connection import BalancerState, HandOver, ProxyConnection
from swarmpy.worker.dataplane.proxy.deadlines import ExpiryQueue
from swarmpy.worker.dataplane.proxy.listener import Listener
from swarmpy.worker.dataplane.proxy.pool import BackendPool, DrainingTaskSet, ServiceProxyState
from swarmpy.worker.dataplane.proxy.reactor import EpollReactor, Socket
from swarmpy.worker.dataplane.proxy.udp import UdpRelay, make_relay
from swarmpy.worker.dataplane.proxy.waking import WakePacer

_SWEEP_INTERVAL_S: Final = 0.1
_FLOW_CHECKS_PER_SWEEP: Final = 8


class LoadBalancer:
    """Proxies connections from listeners to ready backends. Single-threaded, on `loop`.

    Args:
        loop: the running event loop.
        clock: monotonic time for deadlines.
        source: the source address for backend connections; empty lets the kernel choose.
        limits: None for the defaults of `BalancerLimits`.
        on_busy_changed: called soon after `busy()` changes. Several changes may be coalesced.
        on_client_waiting: called with the ID of a service that scales to zero as soon as a client finds no backend, and
            then about once a second while clients wait.
        admits: returns whether a client address may use a port that has an `allow` list. Without it, none may.
    """

    def __init__(
        self,
        *,
        loop: asyncio.AbstractEventLoop,
        clock: Clock,
        source: str = "",
        limits: BalancerLimits | None = None,
        on_busy_changed: Callable[[], None],
        on_client_waiting: Callable[[str], None] | None = None,
        admits: Callable[[ServicePort, str], bool] | None = None,
    ) -> None:
        limits = limits if limits is not None else BalancerLimits()
        self._shared = BalancerState(
            loop=loop,
            clock=clock,
            limits=limits,
            reactor=EpollReactor(loop, limits.high_water_bytes),
            connecting=ExpiryQueue(limits.connect_timeout_s),
            held=ExpiryQueue(limits.hold_s),
            lingering=ExpiryQueue(limits.linger_s),
            connections=set(),
            parting=ExpiryQueue(limits.answer_s),
            on_client_waiting=on_client_waiting,
            admits=admits,
        )
        self._source = source
        self._on_busy_changed = on_busy_changed
        self._busy = DrainingTaskSet(self._schedule_busy_notification)
        self._busy_notification_pending = False
        self._shared.flowless.set()
        self._listeners: dict[ListenKey, Listener | UdpRelay] = {}
        self._services: dict[str, ServiceProxyState] = {}
        self._draining_services: set[ServiceProxyState] = set()
        self._wake_pacer = WakePacer(loop)
        self._retry_at_s = 0.0
        self._idle_at_s = 0.0
        self._seen_bytes: dict[ProxyConnection, int] = {}
        self._sweeper: asyncio.TimerHandle | None = None
        self._shared.reactor.at_next_event = self._sweep_later

    # -- endpoints

    def apply(self, services: Mapping[str, ServiceEndpoint], backends: Mapping[str, tuple[Backend, ...]]) -> None:
        """Apply an endpoints update.

        Args:
            services: the changed services, by ID. A port's new protocol applies to new connections only.
            backends: the full list of ready backends of each changed service, by service ID, in slot order. Backends
                missing from it are withdrawn and get no new connections.
        """
        for service_id, endpoint in services.items():
            service = self._service(service_id)
            service.scales_to_zero, service.expects_task = endpoint.scales_to_zero, endpoint.expects_task
            service.masks_clients, service.has_primary = endpoint.masks_clients, endpoint.has_primary
        for service_id, ready in backends.items():
            service = self._service(service_id)
            service.set_backends(ready)
            if service.has_primary and any(pool.leaving for pool in service.pools.values()):
                self._reset_former_primary(service)
            for pool in service.pools.values() if service.expects_task else ():
                self._retry_waiting(pool)
        for listener in self._listeners.values() if services else ():
            changed = services.get(listener.pool.service.service_id)
            if changed is not None:
                listener.update(changed)

    def _reset_former_primary(self, service: ServiceProxyState) -> None:
        for connection in list(self._shared.connections):
            member = connection.member
            if member is not None and member.withdrawn and connection.pool.service is service:
                connection.abort()

    def remove_service(self, service_id: str) -> None:
        """Withdraw a service's backends and reject its waiting clients. Use `unlisten` to close its listeners."""
        service = self._services.get(service_id)
        if service is None:
            return
        service.scales_to_zero = service.expects_task = False
        service.set_backends(())
        for pool in service.pools.values():
            pool.reject_waiting()
        self._forget_if_unused(service)

    def resend_requests(self, task_ids: frozenset[str]) -> None:
        """Retry on other backends the requests that wait for these removed, unreachable tasks, if that is safe."""
        for connection in list(self._shared.connections):
            member = connection.member
            if member is not None and member.withdrawn and member.task_id in task_ids:
                connection.on_unreachable()

    def busy(self) -> frozenset[str]:
        """Return the removed backends (task IDs) that still have connections or, for HTTP, requests in flight."""
        return self._busy.task_ids()

    def has_connections(self) -> bool:
        """Return whether any TCP client is connected."""
        return bool(self._shared.connections)

    def _service(self, service_id: str) -> ServiceProxyState:
        service = self._services.get(service_id)
        if service is None:
            service = self._services[service_id] = ServiceProxyState(service_id, self._source)
        return service

    def _pool(self, service_id: str, target: int, transport: Transport) -> BackendPool:
        service = self._service(service_id)
        pool = service.pools.get((target, transport))
        if pool is None:
            pool = service.pools[target, transport] = BackendPool(service, target, self._busy, transport)
            pool.set_backends(service.backends)
        return pool

    def _forget_if_unused(self, service: ServiceProxyState) -> None:
        """Drop a service's pools that have no listeners, and then the service itself if it is unused.

        A pool that still has connections is checked again later.
        """
        used = {id(listener.pool) for listener in self._listeners.values()}
        for at, pool in list(service.pools.items()):
            if id(pool) in used:
                continue
            if pool.active:
                self._draining_services.add(service)
            else:
                del service.pools[at]
        if not service.pools and not service.backends and not service.expects_task:
            self._services.pop(service.service_id, None)

    # -- listeners

    async def listen(self, key: ListenKey, sock: socket.socket, service_id: str, port: ServicePort) -> None:
        """Serve a service's `port` on a bound (for TCP, listening) socket, and take ownership of the socket.

        Raises:
            SwarmError: ALREADY_EXISTS if `key` has a listener. The caller then still owns the socket.
        """
        if key in self._listeners:
            raise SwarmError(
                Code.ALREADY_EXISTS,
                f"{key.address}:{key.port} already has a listener; close it with unlisten first",
            )
        pool = self._pool(service_id, port.target, port.transport)
        kind = make_relay if port.transport is Transport.UDP else Listener
        self._listeners[key] = kind(self._shared, key, sock, pool, port)

    async def unlisten(self, key: ListenKey) -> None:
        """Close the listener at `key`, if any. Established connections continue."""
        listener = self._listeners.pop(key, None)
        if listener is not None:
            listener.close()
            self._forget_if_unused(listener.pool.service)

    def hand_over_to(self, others: HandOver) -> None:
        """Offer each accepted connection to other processes from now on."""
        self._shared.hand_over = others

    def serve_accepted(self, sock: Socket, arrival: ConnectionRoute) -> None:
        """Proxy a connection that another process accepted, and take ownership of its socket."""
        self._shared.reactor.has_copies = True
        pool = self._pool(arrival.service_id, arrival.target, Transport.TCP)
        if (member := pool.members.get(arrival.task_id)) is not None:
            pool.rotation.advance_to(member)
        admit(self._shared, pool, sock, arrival.is_http, arrival.preamble)

    def counters(self) -> list[TrafficCounterRow]:
        """Return the counters: for each target port that has a listener, a row of totals and then a row per backend."""
        pools = itertools.chain.from_iterable(service.pools.values() for service in self._services.values())
        return list(itertools.chain.from_iterable(pool.rows() for pool in pools))

    def take_traffic(self) -> list[Traffic]:
        """Return the counts since the previous call, for each port and backend that was used."""
        pools = itertools.chain.from_iterable(service.pools.values() for service in self._services.values())
        return list(itertools.chain.from_iterable(pool.take_traffic() for pool in pools))

    def take_version_counts(self) -> tuple[VersionCounts, ...]:
        """Return the HTTP request counts by version since the previous call.

        Only services whose rollout is being checked against error or latency limits are counted.
        """
        now_s = self._shared.clock.monotonic()
        return merge_counts(
            tally.take(service.service_id, version, now_s)
            for service in self._services.values()
            for version, tally in service.tallies.items()
        )

    # -- graceful shutdown, in three phases

    async def announce_shutdown(self) -> None:
        """Shutdown phase 1: add `Connection: close` to HTTP responses, and wait for those connections to close.

        The wait lasts at most `limits.announce_timeout_s`.
        """
        shared = self._shared
        shared.draining = True
        notified = {connection for connection in shared.connections if connection.can_announce_close()}
        await self._wait_closed(notified, shared.limits.announce_timeout_s)

    async def finish_requests(self) -> None:
        """Shutdown phase 2: wait up to `limits.finish_timeout_s` for in-flight work, then abort it.

        HTTP ports keep accepting new clients.
        """
        shared = self._shared
        for key, listener in tuple(self._listeners.items()):
            if isinstance(listener, Listener) and not listener.is_http:
                await self.unlisten(key)  # new TCP clients cannot be drained and would soon be aborted
        busy = {connection for connection in shared.connections if connection.is_busy()}
        shared.patient = True
        await self._wait_closed(busy, shared.limits.finish_timeout_s)
        shared.patient = False
        for connection in tuple(shared.connections):
            if connection in shared.leaving or not connection.can_announce_close():
                connection.abort()

    async def close(self) -> None:
        """Shutdown phase 3: stop accepting, wait up to `limits.drain_s` for connections, then abort the rest."""
        shared = self._shared
        for key in list(self._listeners):
            await self.unlisten(key)
        shared.draining = shared.closing = True
        for connection in list(shared.connections):
            connection.on_closing()
        async with asyncio.TaskGroup() as ends:
            ends.create_task(self._wait_for_udp_responses())
            await self._wait_closed(set(shared.connections), shared.limits.drain_s)
        self.abort()

    def abort(self) -> None:
        """Abort all connections and detach from the event loop. All listeners must be closed first."""
        shared = self._shared
        for connection in list(shared.connections):
            connection.abort()
        for flow in list(shared.flows):
            flow.close()
        if self._sweeper is not None:
            self._sweeper.cancel()
        shared.reactor.shut_down()

    async def _wait_closed(self, connections: set[ProxyConnection], timeout_s: float) -> None:
        shared = self._shared
        shared.leaving = connections
        shared.left.clear()
        if connections:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(timeout_s):
                    await shared.left.wait()

    async def _wait_for_udp_responses(self) -> None:
        """Wait briefly for outstanding UDP responses."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(self._shared.limits.answer_s):
                await self._shared.flowless.wait()

    # -- timers

    @property
    def is_idle(self) -> bool:
        """Whether the load balancer is idle, with its periodic timeout check stopped until the next socket event."""
        return self._shared.reactor.at_next_event is not None

    def _schedule_busy_notification(self) -> None:
        if not self._busy_notification_pending:
            self._busy_notification_pending = True
            self._shared.loop.call_soon(self._notify_busy)

    def _notify_busy(self) -> None:
        self._busy_notification_pending = False
        self._on_busy_changed()

    def _sweep_later(self) -> None:
        self._sweeper = self._shared.loop.call_later(_SWEEP_INTERVAL_S, self._sweep)

    def _sweep(self) -> None:
        shared = self._shared
        now_s = shared.clock.monotonic()
        for connection in shared.connecting.expired(now_s):
            connection.on_connect_failed()
        for connection in shared.held.expired(now_s):
            if connection.pool.service.expects_task and now_s < connection.held_since_s + WAKE_TIMEOUT_S:
                shared.held.add(connection, now_s)
            else:
                connection.on_hold_expired()
        for connection in shared.lingering.expired(now_s):
            connection.close()
        for flow in shared.parting.expired(now_s):
            flow.close()
        self._expire_idle_flows(now_s)
        if now_s >= self._retry_at_s:
            self._retry_at_s = now_s + shared.limits.rest_s
            for pool in dict.fromkeys(connection.pool for connection in shared.held):
                self._retry_waiting(pool)
            ending, self._draining_services = self._draining_services, set()
            for service in ending:
                self._forget_if_unused(service)
        if shared.limits.idle_timeout_s is not None and now_s >= self._idle_at_s:
            self._close_idle(now_s, shared.limits.idle_timeout_s)
        if shared.connections or shared.flows or self._draining_services:
            self._sweep_later()
        else:
            shared.reactor.at_next_event = self._sweep_later

    def _retry_waiting(self, pool: BackendPool) -> None:
        if pool.service.expects_task and pool.members:
            self._wake_pacer.release(pool)
        else:
            pool.retry()

    def _expire_idle_flows(self, now_s: float) -> None:
        """Check a few of each service's UDP flows, and close those that have expired."""
        for service in self._services.values():
            for _ in range(_FLOW_CHECKS_PER_SWEEP if len(service.flows) else 0):
                idle_flow = service.flows.find_idle(now_s, self._shared.limits.flow_idle_s)
                if idle_flow is not None:
                    idle_flow.close()

    def _close_idle(self, now_s: float, timeout_s: float) -> None:
        """Close connections whose byte counts have not changed since the previous check, one timeout ago."""
        self._idle_at_s = now_s + timeout_s
        seen, self._seen_bytes = self._seen_bytes, {}
        for connection in list(self._shared.connections):
            total_bytes = connection.total_bytes()
            if seen.get(connection) == total_bytes:
                connection.close()
            else:
                self._seen_bytes[connection] = total_bytes
