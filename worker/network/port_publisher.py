"""The control loop for load-balancing published ports in the kernel (`swarmpyd --publish-driver`).

The userspace load balancer still listens on every port, so it automatically handles whatever the kernel does not: HTTP
and PROXY protocol ports, ports whose connections the autoscaler needs counted, ports with no responding task
(connections wait there), and all ports while the nftables table is missing.

A port that the load balancer cannot bind belongs to another program. DNAT is therefore set up for a port only after the
load balancer has bound it.
"""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from ipaddress import AddressValueError, IPv4Address
from types import MappingProxyType
from typing import Final, Protocol

import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.model.networking.endpoints import (
    AppProtocol,
    EndpointsUpdate,
    PublishMode,
    ServicePort,
    TargetPort,
    backends_for,
)
from swarmpy.model.networking.weights import weighted_cycle
from swarmpy.util.clock import Clock, wait_with_timeout
from swarmpy.worker.dataplane.endpoints import EndpointDiff, EndpointTable
from swarmpy.worker.dataplane.proxy.pool import backend_address
from swarmpy.worker.network.task_liveness import BackendLivenessProber, PortAddress, ProbeFunction

RETRY_DELAY_S: Final = 1.0
MIN_POLL_INTERVAL_S: Final = 0.1
MAX_POLL_INTERVAL_S: Final = 2.0
MAX_DRAIN_WATCH_S: Final = 600.0
"""How long to track the connections of a task that was removed from load balancing.

This covers a drain timeout. The limit is needed because connections to a lost machine may never close.
"""
_log = structlog.get_logger()


@dataclass(frozen=True, order=True, slots=True)
class DnatRoute:
    """A DNAT route: a published port (`entry`), one backend address (`target`), and the task behind it."""

    entry: PortAddress
    target: PortAddress
    task_id: str


class DnatTable(Protocol):
    """Applies changes to the nftables table of published ports."""

    async def set_ports(self, routes: Mapping[PortAddress, tuple[PortAddress, ...]]) -> None:
        """Set the full list of published ports and their backends."""

    async def routes_in_use(self, routes: Iterable[DnatRoute]) -> frozenset[DnatRoute]:
        """Return those of the routes that still have connections."""


class RouteRecord(Protocol):
    """Persists the active DNAT routes across worker restarts (see `records.DnatRouteRecord`)."""

    def read(self) -> frozenset[DnatRoute]: ...
    def write(self, routes: frozenset[DnatRoute]) -> None: ...


