"""The worker's `/metrics` endpoint, which is served while the node is in a cluster."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING

from swarmpy.util.addresses import Address
from swarmpy.util.metrics import EventLoopLagMonitor, serve_metrics
from swarmpy.worker.dataplane.protocol import Counters
from swarmpy.worker.network.peers.monitor import PeerMonitor
from swarmpy.worker.runtime import TaskRuntime
from swarmpy.worker.session.edge import RouteUpdateForwarder
from swarmpy.worker.session.endpoints import EndpointUpdateForwarder
from swarmpy.worker.session.session import Session

if TYPE_CHECKING:
    from prometheus_client import CollectorRegistry

    from swarmpy.worker.edge.traffic import RouteTraffic


class MetricsEndpoint:
    """Fetches the counters of the data plane and of HAProxy for each scrape, and serves them with the worker's own."""

    def __init__(
        self,
        runtime: TaskRuntime,
        session: Session,
        endpoints: EndpointUpdateForwarder,
        edge: RouteUpdateForwarder,
        peers: PeerMonitor,
        lag: EventLoopLagMonitor,
    ) -> None:
        self._runtime, self._session, self._endpoints = runtime, session, endpoints
        self._edge, self._peers, self._lag = edge, peers, lag
        self._counters: Counters | None = None
        self._route_traffic: Sequence[RouteTraffic] = ()

    def serve(self, address: Address) -> AbstractAsyncContextManager[None]:
        return serve_metrics(self._make_registry, address, self._refresh)

    def _make_registry(self) -> CollectorRegistry:
        # Imported at the first scrape, since most nodes are never scraped.
        from swarmpy.worker.edge.metrics import RouteMetrics
        from swarmpy.worker.session.metrics import (
            DataPlaneMetrics,
            ImageMetrics,
            PeerMetrics,
            WorkerMetrics,
            make_registry,
        )

        runtime = self._runtime
        worker = WorkerMetrics(runtime.runner, self._session, runtime.logs, self._endpoints, self._lag)
        images = ImageMetrics({} if runtime.image_collector is None else runtime.image_collector.removed)
        routes = RouteMetrics(lambda: self._route_traffic)
        return make_registry(worker, images, DataPlaneMetrics(lambda: self._counters), routes, PeerMetrics(self._peers))

    async def _refresh(self) -> None:
        self._counters = await self._endpoints.counters()
        self._route_traffic = await self._edge.read_route_traffic()
