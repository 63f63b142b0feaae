"""The manager's Prometheus metrics, read from the store and the Raft log at scrape time."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from operator import attrgetter

from prometheus_client import CollectorRegistry
from prometheus_client.metrics_core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from swarmpy.manager.raft.types import RaftRole, RaftStatus
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.model.states import enum_name
from swarmpy.util.metrics import EventLoopLagMonitor


class ManagerMetricsCollector(Collector):
    """Counts objects by state. Scrapes are rare, so it counts at scrape time rather than on every change."""

    def __init__(self, store: Store, raft: Callable[[], RaftStatus], lag: EventLoopLagMonitor) -> None:
        self._store = store
        self._raft = raft
        self._lag = lag

    def collect(self) -> Iterator[Metric]:
        view = self._store.view()
        tasks = GaugeMetricFamily("swarmpy_manager_tasks", "Tasks by state.", labels=["state"])
        for state, count in Counter(map(attrgetter("state"), view.all(TASKS))).items():
            tasks.add_metric([enum_name(state)], count)
        yield tasks
        nodes = GaugeMetricFamily("swarmpy_manager_nodes", "Nodes by state.", labels=["state"])
        for node_state, count in Counter(n.state for n in view.all(NODES)).items():
            nodes.add_metric([enum_name(node_state)], count)
        yield nodes
        yield GaugeMetricFamily("swarmpy_manager_services", "Services.", value=len(view.all(SERVICES)))
        yield GaugeMetricFamily("swarmpy_manager_revision", "Revision of the store.", value=view.revision)
        status = self._raft()
        yield GaugeMetricFamily(
            "swarmpy_raft_leads", "1 if this manager is the leader.", value=status.role is RaftRole.LEADER
        )
        yield GaugeMetricFamily("swarmpy_raft_term", "Current Raft term.", value=status.term)
        yield GaugeMetricFamily("swarmpy_raft_commit_index", "Last committed entry.", value=status.commit_index)
        yield GaugeMetricFamily("swarmpy_raft_applied_index", "Last applied entry.", value=status.applied_index)
        yield GaugeMetricFamily("swarmpy_raft_log_bytes", "Size of the log on disk.", value=status.log_bytes)
        lag = GaugeMetricFamily(
            "swarmpy_raft_member_lag",
            "Number of entries by which a member lags; reported by the leader.",
            labels=["member"],
        )
        for peer in status.peers:
            lag.add_metric([str(peer.member_id)], max(0, status.last_index - peer.match))
        yield lag
        yield GaugeMetricFamily(
            "swarmpy_manager_loop_lag_seconds", "Delay of the main event loop's timers.", value=self._lag.latest_s
        )


def create_registry(store: Store, raft: Callable[[], RaftStatus], lag: EventLoopLagMonitor) -> CollectorRegistry:
    """Return a new Prometheus registry with this manager's metrics."""
    metrics = CollectorRegistry()
    metrics.register(ManagerMetricsCollector(store, raft, lag))
    return metrics
