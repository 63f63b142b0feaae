"""The core of the data plane: one endpoint table, which drives DNS, the load balancer, listeners and persistence.

Single-threaded. When `apply` returns, the update is in effect everywhere except in the listeners, which are reconciled
right afterwards.
"""

from __future__ import annotations

import asyncio
import random
import resource
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, Protocol

import structlog

from swarmpy.errors import SwarmError
from swarmpy.model.networking.endpoints import EndpointsUpdate
from swarmpy.model.reports.stats_report import Traffic
from swarmpy.model.reports.version_counts import VersionCounts
from swarmpy.util.clock import Clock, until_tick_s
from swarmpy.worker.dataplane import store, vip
from swarmpy.worker.dataplane.dns.forwarder import PORT, Forwarder
from swarmpy.worker.dataplane.dns.resolvers import HostDnsServers
from swarmpy.worker.dataplane.dns.server import DnsServer
from swarmpy.worker.dataplane.dns.task_manager import NetworkNamespaceAccess, TaskDnsManager
from swarmpy.worker.dataplane.dns.zone import Zone
from swarmpy.worker.dataplane.endpoints import EndpointDiff, EndpointTable
from swarmpy.worker.dataplane.listeners import ListenerManager, ListenerRegistry, ListenerSpecs, desired_listeners
from swarmpy.worker.dataplane.port_access import NodeRows
from swarmpy.worker.dataplane.protocol import (
    Applied,
    Configure,
    Counters,
    Hello,
    PortCleared,
    PortProblem,
    TaskGone,
    TaskNamespace,
    Tasks,
    ToWorker,
    TrafficCounts,
    VersionTraffic,
)
from swarmpy.worker.dataplane.proxy.api import TrafficCounterRow
from swarmpy.worker.dataplane.sockets import Port, SocketProvider
from swarmpy.worker.dataplane.task_ports import BackendRegistry, TaskPortForwarder
from swarmpy.worker.dataplane.vip_ports import VipPortManager

CLAIM_RETRY_S: Final = 5.0
NO_VIPS: Final = Port("tcp", "127.0.0.0", 0)
"""Placeholder port for reporting that no loopback /16 could be claimed for VIPs."""
log = structlog.get_logger()

LAG_PERIOD_S: Final = 1.0


class DataPlaneBalancer(ListenerRegistry, BackendRegistry, Protocol):
    """The load balancer interface that the data plane uses (see `swarmpy.worker.dataplane.proxy`)."""

    def resend_requests(self, task_ids: frozenset[str]) -> None: ...

    def busy(self) -> frozenset[str]: ...

    def counters(self) -> list[TrafficCounterRow]: ...

    def take_traffic(self) -> list[Traffic]: ...

    def take_version_counts(self) -> tuple[VersionCounts, ...]: ...

    async def drain(self) -> None: ...

    async def close(self) -> None: ...


class EventLoopLagMeter:
    """Measures event loop lag: how late a periodic sleep wakes up.

    Measuring starts with the first call of `pop_max_s`.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._max_s = 0.0
        self._was_read = asyncio.Event()

    def pop_max_s(self) -> float:
        """Return the maximum event loop lag since the last call, in seconds."""
        self._was_read.set()
        greatest, self._max_s = self._max_s, 0.0
        return greatest

    async def run(self) -> None:
        """Measure the event loop's lag until cancelled. Measuring starts with the first call to `pop_max_s`."""
        await self._was_read.wait()
        while True:
            delay_s = until_tick_s(self._clock, LAG_PERIOD_S)
            due_s = self._clock.monotonic() + delay_s
            await self._clock.sleep(delay_s)
            late_s = max(0.0, self._clock.monotonic() - due_s)
            self._max_s = max(self._max_s, late_s)