class PortPublisher:
    """Keeps this node's DNAT rules for published ports in sync with the cluster's endpoints.

    `applied` is the last endpoints revision that the table reflects. `busy` holds the withdrawn tasks that still have
    forwarded connections.
    """

    def __init__(
        self,
        published_on: Sequence[str],
        clock: Clock,
        probe: ProbeFunction,
        record: RouteRecord,
    ) -> None:
        """Create the control loop.

        Args:
            published_on: the addresses for ports that do not specify one.
            probe: probes which tasks accept connections.
            record: persists the routes, so that a restarted worker can find their connections.
        """
        self._published_on = published_on
        self._clock = clock
        self._wake = asyncio.Event()
        self.liveness = BackendLivenessProber(probe, clock, self._wake.set)
        self._record = record
        self._draining: dict[DnatRoute, float] = {}
        self._installed = record.read()
        self._installed_shares: dict[str, float] = {}
        self._excluded: frozenset[PortAddress] = frozenset()
        self._needs_resync = True
        self._problem = ""
        self.reset(_noop)

    def reset(self, on_applied: Callable[[], None]) -> None:
        """Discard all endpoints, as when joining another cluster. The table is untouched until a complete update.

        Args:
            on_applied: called whenever `applied` or `busy` changes, except from within `apply_update`.
        """
        self._on_applied = on_applied
        self._table = EndpointTable()
        self._known: dict[str, frozenset[DnatRoute]] = {}  # per service, so one change does not recompute thousands
        self._shares: dict[str, dict[str, float]] = {}  # `Backend.canary_weight`, by service and task
        self._is_known = False
        self._bound_revision = 0
        self._since: dict[PortAddress, int] = {}
        self.applied = 0
        self.busy: frozenset[str] = frozenset()

    def apply_update(self, update: EndpointsUpdate) -> None:
        """Accept an update. `applied` advances once it is in effect."""
        self._is_known = self._is_known or update.complete
        self._apply_change(self._table.apply(update) or EndpointDiff())

    def set_unreachable_nodes(self, node_ids: frozenset[str]) -> None:
        """Avoid the tasks on these nodes. Their routes are drained like those of withdrawn tasks."""
        self._apply_change(self._table.set_unreachable_nodes(node_ids))

    def _apply_change(self, change: EndpointDiff) -> None:
        for service_id in change.changed | change.removed:
            self._known[service_id] = service_routes(self._table, service_id, self._published_on)
            if not self._known[service_id]:
                del self._known[service_id]
            backends = self._table.backends(service_id)
            self._shares[service_id] = {
                backend.task_id: backend.canary_weight for backend in backends if backend.canary_weight
            }
            if not self._shares[service_id]:
                del self._shares[service_id]
        self._wake.set()

    def exclude(self, ports: frozenset[PortAddress]) -> None:
        """Exclude these ports from DNAT, because other programs hold them."""
        if ports != self._excluded:
            self._excluded = ports
            self._wake.set()

    def set_bound_revision(self, revision: int) -> None:
        """Allow DNAT for the ports that were published up to this endpoints revision.

        The userspace load balancer has bound each of those ports, or has reported a conflict for it.
        """
        if revision != self._bound_revision:
            self._bound_revision = revision
            self._wake.set()

    def resync(self) -> None:
        """Schedule a full resync after the table was reopened, because another worker may have written it."""
        self._needs_resync = True
        self._wake.set()

    async def run(self, kernel: DnatTable) -> None:
        """Probe tasks and sync the table until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self.liveness.run())
            group.create_task(self._reconcile_loop(kernel))

    async def _reconcile_loop(self, kernel: DnatTable) -> None:
        while True:
            await self._wait_for_work()
            self._wake.clear()
            if self._is_known and not await self._reconcile(kernel):
                await wait_with_timeout(self._clock, RETRY_DELAY_S, self._wake.wait())
                self._wake.set()

    async def _wait_for_work(self) -> None:
        """Wait until something changes or it is time to poll draining connections."""
        if not self._draining:
            await self._wake.wait()
            return
        age_s = self._clock.monotonic() - max(self._draining.values())
        await wait_with_timeout(
            self._clock, min(MAX_POLL_INTERVAL_S, max(MIN_POLL_INTERVAL_S, age_s / 20)), self._wake.wait()
        )

    async def _reconcile(self, kernel: DnatTable) -> bool:
        """Sync the table, then check which removed routes still have connections. Return whether that succeeded."""
        table, revision = self._table, self._table.revision
        known = frozenset[DnatRoute]().union(*self._known.values())
        desired = self._choose(known, revision)
        shares = {task_id: share for by_task in self._shares.values() for task_id, share in by_task.items()}
        try:
            if desired != self._installed or shares != self._installed_shares or self._needs_resync:
                self._record.write(self._installed.union(desired, self._draining))
                await kernel.set_ports(group_by_port(desired, shares))
                self._needs_resync = False
                now_s = self._clock.monotonic()
                self._draining.update(dict.fromkeys(self._installed - desired, now_s))
                self._installed, self._installed_shares = desired, shares
            for route in desired:
                self._draining.pop(route, None)
            connected = await kernel.routes_in_use(self._draining) if self._draining else frozenset[DnatRoute]()
        except SwarmError as error:
            # The network thread already logs UNAVAILABLE errors.
            if error.message != self._problem and error.code is not Code.UNAVAILABLE:
                _log.warning("ports_fall_back_to_load_balancer", why=error.message)
            self._problem = error.message
            self._needs_resync = True
            if not self._installed:  # no routes, so nothing needs withdrawing
                self._report(revision, frozenset())
            return False
        self._problem = ""
        earliest_s = self._clock.monotonic() - MAX_DRAIN_WATCH_S
        self._draining = {
            route: at_s for route, at_s in self._draining.items() if route in connected and at_s > earliest_s
        }
        if table is self._table:
            ready = {route.task_id for route in known}
            self._report(revision, frozenset(route.task_id for route in self._draining if route.task_id not in ready))
        return True

    def _choose(self, known: frozenset[DnatRoute], revision: int) -> frozenset[DnatRoute]:
        """Return the DNAT routes to install.

        A route qualifies if the userspace load balancer has bound its port, and its task passes the probe.
        """
        entries = {route.entry for route in known}
        self._since = {entry: self._since.get(entry, revision) for entry in entries}
        free = {entry for entry in entries - self._excluded if self._since[entry] <= self._bound_revision}
        self.liveness.set_backends(frozenset(route.target for route in known if route.entry in free))
        return frozenset(route for route in known if route.entry in free and route.target in self.liveness.ready)

    def _report(self, revision: int, busy: frozenset[str]) -> None:
        if (revision, busy) != (self.applied, self.busy):
            self.applied, self.busy = revision, busy
            self._on_applied()


def service_routes(table: EndpointTable, service_id: str, published_on: Sequence[str]) -> frozenset[DnatRoute]:
    """Return a service's possible DNAT routes, each from a published port to a task that serves the port.

    Only IPv4 ingress ports that do not need the userspace load balancer get routes.
    """
    service = table.services.get(service_id)
    found: set[DnatRoute] = set()
    for port in filter(_is_plain, () if service is None or service.counts_connections else service.ports):
        addresses = filter(_is_ipv4, [port.address] if port.address else published_on)
        entries = [PortAddress(address, port.published, port.transport) for address in addresses]
        for backend in backends_for(table.backends(service_id), TargetPort(port.target, port.transport)):
            target = backend_address(backend, port.target, port.transport)
            if target is not None and _is_ipv4(target[0]):
                found.update(
                    DnatRoute(entry, PortAddress(*target, port.transport), backend.task_id) for entry in entries
                )
    return frozenset(found)


def group_by_port(
    found: Iterable[DnatRoute], canary_shares: Mapping[str, float] = MappingProxyType({})
) -> dict[PortAddress, tuple[PortAddress, ...]]:
    """Return each published port's backends in round-robin order, repeated according to their weights.

    `canary_shares` has the share of the traffic for each weighted canary, by task ID.
    """
    ports: defaultdict[PortAddress, list[tuple[PortAddress, float]]] = defaultdict(list)
    for route in sorted(found):
        ports[route.entry].append((route.target, canary_shares.get(route.task_id, 0.0)))
    return {entry: tuple(weighted_cycle(targets)) for entry, targets in ports.items()}


def _is_plain(port: ServicePort) -> bool:
    return (
        bool(port.published)
        and port.mode is PublishMode.INGRESS
        and port.app_protocol is AppProtocol.TCP
        and not port.proxy_protocol
    )


def _is_ipv4(address: str) -> bool:
    try:
        IPv4Address(address)
    except AddressValueError:
        return False
    return True


def _noop() -> None:
    """Do nothing. This is the default `on_applied` callback until the node joins a cluster."""
