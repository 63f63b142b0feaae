"""The control loop that keeps HAProxy in sync with the cluster's routes, certificates and endpoints."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import msgspec
import structlog

from swarmpy.api.v1 import edge_pb2
from swarmpy.errors import Code, SwarmError
from swarmpy.model.cluster.activities import Activity
from swarmpy.model.networking.endpoints import WILDCARD_ADDRESS, EndpointsUpdate, PublishMode, Transport
from swarmpy.model.reports.stats_report import RouteSample, Traffic
from swarmpy.model.reports.version_counts import VersionCounts
from swarmpy.util.background_writer import BackgroundWriter
from swarmpy.util.clock import Clock, until_tick_s, wait_with_timeout
from swarmpy.util.files import write_atomic
from swarmpy.worker.concurrency.activities import attempt
from swarmpy.worker.dataplane.endpoints import EndpointDiff, EndpointTable
from swarmpy.worker.edge.action_sockets import PasswordChecker, listen_for_wake_requests
from swarmpy.worker.edge.admission import ADMISSION_MAPS, LocalSourceReader, desired_admission, plan_admission
from swarmpy.worker.edge.config import COUNTER_TABLES
from swarmpy.worker.edge.handover import Snapshot
from swarmpy.worker.edge.health import RouteHealthCheck
from swarmpy.worker.edge.maps import build_table, has_loaded_routes
from swarmpy.worker.edge.plan import (
    HaproxyContents,
    Server,
    Source,
    desired_contents,
    plan_commands,
    ready_ports,
    with_removed_routes,
)
from swarmpy.worker.edge.predecessors import Predecessors
from swarmpy.worker.edge.process import HaproxyProcess, ProcessSettings, Publisher
from swarmpy.worker.edge.runtime_api import Certificate, RuntimeApi, ServerStats
from swarmpy.worker.edge.stalled_requests import retry_stalled_requests
from swarmpy.worker.edge.state import EMPTY, EdgeState, apply_update, load_state, short_digest
from swarmpy.worker.edge.traffic import RouteTraffic, route_counts_between, traffic_between
from swarmpy.worker.edge.versions import ResponseCounts, VersionCounter
from swarmpy.worker.machine.routes import watch_changes

log = structlog.get_logger()

IDLE_POLL_S: Final = 1.0
BUSY_POLL_S: Final = 0.1
START_TIMEOUT_S: Final = 5.0
"""How long HAProxy may be unavailable before a problem is reported and endpoint updates stop waiting for HAProxy."""
SLOW_START_S: Final = 30.0
"""How long HAProxy may take to start, as on a busy machine that is booting, before that is reported as a problem."""
SOCKET_RETRY_S: Final = 60.0
REPLACE_RETRY_S: Final = 60.0
ROUTE_REMOVAL_GRACE_S: Final = 0.25
"""How long requests that already matched a removed route get to reach its tasks. Other changes wait meanwhile."""
DELETE_AFTER_S: Final = 60.0
"""How long an unused HAProxy server is kept.