class DataPlane:
    """A node's DNS server and load balancer, driven by endpoint updates. `run` is the main loop.

    Args:
        directory: the directory in which the last known endpoints are saved.
        published_on: the bind addresses for published ports that do not specify one.
        dns_ports: ports to try for DNS, in order.
        rng: a source of unpredictable random numbers.
        resolv_conf: lists the host's upstream DNS servers.
        on_message: called with each message for the worker. It must only queue the message.
        public_address: for a published port that cannot be bound on all addresses; empty means the data address.
    """

    def __init__(
        self,
        *,
        directory: Path,
        data_address: str,
        published_on: Sequence[str],
        dns_ports: tuple[int, ...],
        clock: Clock,
        sockets: SocketProvider,
        balancer: DataPlaneBalancer,
        namespaces: NetworkNamespaceAccess,
        rng: random.Random,
        resolv_conf: Path,
        on_message: Callable[[ToWorker], None],
        public_address: str = "",
        nodes: NodeRows | None = None,
    ) -> None:
        self._path = directory / "endpoints.msgpack"
        self._data_address = data_address
        self._published_on = published_on
        self._clock = clock
        self._sockets = sockets
        self._balancer = balancer
        self._send = on_message
        self._store = store.EndpointStore(self._path, clock=clock, snapshot=self._snapshot)
        self._table, self._nodes = EndpointTable(), nodes or NodeRows()
        self._vips = VipPortManager(self._table, sockets, lambda: self._zone.vip_prefix, self._on_vip_requested)
        self._zone: Zone = Zone(self._table, server_address=data_address, name_target=self._vips.name_target)
        self._dns = DnsServer(
            self._zone,
            clock=clock,
            sockets=sockets,
            address=data_address,
            ports=dns_ports,
            on_bound=self._send_hello,
            on_problem=self._report_problem,
            on_cleared=self._clear_problem,
            vips=self._vips,
        )
        self._forwarder = Forwarder(clock=clock, rng=rng)
        resolvers = HostDnsServers(resolv_conf, clock=clock, is_own=self._is_own_name_server)
        self._tasks = self._make_task_servers(resolvers, namespaces)
        self._task_ports = TaskPortForwarder(balancer, data_address)
        self._listeners = ListenerManager(
            clock=clock,
            sockets=sockets,
            data_address=public_address or data_address,
            balancer=balancer,
            vips=self._vips,
            wanted=self._desired_listeners,
            on_problem=self._report_problem,
            on_cleared=self._clear_problem,
            on_followed=lambda: self._send(self.applied()),
        )
        self._lag = EventLoopLagMeter(clock)
        self._problems: dict[Port, PortProblem] = {}
        self._node_id = self._cluster_id = self._saved_vip_prefix = ""
        self._node_id_known = asyncio.Event()

    def _make_task_servers(self, resolvers: HostDnsServers, namespaces: NetworkNamespaceAccess) -> TaskDnsManager:
        return TaskDnsManager(
            self._zone,
            clock=self._clock,
            forwarder=self._forwarder,
            resolvers=resolvers,
            namespaces=namespaces,
            sockets=self._sockets,
            on_served=self._send,
            on_lost=self._tasks_changed,
        )

    def restore(self) -> None:
        """Restore the state saved by the previous data plane process, if any."""
        saved = store.load(self._path)
        self._cluster_id = saved.cluster_id
        self._saved_vip_prefix = saved.vip_prefix
        self._update(saved.endpoints)
        self._vips.requested.update(self._table.services if saved.asked is None else saved.asked)
        self._set_node(saved.node_id)
        self._tasks.serve(saved.tasks)
        self._task_ports.sync(saved.tasks)

    async def listen(self) -> None:
        """Bind the ports in the state saved by the previous data plane process, including the ports on VIPs.

        Afterwards, `problems` lists the ports that another program has taken.
        """
        if self._node_id:
            self._zone.vip_prefix = await self._claim()
        await self._listeners.reconcile()

    async def run(self) -> None:
        """Serve until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._claim_vips())
            group.create_task(self._listeners.run())
            group.create_task(self._dns.run())
            group.create_task(self._forwarder.run())
            group.create_task(self._tasks.run())
            group.create_task(self._store.run())
            group.create_task(self._lag.run())
            group.create_task(self._sockets.watch())

    async def close(self) -> None:
        """Shut down gracefully: drain HTTP clients, stop accepting, give connections time to finish, and save state.

        DNS is served until the connections have ended. Ports keep accepting during the drain, because otherwise new
        connections would have to wait that long for the next process.
        """
        try:
            await self._sockets.sync_supervisor()
            await self._balancer.drain()
            await self._listeners.stop()
            await self._balancer.close()
            await self._store.flush()
        finally:
            await self._tasks.close()
            await self._dns.close()

    def configure(self, message: Configure) -> None:
        """Set the node and cluster IDs. If the cluster ID changed, drop all endpoints.

        The nodes that the previous worker reported as unreachable are forgotten, because the new worker may never
        report them as reachable again.
        """
        self.set_unreachable_nodes(frozenset())
        if message.cluster_id != self._cluster_id:
            if self._cluster_id:
                log.warning("endpoints_dropped_for_new_cluster", was=self._cluster_id)
            self._cluster_id = message.cluster_id
            self._update(EndpointsUpdate(revision=0, complete=True))
            self._store.changed()
        if message.node_id != self._node_id:
            self._store.changed()
        self._set_node(message.node_id)

    def apply(self, update: EndpointsUpdate) -> None:
        """Apply an endpoints update. Stale updates are ignored."""
        if self._update(update):
            self._store.changed()

    def set_unreachable_nodes(self, node_ids: frozenset[str], blocked_overlays: frozenset[str] = frozenset()) -> None:
        """Avoid the tasks on nodes that this node cannot reach.

        The nodes in `node_ids` are avoided for all clients; those in `blocked_overlays` only on overlay networks.
        Neither set is saved to disk.
        """
        self._apply_change(self._table.set_unreachable_nodes(node_ids, blocked_overlays))

    def update_task_dns(self, message: TaskNamespace | Tasks | TaskGone) -> None:
        """Start or stop serving DNS in task namespaces. Each namespace to serve is acknowledged with `TaskServed`."""
        match message:
            case TaskNamespace():
                self._tasks.serve((message,))
            case Tasks(tasks=tasks):
                self._tasks.replace(tasks)
            case TaskGone(task_id=task_id):
                self._tasks.erase(task_id)
        self._tasks_changed()

    def _tasks_changed(self) -> None:
        if self._task_ports.sync(self._tasks.registered):
            self._listeners.changed()
        self._store.changed()

    def hello(self) -> Hello:
        return Hello(
            dns_address=self._data_address,
            dns_port=self._dns.port,
            vip_prefix=self._zone.vip_prefix,
            cluster_id=self._cluster_id,
            revision=self._table.revision,
        )

    def applied(self) -> Applied:
        busy = tuple(sorted(self._balancer.busy()))
        return Applied(revision=self._table.revision, busy=busy, opening=self._listeners.is_behind)

    def problems(self) -> tuple[PortProblem, ...]:
        return tuple(self._problems.values())

    def counters(self) -> Counters:
        """Return the counters, and reset the maximum event loop lag."""
        names = Counter(self._dns.counters())
        names.update(self._tasks.counters())
        return Counters(
            dns=dict(names),
            balancer=tuple(self._balancer.counters()),
            loop_lag_max_s=self._lag.pop_max_s(),
            loop_lag_total_s=0.0,
            rss_bytes=resident_bytes(),
        )

    def take_traffic(self) -> TrafficCounts:
        return TrafficCounts(rows=tuple(self._balancer.take_traffic()))

    def take_version_counts(self) -> VersionTraffic:
        return VersionTraffic(rows=self._balancer.take_version_counts())

    def _update(self, update: EndpointsUpdate) -> bool:
        change = self._table.apply(update)
        if change is None:
            log.warning("stale_endpoints_update_ignored", revision=update.revision, applied=self._table.revision)
            return False
        self._nodes.apply(update)
        self._apply_change(change)
        return True

    def _apply_change(self, change: EndpointDiff) -> None:
        if change:
            tokens = self._zone.apply(change)
            self._dns.drop(tokens)
            self._tasks.changed(tokens, change.moves.tasks, networks=bool(change.moves.networks))
        if change.affects_services:
            self._balancer.apply(
                {s: self._table.services[s] for s in change.changed},
                {s: self._table.backends(s) for s in change.changed},
            )
            if avoided := frozenset(backend.task_id for s in change.changed for backend in self._table.avoided(s)):
                self._balancer.resend_requests(avoided)
            for service_id in change.removed:
                self._balancer.remove_service(service_id)
            self._vips.forget(change.removed)
            if change.redefined or change.removed or self._vips.depends_on(change.changed):
                self._listeners.changed()

    def _desired_listeners(self) -> ListenerSpecs:
        of_services = desired_listeners(
            self._table.services.values(),
            published_on=self._published_on,
            vip_prefix=self._zone.vip_prefix,
            has_vip=self._vips.needs_listeners,
        )
        return {**self._task_ports.desired_listeners(), **of_services}

    def _on_vip_requested(self) -> None:
        self._listeners.changed()
        self._store.changed()

    def _snapshot(self) -> store.SavedDataPlaneState:
        return store.SavedDataPlaneState(
            endpoints=self._nodes.added_to(self._table.snapshot()),
            node_id=self._node_id,
            cluster_id=self._cluster_id,
            vip_prefix=self._zone.vip_prefix or self._saved_vip_prefix,
            tasks=self._tasks.registered,
            asked=tuple(sorted(self._vips.requested)),
        )

    def _set_node(self, node_id: str) -> None:
        self._node_id = node_id
        if node_id != self._zone.node_id:
            self._zone.node_id = node_id
            self._tasks.clear()
        if node_id:
            self._node_id_known.set()

    async def _claim_vips(self) -> None:
        """Claim a loopback /16 for VIPs once the node ID is known."""
        await self._node_id_known.wait()
        while not self._zone.vip_prefix:
            self._zone.vip_prefix = await self._claim()
            if not self._zone.vip_prefix:
                await self._clock.sleep(CLAIM_RETRY_S)
        self._clear_problem(NO_VIPS)
        self._dns.clear()
        self._listeners.changed()
        self._store.changed()
        self._send_hello()

    async def _claim(self) -> str:
        message = (
            "all loopback /16 ranges for VIPs are in use; until one is free, service names resolve to node addresses"
        )
        try:
            prefix = await vip.claim(self._sockets, self._node_id, self._saved_vip_prefix)
        except SwarmError as error:
            prefix, message = "", error.message
        if not prefix and NO_VIPS not in self._problems:
            log.error("vip_range_unavailable", error=message)
            self._report_problem(NO_VIPS, message)
        return prefix

    def _is_own_name_server(self, address: str) -> bool:
        return address == self._data_address and self._dns.port == PORT

    def _send_hello(self) -> None:
        self._send(self.hello())
        for problem in self.problems():
            self._send(problem)

    def _report_problem(self, port: Port, message: str) -> None:
        problem = PortProblem(transport=port.transport, address=port.address, port=port.port, message=message)
        self._problems[port] = problem
        self._send(problem)

    def _clear_problem(self, port: Port) -> None:
        if self._problems.pop(port, None) is not None:
            self._send(PortCleared(transport=port.transport, address=port.address, port=port.port))


def resident_bytes() -> int:
    """Return this process's resident set size (RSS)."""
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    return pages * resource.getpagesize()
