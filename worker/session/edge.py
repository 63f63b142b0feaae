"""The session's link to the components that serve routes, which are loaded only once this node has a route."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

import structlog

from swarmpy.api.v1 import edge_pb2
from swarmpy.clock import Clock
from swarmpy.daemon import haproxy
from swarmpy.daemon.client import AsyncSupervisorClient, socket_path
from swarmpy.errors import SwarmError
from swarmpy.model.endpoints import EndpointsUpdate
from swarmpy.model.host_programs import ProgramUse
from swarmpy.model.stats_report import RouteSample, Traffic
from swarmpy.model.version_counts import VersionCounts, merge_counts
from swarmpy.worker.machine.host import NodeEnvironment
from swarmpy.worker.machine.publish_addresses import default_publish_addresses
from swarmpy.worker.programs.monitor import ProgramMonitor
from swarmpy.worker.session.endpoints import EndpointUpdateForwarder

if TYPE_CHECKING:
    from swarmpy.worker.edge.controller import EdgeController
    from swarmpy.worker.edge.process import HaproxyProcess
    from swarmpy.worker.edge.traffic import RouteTraffic
    from swarmpy.worker.network.mesh.controller import MeshController

log = structlog.get_logger()

STATE_FILE: Final = "worker/routes.msgpack"


class RouteUpdateForwarder:
    """Passes updates of routes to the `controller`, and its status to `report`.

    A node whose HAProxy is unusable gets no routes, but reports that problem.
    """

    def __init__(
        self,
        node_env: NodeEnvironment,
        endpoints: EndpointUpdateForwarder,
        report: Callable[[edge_pb2.EdgeStatus], None],
        clock: Clock,
        programs: ProgramMonitor,
        mesh: MeshController,
    ) -> None:
        self._mesh = mesh
        self._programs = programs
        self._node_env = node_env
        self._endpoints = endpoints
        self._report = report
        self._clock = clock
        self._has_controller = asyncio.Event()
        self.controller: EdgeController | None = None
        if _has_served_routes(node_env.state_dir):
            self._create_controller()

    @property
    def problems(self) -> tuple[str, ...]:
        if problem := self._programs.haproxy_problem:
            return (problem,)
        return () if self.controller is None else self.controller.status[1]

    async def run(self) -> None:
        """Run the controller, once there is one, until cancelled."""
        await self._has_controller.wait()
        assert self.controller is not None, "the event is set after the controller"
        await self.controller.run()

    def put(self, update: edge_pb2.EdgeUpdate) -> None:
        if self.controller is not None or update.routes:
            (self.controller or self._create_controller()).put(update)

    def set_unresponsive(self, ports: frozenset[tuple[str, int]]) -> None:
        if self.controller is not None:
            self.controller.set_unresponsive(ports)

    def on_session_start(self) -> None:
        """Report that this node has routes, so that the leader sends an update even if it has none, or a problem."""
        if self.controller is not None:
            self.controller.on_session_start()
        if self.controller is not None or self.problems:
            self._report_status()

    async def take_traffic(self) -> tuple[Traffic, ...] | None:
        """Return the counts of the load balancer and of HAProxy since the previous call, or None if unknown."""
        routed = () if self.controller is None else await self.controller.take_traffic()
        if routed is None:
            return None  # not zero, which would let the autoscaler stop a service that is in use
        balanced = await self._endpoints.take_traffic()
        return None if balanced is None else balanced + routed

    async def take_version_counts(self) -> tuple[VersionCounts, ...]:
        """Return the requests by version through the load balancer and HAProxy since the previous call."""
        rows = await self._endpoints.take_version_counts()
        return rows if self.controller is None else merge_counts(rows + await self.controller.take_version_counts())

    async def take_route_sample(self) -> RouteSample | None:
        return None if self.controller is None else await self.controller.take_route_sample()

    async def read_route_traffic(self) -> list[RouteTraffic]:
        return [] if self.controller is None else await self.controller.read_route_traffic()

    def _report_status(self) -> None:
        status = edge_pb2.EdgeStatus() if self.controller is None else self.controller.status_message()
        status.problems[:] = self.problems
        self._report(status)

    def _create_controller(self) -> EdgeController:
        from swarmpy.worker.edge.controller import EdgeController
        from swarmpy.worker.edge.plan import Source
        from swarmpy.worker.edge.runtime_api import RuntimeApi

        def source() -> Source:
            layout = self._mesh.layout
            return Source(self._node_env.data_addr, None if layout is None else layout.subnet)

        state_dir, process = self._node_env.state_dir, _make_process(self._node_env, self._programs)
        self.controller = EdgeController(
            process,
            RuntimeApi(process.admin_socket),
            state_dir / STATE_FILE,
            partial(_load_endpoints, state_dir),
            self._report_status,
            self._clock,
            self._endpoints.report_waiting_client,
            source,
        )
        self._endpoints.add_table(self.controller)
        self._has_controller.set()
        return self.controller


async def erase_routes(node_env: NodeEnvironment) -> None:
    """Stop HAProxy and delete the routes and their keys, on a node that is not in a cluster."""
    # The directory stays if a worker is stopped after it has deleted the files, but before HAProxy was stopped.
    if _has_served_routes(node_env.state_dir) or (node_env.state_dir / "run" / haproxy.CONFIG).parent.exists():
        try:
            await asyncio.to_thread((node_env.state_dir / STATE_FILE).unlink, missing_ok=True)
            await _make_process(node_env).configure(None)
        except (SwarmError, OSError) as error:
            log.error("routes_erase_failed", error=str(error))


def _has_served_routes(state_dir: Path) -> bool:
    return (state_dir / STATE_FILE).exists() or (state_dir / "run" / haproxy.CONFIG).exists()


def _make_process(node_env: NodeEnvironment, programs: ProgramMonitor | None = None) -> HaproxyProcess:
    from swarmpy.worker.edge.process import HaproxyProcess

    async def sync() -> None:
        supervisor = AsyncSupervisorClient(socket_path(node_env.state_dir))
        try:
            await supervisor.call("sync_haproxy")
        finally:
            supervisor.close()

    addresses = default_publish_addresses(node_env.state_dir, node_env.data_addr)
    find_error = None if programs is None else partial(programs.find_error, (ProgramUse.ROUTES,))
    return HaproxyProcess(node_env.state_dir, addresses, sync, node_env.public_addr, find_error)


def _load_endpoints(state_dir: Path) -> EndpointsUpdate:
    from swarmpy.worker.dataplane.store import load_endpoints

    return load_endpoints(state_dir)
