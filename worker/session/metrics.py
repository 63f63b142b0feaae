"""The worker's Prometheus collectors, which read their values at scrape time."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import Final, TypeVar

from prometheus_client import CollectorRegistry
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from swarmpy.model.states import enum_name
from swarmpy.util.metrics import EventLoopLagMonitor
from swarmpy.worker.dataplane.protocol import Counters
from swarmpy.worker.logs.store import LogStore
from swarmpy.worker.network.peers.monitor import PeerMonitor
from swarmpy.worker.session.endpoints import EndpointUpdateForwarder
from swarmpy.worker.session.session import Session
from swarmpy.worker.task.runner import TaskRunner

Family = TypeVar("Family", CounterMetricFamily, GaugeMetricFamily)

_PROXY_LABELS: Final = ("service", "port", "task")
_PROXY_TOTALS: Final = {
    "connections": "Connections accepted (no task) or opened to a task",
    "failed": "Connects to a task that were refused or timed out; for clients, connections ended by an error",
    "refused": "Clients rejected by a limit, or because no task was ready in time",
    "held": "Clients that had to wait for a ready task",
    "requests": "Completed HTTP requests",
    "bytes_in": "Bytes from clients to tasks",
    "bytes_out": "Bytes from tasks to clients",
}


class WorkerMetrics(Collector):
    """The Prometheus collector for a worker's tasks, logs and session. It costs nothing until it is scraped."""

    def __init__(
        self,
        runner: TaskRunner,
        session: Session,
        logs: LogStore,
        endpoints: EndpointUpdateForwarder,
        lag: EventLoopLagMonitor,
    ) -> None:
        self._runner = runner
        self._session = session
        self._logs = logs
        self._endpoints = endpoints
        self._lag = lag

    def collect(self) -> Iterable[Metric]:
        yield self._tasks()
        yield self._ended()
        operations = self._runner.operations
        yield CounterMetricFamily("swarmpy_worker_tasks_started", "Task processes started", operations.started)
        read_bytes, dropped = self._logs.totals
        yield CounterMetricFamily("swarmpy_worker_log_read_bytes", "Bytes of output read from tasks", read_bytes)
        yield CounterMetricFamily(
            "swarmpy_worker_log_dropped_lines",
            "Log lines dropped because the disk was full, read-only or stalled",
            dropped,
        )
        yield CounterMetricFamily(
            "swarmpy_worker_log_driver_dropped_lines",
            "Log lines that were not delivered to a log driver's receiver",
            self._logs.drivers.totals.dropped_lines,
        )
        yield CounterMetricFamily("swarmpy_worker_sessions", "Sessions opened", self._session.sessions)
        yield GaugeMetricFamily(
            "swarmpy_worker_connected",
            "1 while a session with a manager is open",
            1 if self._session.connected_to else 0,
        )
        yield GaugeMetricFamily(
            "swarmpy_worker_endpoints_revision",
            "Newest endpoints revision that the data plane has applied",
            self._endpoints.applied[0],
        )
        lag = "Event loop lag"
        yield GaugeMetricFamily("swarmpy_worker_loop_lag_seconds", lag, self._lag.latest_s)

    def _tasks(self) -> Metric:
        family = GaugeMetricFamily("swarmpy_worker_tasks", "Tasks on this node, by state", labels=["state"])
        counts = Counter(status.state for status in self._runner.statuses.values())
        for state, count in sorted(counts.items()):
            family.add_metric([enum_name(state)], count)
        return family

    def _ended(self) -> Metric:
        family = CounterMetricFamily("swarmpy_worker_tasks_ended", "Tasks ended, by final state", labels=["state"])
        for state, count in sorted(self._runner.operations.ended.items()):
            family.add_metric([enum_name(state)], count)
        return family


class ImageMetrics(Collector):
    """The Prometheus collector for image garbage collection. `removed` is the live count of removals by reason."""

    def __init__(self, removed: Mapping[str, int]) -> None:
        self._removed = removed

    def collect(self) -> Iterable[Metric]:
        help_text = "Images removed by garbage collection"
        family = CounterMetricFamily("swarmpy_worker_images_collected", help_text, labels=["reason"])
        for reason, count in sorted(self._removed.items()):
            family.add_metric([reason], count)
        yield family


class PeerMetrics(Collector):
    """The Prometheus collector for peer probes. Only peers that have ever been unreachable get their own series."""

    def __init__(self, peers: PeerMonitor) -> None:
        self._peers = peers

    def collect(self) -> Iterable[Metric]:
        peers = self._peers
        yield GaugeMetricFamily("swarmpy_worker_peers", "Other nodes that this node probes", len(peers.addresses))
        unreachable = GaugeMetricFamily(
            "swarmpy_worker_peer_unreachable", "1 while a peer is dropped as unreachable", labels=["peer"]
        )
        drops = CounterMetricFamily("swarmpy_worker_peer_drops", "Times that a peer was dropped", labels=["peer"])
        for node_id, count in sorted(peers.drops.items()):
            unreachable.add_metric([node_id], int(node_id in peers.unreachable))
            drops.add_metric([node_id], count)
        yield from (unreachable, drops)


class DataPlaneMetrics(Collector):
    """Exports the data plane's latest counters. Exports nothing while it is unreachable (`latest` returns None)."""

    def __init__(self, latest: Callable[[], Counters | None]) -> None:
        self._latest = latest

    def collect(self) -> Iterable[Metric]:
        counters = self._latest()
        if counters is None:
            return
        dns = CounterMetricFamily("swarmpy_dns_events", "DNS queries and cache use, by kind", labels=["kind"])
        for kind, count in sorted(counters.dns.items()):
            dns.add_metric([kind], count)
        yield dns
        for name, help_text in _PROXY_TOTALS.items():
            yield _fill_proxy_metric(
                CounterMetricFamily(f"swarmpy_proxy_{name}", help_text, labels=_PROXY_LABELS), counters, name
            )
        active = GaugeMetricFamily("swarmpy_proxy_active", "Connections open now", labels=_PROXY_LABELS)
        yield _fill_proxy_metric(active, counters, "active")
        lag = "Maximum event loop lag of the data plane since the last scrape"
        yield GaugeMetricFamily("swarmpy_dataplane_loop_lag_seconds", lag, counters.loop_lag_max_s)
        yield GaugeMetricFamily(
            "swarmpy_dataplane_resident_bytes", "Resident memory of the data plane's main process", counters.rss_bytes
        )


def _fill_proxy_metric(family: Family, counters: Counters, name: str) -> Family:
    for row in counters.balancer:
        port = str(row.port) if row.transport == "tcp" else f"{row.port}/{row.transport}"
        family.add_metric([row.service_id, port, row.task_id], getattr(row, name))
    return family


def make_registry(*collectors: Collector) -> CollectorRegistry:
    """Return a new registry that contains only these collectors."""
    registry = CollectorRegistry()
    for collector in collectors:
        registry.register(collector)
    return registry
