"""The session's link to the components that serve routes, which are loaded only once this node has a route."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import structlog

from swarmpy.api.v1 import edge_pb2
from swarmpy.daemon import haproxy
from swarmpy.daemon.client import AsyncSupervisorClient, socket_path
from swarmpy.daemon.settings import HAPROXY, PROXY_PROTOCOL_HAPROXY
from swarmpy.errors import SwarmError
from swarmpy.model.cluster.firewall import PortRule, route_rules
from swarmpy.model.cluster.host_programs import ProgramUse
from swarmpy.model.networking.endpoints import EndpointsUpdate
from swarmpy.model.reports.stats_report import RouteSample, Traffic
from swarmpy.model.reports.version_counts import VersionCounts, merge_counts
from swarmpy.util.clock import Clock
from swarmpy.worker.host_faults.monitor import ProgramMonitor
from swarmpy.worker.machine.host import NodeEnvironment
from swarmpy.worker.machine.publish_addresses import default_publish_addresses
from swarmpy.worker.machine.source_addresses import local_sources
from swarmpy.worker.session.endpoints import EndpointUpdateForwarder

if TYPE_CHECKING:
    from swarmpy.worker.edge.controller import EdgeController
    from swarmpy.worker.edge.process import HaproxyProcess
    from swarmpy.worker.edge.request_log import RequestLogReader
    from swarmpy.worker.edge.state import EdgeState
    from swarmpy.worker.edge.traffic import RouteTraffic
    from swarmpy.worker.logs.requests import RequestLogStore
    from swarmpy.worker.network.mesh.controller import MeshController

log = structlog.get_logger()

STATE_FILE: Final = "worker/routes.msgpack"


class RouteUpdateForwarder:
    """Passes route updates to the HAProxy controllers, and the controllers' status and counters to the session.

    The first controller stores the routes. A second controller serves them on the PROXY protocol ports, if the swarm
    has such ports. A node whose HAProxy is unusable gets no routes, but reports that problem.
    """

    def __init__(
        self,
        node_env: NodeEnvironment,
        endpoints: EndpointUpdateForwarder,
        report: Callable[[edge_pb2.EdgeStatus], None],
        clock: Clock,
        programs: ProgramMonitor,
        mesh: MeshController,
        node_id: str,
        requests: RequestLogStore,
    ) -> None:
        self._node_id, self._requests = node_id, requests
        self._request_reader: RequestLogReader | None = None
        self._mesh = mesh
        self._programs = programs
        self._node_env = node_env
        self._endpoints = endpoints
        self._report = report
        self._clock = clock
        self._controllers: list[EdgeController] = []
        self._unstarted: asyncio.Queue[EdgeController | RequestLogReader] = asyncio.Queue(3)
        if _has_served_routes(node_env.state_dir):
            self._add_controller(proxy_protocol=False)
            self._share_state(revision=0)

    @property
    def problems(self) -> tuple[str, ...]:
        if problem := self._programs.haproxy_problem:
            return (problem,)
        return tuple(dict.fromkeys(problem for controller in self._controllers for problem in controller.status[1]))

    def firewall_rules(self) -> list[PortRule]:
        """Return the rules for the ports on which the node serves routes; none while it has no routes."""
        state = self._controllers[0].state if self._controllers else None
        return route_rules(state.settings) if state is not None and state.routes else []

    async def run(self) -> None:
        """Run the controllers, once they exist, until cancelled."""
        async with asyncio.TaskGroup() as group:
            while True:
                group.create_task((await self._unstarted.get()).run())

    def put(self, update: edge_pb2.EdgeUpdate) -> None:
        if update.routes and not self._controllers:
            self._add_controller(proxy_protocol=False)
        if self._controllers:
            self._controllers[0].put(update)
            self._share_state(update.revision)

    def set_unresponsive(self, ports: frozenset[tuple[str, int]]) -> None:
        for controller in self._controllers:
            controller.set_unresponsive(ports)

    def on_session_start(self) -> None:
        """Send the routes' status to the leader if this node serves routes or has a problem with them.

        The leader then sends an update even if the swarm has no routes any more.
        """
        for controller in self._controllers:
            controller.on_session_start()
        if self._controllers or self.problems:
            self._report_status()

    async def take_traffic(self) -> tuple[Traffic, ...] | None:
        """Return the counts of the load balancer and of HAProxy since the previous call, or None if unknown."""
        rows: tuple[Traffic, ...] = ()
        sources: tuple[EdgeController | EndpointUpdateForwarder, ...] = (*self._controllers, self._endpoints)
        for source in sources:
            if (counted := await source.take_traffic()) is None:
                return None  # not zero, which would let the autoscaler stop a service that is in use
            rows = counted + rows
        return rows

    async def take_version_counts(self) -> tuple[VersionCounts, ...]:
        """Return the load balancer's and HAProxy's request counts per service version since the previous call."""
        rows = await self._endpoints.take_version_counts()
        for controller in self._controllers:
            rows = merge_counts(rows + await controller.take_version_counts())
        return rows

    async def take_route_sample(self) -> RouteSample | None:
        samples = [sample for controller in self._controllers if (sample := await controller.take_route_sample())]
        # The leader sums the rows that belong to the same route.
        rows = tuple(row for sample in samples for row in sample.rows)
        return RouteSample(samples[0].elapsed_s, rows) if samples else None

    async def read_route_traffic(self) -> list[RouteTraffic]:
        return [row for controller in self._controllers for row in await controller.read_route_traffic()]

    def _report_status(self) -> None:
        status, *others = [controller.status_message() for controller in self._controllers] or [edge_pb2.EdgeStatus()]
        for other in others:
            status.revision = min(status.revision, other.revision)
            status.closed_ports.extend(other.closed_ports)
        status.problems[:] = self.problems
        self._report(status)

    def _share_state(self, revision: int) -> None:
        """Pass the routes to the request log, and to the second controller, which serves the PROXY protocol ports.

        The second controller is created only if there are such ports to open, or its HAProxy is left over and must be
        stopped.
        """
        if (state := self._controllers[0].state) is None:
            return
        self._read_requests(state)
        config = self._node_env.state_dir / "run" / haproxy.PROXY_PROTOCOL_CONFIG
        if len(self._controllers) == 1 and (state.settings.proxy_protocol.sources or config.exists()):
            self._add_controller(proxy_protocol=True)
        for controller in self._controllers[1:]:
            controller.set_state(state, revision)

    def _read_requests(self, state: EdgeState) -> None:
        from swarmpy.worker.edge.request_log import RequestLogReader

        if self._request_reader is None:
            fifo = self._node_env.state_dir / "run" / haproxy.REQUESTS
            self._request_reader = RequestLogReader(fifo, self._node_id, self._requests.append, self._clock)
            self._unstarted.put_nowait(self._request_reader)
        self._request_reader.set_state(state)

    def _add_controller(self, *, proxy_protocol: bool) -> None:
        from swarmpy.worker.edge.controller import EdgeController
        from swarmpy.worker.edge.plan import Source
        from swarmpy.worker.edge.runtime_api import RuntimeApi

        def source() -> Source:
            layout = self._mesh.layout
            return Source(self._node_env.data_addr, None if layout is None else layout.subnet)

        state_dir = self._node_env.state_dir
        process = _make_process(self._node_env, self._programs, proxy_protocol=proxy_protocol)
        controller = EdgeController(
            process,
            RuntimeApi(process.admin_socket),
            None if proxy_protocol else state_dir / STATE_FILE,
            partial(_load_endpoints, state_dir),
            self._report_status,
            self._clock,
            self._endpoints.report_waiting_client,
            source,
            partial(local_sources, self._node_env.public_addr) if proxy_protocol else None,
        )
        self._controllers.append(controller)
        self._endpoints.add_table(controller)
        self._unstarted.put_nowait(controller)


async def erase_routes(node_env: NodeEnvironment) -> None:
    """Stop HAProxy and delete the routes and their keys, on a node that is not in a cluster."""
    # Check HAProxy's directory too. It remains if a worker was stopped after deleting the files but before stopping
    # HAProxy.
    if _has_served_routes(node_env.state_dir) or (node_env.state_dir / "run" / haproxy.CONFIG).parent.exists():
        try:
            await asyncio.to_thread((node_env.state_dir / STATE_FILE).unlink, missing_ok=True)
            for proxy_protocol in (True, False):
                await _make_process(node_env, proxy_protocol=proxy_protocol).configure(None)
        except (SwarmError, OSError) as error:
            log.error("routes_erase_failed", error=str(error))


def _has_served_routes(state_dir: Path) -> bool:
    configs = (state_dir / "run" / name for name in (haproxy.CONFIG, haproxy.PROXY_PROTOCOL_CONFIG))
    return any(path.exists() for path in (state_dir / STATE_FILE, *configs))


class _Supervisor:
    """swarmpyd's operations on the HAProxy with the name `process`."""

    def __init__(self, path: Path, process: str) -> None:
        self._path, self._process = path, process

    async def sync(self) -> None:
        await self._call("sync_haproxy", {})

    async def step(self, step: str, **fields: object) -> Mapping[str, Any]:
        return await self._call("replace_haproxy", {"step": step, **fields})

    async def _call(self, operation: str, fields: Mapping[str, Any]) -> Mapping[str, Any]:
        with closing(AsyncSupervisorClient(self._path)) as client:
            return await client.call(operation, process=self._process, **fields)


def _make_process(
    node_env: NodeEnvironment, programs: ProgramMonitor | None = None, *, proxy_protocol: bool
) -> HaproxyProcess:
    from swarmpy.worker.edge.process import HaproxyProcess

    supervisor = _Supervisor(socket_path(node_env.state_dir), PROXY_PROTOCOL_HAPROXY if proxy_protocol else HAPROXY)
    addresses = default_publish_addresses(node_env.state_dir, node_env.data_addr)
    find_error = None if programs is None else partial(programs.find_error, (ProgramUse.ROUTES,))
    return HaproxyProcess(
        node_env.state_dir, addresses, supervisor, node_env.public_addr, find_error, proxy_protocol=proxy_protocol
    )


def _load_endpoints(state_dir: Path) -> EndpointsUpdate:
    from swarmpy.worker.dataplane.store import load_endpoints

    return load_endpoints(state_dir)
