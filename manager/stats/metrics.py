"""The cluster's usage in Prometheus's text format, for the /metrics endpoint of every manager."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Final

import grpc.aio
import msgspec
import structlog
from prometheus_client.exposition import generate_latest
from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from swarmpy.api.v1 import stats_pb2, stats_pb2_grpc
from swarmpy.errors import SwarmError
from swarmpy.manager.api.forwarding import LeaderForwarder
from swarmpy.manager.stats.cluster_stats import ClusterStats
from swarmpy.model.reports.stats import NodeStats, ServiceStats

log = structlog.get_logger()

LEADER_TIMEOUT_S: Final = 2.0

# Metric name suffix: (attribute, help). A name that ends in `_total` is a counter.
_USAGE: Final = {
    "running_tasks": ("running_tasks", "Running tasks."),
    "cpu_cores": ("usage.cpu_cores", "CPU time per second."),
    "memory_bytes": ("usage.memory_bytes", "Memory in use."),
    "network_receive_bytes_per_second": ("usage.received_bytes_per_s", "Network traffic received."),
    "network_transmit_bytes_per_second": ("usage.sent_bytes_per_s", "Network traffic sent."),
    "disk_read_bytes_per_second": ("usage.read_bytes_per_s", "Data read from disks."),
    "disk_written_bytes_per_second": ("usage.written_bytes_per_s", "Data written to disks."),
    "open_connections": ("usage.connections", "Connections open through the load balancer."),
}
_SERVICE: Final = {
    **_USAGE,
    "measured_tasks": ("measured_tasks", "Running tasks whose usage is included in the sums."),
    "connections_total": ("totals.connections", "Connections accepted by load balancers."),
    "requests_total": ("totals.requests", "HTTP requests."),
    "errors_total": ("totals.errors", "5xx responses, failed requests and connects, and refused clients."),
}
_NODE: Final = {
    **_USAGE,
    "cpus": ("cpu_count", "CPUs of the machine."),
    "memory_size_bytes": ("memory_total_bytes", "Memory of the machine."),
    "disk_used_bytes": ("usage.disk_used_bytes", "Used space on the fullest file system with the node's data."),
    "disk_size_bytes": ("disk_total_bytes", "Size of that file system."),
    "requests_per_second": ("usage.requests_per_s", "HTTP requests through the node's load balancer."),
    "errors_per_second": ("usage.errors_per_s", "Errors counted by the node's load balancer."),
}


@dataclass(frozen=True)
class ClusterMetricsCollector(Collector):
    """Converts one set of stats to Prometheus metrics. An unknown value has no series.

    `is_available` is false if the leader did not respond to the request for the stats.
    """

    services: Sequence[ServiceStats] = ()
    nodes: Sequence[NodeStats] = ()
    is_available: bool = True

    def collect(self) -> Iterator[Metric]:
        yield GaugeMetricFamily("swarmpy_cluster_stats_up", "1 if the leader returned its stats.", self.is_available)
        up = GaugeMetricFamily("swarmpy_node_stats_up", "1 if the node has a recent sample.", labels=["node", "id"])
        for node in self.nodes:
            up.add_metric([node.name, node.id], node.sampled_at is not None)
        yield up
        yield from _families("service", _SERVICE, self.services)
        yield from _families("node", _NODE, self.nodes)
        yield from _route_families(self.services)


def _route_families(services: Sequence[ServiceStats]) -> tuple[Metric, ...]:
    labels = ["service", "id", "route"]
    responses = CounterMetricFamily(
        "swarmpy_service_route_responses_total", "Responses from a route's tasks.", labels=[*labels, "status"]
    )
    latency = GaugeMetricFamily("swarmpy_service_route_latency_seconds", "Recent mean response time.", labels=labels)
    for service in services:
        for route in service.routes:
            for status, count in route.responses.items():
                responses.add_metric([service.name, service.id, route.address, status], count)
            if route.latency_s is not None:
                latency.add_metric([service.name, service.id, route.address], route.latency_s)
    return responses, latency


def _families(
    kind: str, metrics: dict[str, tuple[str, str]], rows: Sequence[ServiceStats | NodeStats]
) -> Iterator[Metric]:
    for suffix, (attribute, help_text) in metrics.items():
        family_type = CounterMetricFamily if suffix.endswith("_total") else GaugeMetricFamily
        family = family_type(f"swarmpy_{kind}_{suffix}", help_text, labels=[kind, "id"])
        for row, value in zip(rows, map(attrgetter(attribute), rows), strict=True):
            if value is not None:
                family.add_metric([row.name, row.id], value)
        yield family


async def render_cluster_metrics(stats: ClusterStats, forwarder: LeaderForwarder) -> bytes:
    """Return the cluster's metrics, from `stats` on the leader and otherwise by asking the leader."""

    async def here() -> ClusterMetricsCollector:
        return ClusterMetricsCollector(await stats.services(), stats.nodes())

    try:
        collector = await forwarder.call(here, _ask_leader, limit_s=LEADER_TIMEOUT_S)
    except SwarmError as error:
        log.info("cluster_metrics_unavailable", reason=error.message)
        collector = ClusterMetricsCollector(is_available=False)
    return await asyncio.to_thread(generate_latest, collector)  # a large cluster has tens of thousands of series


async def _ask_leader(channel: grpc.aio.Channel, timeout_s: float) -> ClusterMetricsCollector:
    stub = stats_pb2_grpc.StatsStub(channel)
    services = await stub.ListServiceStats(stats_pb2.ListServiceStatsRequest(), timeout=timeout_s)
    nodes = await stub.ListNodeStats(stats_pb2.ListNodeStatsRequest(), timeout=timeout_s)
    return ClusterMetricsCollector(
        msgspec.msgpack.decode(services.rows, type=list[ServiceStats]),
        msgspec.msgpack.decode(nodes.rows, type=list[NodeStats]),
    )