A request that is between two retries still refers to its server, but is missing from the server's counters.
"""


class _Reading(NamedTuple):
    at_s: float
    stats: dict[Server, ServerStats]


class _FailedReplacement(NamedTuple):
    settings: ProcessSettings
    retry_at_s: float
    problem: str


class EdgeController:
    """Serves routes on this node. HAProxy holds the actual state, so either process can restart without the other.

    `applied` is the endpoints revision in effect, and `busy` holds the withdrawn tasks with requests in flight.
    `status` is the revision of the routes in effect, with any problems; `on_status` is called when it changes.

    Args:
        state_path: the file for the routes and certificates; None if another controller stores them.
        saved_endpoints: returns the last endpoints on disk, for a start without managers.
        on_client_waiting: called with the ID of a service that expects a task, every second while requests wait for it.
        source: returns the source address for new servers.
        read_local_sources: returns this machine's own networks, which the PROXY protocol ports refuse. It is set only
            for the HAProxy that serves those ports.
    """

    def __init__(
        self,
        process: HaproxyProcess,
        api: RuntimeApi,
        state_path: Path | None,
        saved_endpoints: Callable[[], EndpointsUpdate],
        on_status: Callable[[], None],
        clock: Clock,
        on_client_waiting: Callable[[str], None],
        source: Callable[[], Source],
        read_local_sources: LocalSourceReader | None = None,
    ) -> None:
        self._source, self._read_local_sources = source, read_local_sources
        self._process, self._api, self._clock = process, api, clock
        self._state_path = state_path
        self._saved_endpoints = saved_endpoints
        self._on_status = on_status
        self._on_client_waiting = on_client_waiting
        self._wake = asyncio.Event()
        # The routes and certificates. While they are unknown (None), HAProxy is not reconfigured.
        self._writer = BackgroundWriter()
        self._state = self._saved = None if state_path is None else load_state(state_path)
        self._revision = 0
        self._table = build_table(self._state or EMPTY)
        self._predecessors = Predecessors(process.supervisor)
        self._failed_replacement: _FailedReplacement | None = None
        self._endpoints = EndpointTable()
        self._has_endpoints = False
        self._unresponsive: frozenset[tuple[str, int]] = frozenset()
        self._on_applied: Callable[[], None] | None = None
        self._contents: HaproxyContents | None = None  # None: it must be read from HAProxy
        self._is_stale = True
        self._loaded: EdgeState | None = None  # the state that HAProxy got last
        self._certificates: set[str] = set()
        self._certificate_texts: dict[str, Certificate] = {}  # by name, for a successor
        self._rejected: dict[str, str] = {}  # the problem with each certificate that HAProxy refused, by name
        self._idle_since_s: dict[Server, float] = {}
        self._available_s = clock.monotonic()
        self._is_starting = True  # HAProxy has not responded since it was configured
        self._traffic_reading: _Reading | None = None  # the last reading of the counters by `take_traffic`
        self._route_reading: _Reading | None = None  # the last reading that `take_route_sample` used
        self._versions = VersionCounter()
        self._health = RouteHealthCheck(source, clock, self._wake.set)
        self.applied = 0
        self.busy: frozenset[str] = frozenset()
        self.status: tuple[int, tuple[str, ...]] = (0, ())

    @property
    def state(self) -> EdgeState | None:
        """The routes and certificates to serve. None if there is no copy on disk and the leader has not sent them."""
        return self._state

    def status_message(self) -> edge_pb2.EdgeStatus:
        """Return `status` as it is sent to the leader."""
        revision, problems = self.status
        message = edge_pb2.EdgeStatus(revision=revision, problems=problems, closed_ports=self._process.closed_ports)
        try:
            message.addresses.extend(self._process.outside_addresses())
        except OSError as error:  # not fatal: only `swarmpy route explain` needs the addresses
            log.warning("route_addresses_unknown", error=str(error))
        return message

    def put(self, update: edge_pb2.EdgeUpdate) -> None:
        """Accept an update of the routes and certificates."""
        self.set_state(apply_update(self._state or EMPTY, update), update.revision)

    def set_state(self, new: EdgeState, revision: int) -> None:
        old = self._state or EMPTY
        if msgspec.structs.replace(new, certificates=old.certificates) != old:
            self._table = build_table(new)
        self._state, self._revision = new, revision
        self._is_stale = True
        self._wake.set()

    def on_session_start(self) -> None:
        """Forget the revision of the routes, which has no meaning in a new session."""
        self._revision, self.status = 0, (0, self.status[1])

    def reset(self, on_applied: Callable[[], None]) -> None:
        """Mark the endpoints as unknown until the next complete update.

        `on_applied` is called whenever `applied` or `busy` changes.
        """
        self._on_applied, self._has_endpoints, self.applied = on_applied, False, 0

    def apply_update(self, update: EndpointsUpdate) -> None:
        """Accept an update of the endpoints. `applied` advances once it is in effect."""
        self._is_stale |= update.complete
        self._has_endpoints |= update.complete
        self._apply_change(self._endpoints.apply(update) or EndpointDiff())

    def set_unreachable_nodes(self, node_ids: frozenset[str]) -> None:
        """Avoid the tasks on these nodes, and retry elsewhere the requests that wait for them."""
        self._apply_change(self._endpoints.set_unreachable_nodes(node_ids))

    def _apply_change(self, change: EndpointDiff) -> None:
        touched = change.changed | change.removed
        self._is_stale |= any(route.service_id in touched for route in self._table.routes.values())
        self._wake.set()

    def set_unresponsive(self, ports: frozenset[tuple[str, int]]) -> None:
        """Set the addresses and ports of the unresponsive tasks: their nodes are down, and they fail their probes.

        These tasks get neither requests nor retries, even if their route has no other task.
        """
        self._unresponsive, self._is_stale = ports, True
        self._wake.set()

    async def _read_stats(self) -> dict[Server, ServerStats] | None:
        """Return HAProxy's counters, or None if it is not running."""
        if self._contents is None:
            return None
        try:
            return await self._api.read_stats()
        except SwarmError as error:
            log.warning("haproxy_stats_unavailable", error=error.message)
            return None

    async def take_traffic(self) -> tuple[Traffic, ...] | None:
        """Return the traffic since the previous call, or None if HAProxy runs but its counters cannot be read."""
        if (stats := await self._read_stats()) is None:
            return () if self._contents is None else None
        before, self._traffic_reading = self._traffic_reading, _Reading(self._clock.monotonic(), stats)
        old = self._predecessors.active  # a service with open WebSockets is in use, whichever process has them
        busy = {server: stats.get(server, ServerStats()) for server in old}
        busy = {server: counters._replace(active=counters.active + old[server]) for server, counters in busy.items()}
        return traffic_between(stats if before is None else before.stats, stats | busy)

    async def take_route_sample(self) -> RouteSample | None:
        """Return the responses by route since the previous call, or None if they are unknown.

        This reuses the HAProxy counters that `take_traffic` last read, because reading them is slow with many routes.
        """
        before, now = self._route_reading, self._traffic_reading
        self._route_reading = now
        if before is None or now is None or now is before:
            return None
        addresses = {route_id: route.spec.address for route_id, route in self._table.routes.items()}
        return RouteSample(now.at_s - before.at_s, route_counts_between(before.stats, now.stats, addresses))

    async def take_version_counts(self) -> tuple[VersionCounts, ...]:
        """Return the request counts by version since the previous call.

        Only services whose rollout is being checked against error or latency limits are counted.
        """
        service_ids = {route.service_id for route in self._table.routes.values()}
        tasks = {
            backend.task_id: backend
            for key in service_ids
            for backend in self._endpoints.backends(key)
            if backend.analyzed_version
        }
        servers = self._contents.servers if self._contents is not None else {}
        backends = {server: tasks[server.task_id] for server in servers if server.task_id in tasks}
        try:
            stats = await self._api.read_stats({server.backend for server in backends})
            counts = ResponseCounts(*[await self._api.read_counters(name) if stats else {} for name in COUNTER_TABLES])
        except SwarmError as error:
            log.warning("haproxy_stats_unavailable", error=error.message)
            return ()
        return self._versions.take(backends, stats, counts, self._clock.monotonic())

    async def read_route_traffic(self) -> list[RouteTraffic]:
        """Return the counters of the current routes' tasks."""
        stats, routes = await self._read_stats() or {}, self._table.routes
        return [
            RouteTraffic(routes[server.route_id].spec.address, server.service_id, server.task_id, counters)
            for server, counters in stats.items()
            if server.route_id in routes
        ]

    async def run(self) -> None:
        """Reconcile until cancelled. HAProxy keeps serving afterwards."""
        passwords, process = PasswordChecker(self._find_htpasswd), self._process
        async with contextlib.AsyncExitStack() as stack:
            stack.callback(self._predecessors.close)
            group = await stack.enter_async_context(asyncio.TaskGroup())
            group.create_task(self._health.run())
            if self._read_local_sources is not None:
                group.create_task(self._follow_local_sources())
            group.create_task(self._serve_socket(process.auth_socket, passwords.listen))
            group.create_task(
                self._serve_socket(
                    process.wake_socket, partial(listen_for_wake_requests, on_request=self._on_client_waiting)
                )
            )
            while True:
                self._wake.clear()
                with attempt(Activity.HOST_CHECKS, "routes"):
                    await self._run_pass()
                is_starting = self._contents is None and self._process.is_listening and not self.status[1]
                delay_s = BUSY_POLL_S if self.busy or is_starting else until_tick_s(self._clock, IDLE_POLL_S)
                await wait_with_timeout(self._clock, delay_s, self._wake.wait())

    async def _follow_local_sources(self) -> None:
        """Trigger a reconcile pass whenever the kernel's routing table changes.

        This bars a new container's address from the PROXY protocol ports before the container's program starts.
        """
        async for _ in watch_changes(self._clock, settle_s=0.0):
            self._wake.set()

    def _find_htpasswd(self, digest: str) -> str:
        loaded = self._loaded or EMPTY  # HAProxy asks about the previous routes until a change is complete
        texts = {route.htpasswd for route in (*self._table.routes.values(), *loaded.routes.values())}
        return next((text for text in texts if short_digest(text) == digest), "")

    async def _serve_socket(self, path: Path, listen: Callable[[Path], Awaitable[asyncio.Server]]) -> None:
        """Serve one of the sockets that HAProxy's Lua actions connect to."""
        while True:
            try:
                self._process.create_directories()
                async with await listen(path) as server:
                    await server.serve_forever()
            except (OSError, SwarmError) as error:  # the disk may be full
                log.error("haproxy_socket_failed", socket=path.name, error=str(error))
                await self._clock.sleep(SOCKET_RETRY_S)

    async def _run_pass(self) -> None:
        state, revision = self._state, self._revision
        endpoints_revision = self._endpoints.revision if self._has_endpoints else 0
        problems, busy = list(self._table.problems), frozenset[str]()
        if state is not None:
            problems += await self._configure(state)
        try:
            if state is not None and self._process.is_listening:
                contents = await self._reconcile()
                await self._sync_admission(state)
                if await self._replace(contents):
                    contents = await self._reconcile()
                await self._predecessors.poll()
                busy = await self._drain(contents)
                problems += [self._failed_replacement.problem] if self._failed_replacement else []
                problems += self._rejected.values()
            else:
                self._contents = None
                self._health.set_ports(())
            self._available_s, self._is_starting = self._clock.monotonic(), False
        except SwarmError as error:
            self._contents = None
            if (unavailable_s := self._clock.monotonic() - self._available_s) < START_TIMEOUT_S:
                return
            if self._is_starting and error.code is Code.UNAVAILABLE and unavailable_s < SLOW_START_S:
                revision = 0  # no routes are in effect yet
            else:
                problems.append(f"{error.message}; swarmpyd's log has HAProxy's output")
                problems += await self._restart_if_due()
        if (endpoints_revision, busy) != (self.applied, self.busy) and self._on_applied is not None:
            self.applied, self.busy = endpoints_revision, busy
            self._on_applied()
        problems += await self._save(state)
        is_pending = revision != self._revision or (self._contents is not None and self._loaded is not state)
        self._set_status(self.status[0] if is_pending else revision, tuple(problems))

    async def _configure(self, state: EdgeState) -> list[str]:
        """Have HAProxy run on the right ports, or stop it if there are no routes. Return the problems."""
        before = self._process.configured
        try:
            problems = await self._process.configure(state.settings if state.routes else None, self._publishers(state))
        except SwarmError as error:
            return [f"cannot start or stop HAProxy: {error.message}"]
        if self._process.configured != before:
            self._available_s, self._is_starting = self._clock.monotonic(), True
        return problems

    async def _replace(self, contents: HaproxyContents) -> bool:
        """Hand over to a new HAProxy with a copy of `contents`, if that is due. Return whether it was done."""
        process, failed = self._process, self._failed_replacement
        if (settings := process.replacement) is None:
            self._failed_replacement = None
            return False
        if (
            failed
            and failed.settings == settings
            and self._clock.monotonic() < failed.retry_at_s
            and not process.is_requested
        ):
            return False
        names = ADMISSION_MAPS if self._read_local_sources is not None else ()  # only for the PROXY protocol
        admission = {name: await self._api.read_map(name) for name in names}
        known = self._certificate_texts | _wanted_certificates(self._state or EMPTY)
        certificates = {name: known[name] for name in self._certificates if name in known}
        try:
            pid, api = await process.replace(settings, Snapshot(contents, admission, certificates, self._source()))
        except SwarmError as error:
            problem = f"{error.message}; swarmpyd's log has HAProxy's output"
            self._failed_replacement = _FailedReplacement(settings, self._clock.monotonic() + REPLACE_RETRY_S, problem)
            return False
        log.info("haproxy_replaced", old_pid=pid)
        self._predecessors.add(pid, api)
        self._contents = self._failed_replacement = None
        self._traffic_reading = self._route_reading = _Reading(self._clock.monotonic(), {})  # the counters start again
        return True

    async def _restart_if_due(self) -> list[str]:
        """Restart an HAProxy that should be replaced, but does not respond. Return the problems."""
        try:
            if (settings := self._process.replacement) is not None:
                await self._process.restart(settings)
                self._available_s, self._is_starting = self._clock.monotonic(), True
        except SwarmError as error:
            return [f"cannot restart HAProxy: {error.message}"]
        return []

    def _publishers(self, state: EdgeState) -> list[Publisher]:
        """Return the services that publish, on this node, a port that HAProxy needs for routes."""
        publishers, ports, own_address = [], state.settings.ports, self._source().data_addr
        for service in self._endpoints.services.values() if state.routes else ():
            for port in (port for port in service.ports if port.published in ports and port.transport is Transport.TCP):
                if port.mode is PublishMode.INGRESS:
                    publishers.append(Publisher(service.name, port.published))
                elif any(backend.address == own_address for backend in self._endpoints.backends(service.service_id)):
                    publishers.append(Publisher(service.name, port.published, port.address in ("", WILDCARD_ADDRESS)))
        return publishers

    def _set_status(self, revision: int, problems: tuple[str, ...]) -> None:
        for problem in set(problems) - set(self.status[1]):
            log.warning("route_problem", problem=problem)
        if (revision, problems) != self.status:
            self.status = (revision, problems)
            self._on_status()

    async def _reconcile(self) -> HaproxyContents:
        """Bring HAProxy up to date, and return its contents."""
        current = self._contents
        if current is None or not has_loaded_routes(await self._api.read_map("settings")):  # HAProxy may have restarted
            current, self._certificates = await self._api.read_contents(), await self._api.read_certificates()
            self._is_stale = True
            if current.is_loaded and not self._has_endpoints:
                self._health.set_ports(current.ports_in_use())
        # Until a manager has sent endpoints, leave a loaded HAProxy alone: its contents are newer than the saved state.
        if self._is_stale and (self._has_endpoints or not current.is_loaded):
            self._is_stale = False
            state, table, endpoints = self._state or EMPTY, self._table, self._endpoints
            if not self._has_endpoints:
                endpoints = EndpointTable()
                endpoints.apply(await asyncio.to_thread(self._saved_endpoints))
            expecting_task = {key for key, service in endpoints.services.items() if service.expects_task}
            with_primary = {key for key, service in endpoints.services.items() if service.has_primary}
            desired = desired_contents(
                table, endpoints.backends, current, expecting_task, self._unresponsive, with_primary
            )
            desired = desired.with_health(is_cut_off=current.is_cut_off)
            self._health.set_ports(ready_ports(table, endpoints.backends))
            # Load the certificates first, because the node's health check passes as soon as the maps are loaded.
            await self._sync_certificates(state)
            await self._sync_contents(current, desired)
            if former := [server for server in _newly_disabled(current, desired) if server.service_id in with_primary]:
                await self._api.execute(("shutdown", "sessions", "server", server.path) for server in former)
            if avoided := _newly_avoided(current, desired, endpoints):
                await retry_stalled_requests(self._api, avoided)
            current, self._loaded = desired, state
        if (is_cut_off := self._health.is_cut_off) is not None and is_cut_off != current.is_cut_off:
            before, current = current, current.with_health(is_cut_off=is_cut_off)
            await self._sync_contents(before, current)
        self._contents = current
        return current

    async def _sync_admission(self, state: EdgeState) -> None:
        """Update HAProxy's lists of the addresses that may send a PROXY protocol header.

        The lists do not depend on service endpoints, so this works even while no manager is reachable.
        """
        if self._read_local_sources is None:
            return
        try:
            desired = desired_admission(state, await asyncio.to_thread(self._read_local_sources))
        except OSError as error:
            raise SwarmError(Code.UNAVAILABLE, f"cannot read the machine's addresses and routes: {error}") from error
        current = {name: (await self._api.read_map(name)).keys() for name in ADMISSION_MAPS}
        await self._api.execute(plan_admission(current, desired))

    async def _sync_contents(self, current: HaproxyContents, desired: HaproxyContents) -> None:
        if (interim := with_removed_routes(current, desired)) is not None:
            await self._api.execute(plan_commands(current, interim, self._source()))
            await self._clock.sleep(ROUTE_REMOVAL_GRACE_S)
            current = interim
        await self._api.execute(plan_commands(current, desired, self._source()))

    async def _sync_certificates(self, state: EdgeState) -> None:
        """Add new certificates before removing old ones, so that a renewed host always has one."""
        wanted = _wanted_certificates(state)
        self._rejected = {name: problem for name, problem in self._rejected.items() if name in wanted}
        for name in wanted.keys() - self._certificates - self._rejected.keys():
            host = wanted[name].host
            try:
                await self._api.add_certificate(name, wanted[name])
                self._certificates.add(name)
            except SwarmError as error:
                if error.code is Code.UNAVAILABLE:
                    raise
                self._rejected[name] = f"HAProxy cannot use the certificate of {host}: {error.message}; replace it"
        without_replacement = {name.partition("-")[0] for name in self._rejected}
        for name in self._certificates - wanted.keys():
            if name.partition("-")[0] not in without_replacement:
                await self._api.remove_certificate(name)
                self._certificates.remove(name)
        known = self._certificate_texts | wanted
        self._certificate_texts = {name: known[name] for name in self._certificates if name in known}

    async def _drain(self, contents: HaproxyContents) -> frozenset[str]:
        """Return the tasks that get no new requests but have some in flight. Delete long-unused HAProxy servers."""
        now_s, waiting = self._clock.monotonic(), contents.maps["waiting"]
        retired = [server for server, on in contents.servers.items() if not on or server.route_id in waiting]
        self._idle_since_s = idle = {
            server: self._idle_since_s[server] for server in retired if server in self._idle_since_s
        }
        expired = {s for s, since_s in idle.items() if now_s - since_s > DELETE_AFTER_S and not contents.servers[s]}
        watched = expired.union(server for server in retired if server not in idle)
        stats = await self._api.read_stats({server.backend for server in watched})
        old_tasks = {server.task_id for server in self._predecessors.active}
        active = {
            server for server in watched if stats.get(server, ServerStats()).active or server.task_id in old_tasks
        }
        if self._predecessors.may_hide_requests:
            active = watched - expired
        idle.update(dict.fromkeys(watched - active, now_s))
        if unused := [server for server in expired if not stats.get(server, ServerStats()).connections_in_use]:
            await self._api.delete_servers(unused)
            self._contents = None
        return frozenset(server.task_id for server in active)

    async def _save(self, state: EdgeState | None) -> list[str]:
        """Write the routes and certificates to disk if they changed. Return the error message, if any, in a list."""
        if state is None or state is self._saved or self._state_path is None:
            return []
        path = self._state_path

        def write() -> None:
            if state.routes:
                write_atomic(path, msgspec.msgpack.encode(state))
            else:
                path.unlink(missing_ok=True)
            self._saved = state

        try:
            await self._writer.write_async(path, write)
        except (SwarmError, OSError) as error:
            return [f"routes will not survive a reboot without managers: {error}"]
        return []


def _wanted_certificates(state: EdgeState) -> dict[str, Certificate]:
    """Return the certificates by name. The protocols are part of a certificate's entry, so they are in its name too."""
    http2_hosts = (host for route in state.routes.values() if route.spec.prefers_http2 for host in route.spec.hosts)
    protocols = dict.fromkeys(http2_hosts, ("-http2", "h2,http/1.1"))
    protocols |= dict.fromkeys(state.http1_hosts, ("-http1", "http/1.1"))
    certificates = {}
    for host, pem in state.certificates.items():
        suffix, alpn = protocols.get(host, ("", ""))
        certificates[f"{short_digest(host)}-{short_digest(pem)}{suffix}"] = Certificate(host, pem, alpn)
    return certificates


def _newly_disabled(before: HaproxyContents, after: HaproxyContents) -> list[Server]:
    return [server for server, on in before.servers.items() if on and not after.servers[server]]


def _newly_avoided(before: HaproxyContents, after: HaproxyContents, endpoints: EndpointTable) -> list[Server]:
    """Return the servers that were just disabled because their node is unreachable."""
    disabled = _newly_disabled(before, after)
    service_ids = {server.service_id for server in disabled}
    avoided = {backend.task_id for service_id in service_ids for backend in endpoints.avoided(service_id)}
    return [server for server in disabled if server.task_id in avoided]
