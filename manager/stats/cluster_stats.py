"""The leader's stats loop: receives the workers' reports, records their history and sets the sampling period."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from operator import attrgetter
from typing import Final

import msgspec
import structlog

from swarmpy.manager.alerts.error_streaks import ServerErrors, ServerErrorTracker, count_requests
from swarmpy.manager.alerts.observations import FaultReport
from swarmpy.manager.stats.history import UsageHistory
from swarmpy.manager.stats.overload import LOOKBACK_S, is_failing
from swarmpy.manager.stats.release_watches import ReleaseWatcher
from swarmpy.manager.stats.samples import NodeStatsSample, NodeStatsTable, ServiceUsageAggregator
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import NODES, SERVICES
from swarmpy.model.cluster.node import Node
from swarmpy.model.reports.stats import NodeStats, ServiceStats, StatsPoint, TaskStats
from swarmpy.model.reports.stats_report import MAX_REPORT_BYTES, MIN_PERIOD_S, StatsReport, round_period_s
from swarmpy.model.storage.unsaved_files import UnsavedFiles
from swarmpy.model.workload.helper_services import is_helper
from swarmpy.model.workload.service import Service
from swarmpy.util.aio.stalls import must_finish
from swarmpy.util.clock import Clock

log = structlog.get_logger()

SERVICE_HISTORY_BYTES: Final = 16 * 1024 * 1024
NODE_HISTORY_BYTES: Final = 8 * 1024 * 1024
MAX_ROWS_PER_S: Final = 4000
"""Report rows that the leader handles per second, across all nodes. A cluster with more is sampled less often."""
ROWS_PER_MESSAGE: Final = 50
"""Receiving a report costs about as much as this many of its rows."""
UNREPORTED_AFTER_S: Final = 300.0
_BATCH_SIZE: Final = 50  # nodes or services that are summed between yields to the event loop
_REUSE_FRACTION: Final = 0.2  # cached sums are reused for this fraction of the reporting period
_DECODER: Final = msgspec.msgpack.Decoder(StatsReport)
_by_name: Final = attrgetter("name", "id")


class ClusterStats:
    """The stats of one leadership term. `period_s` is how often workers should report."""

    def __init__(self, store: Store, clock: Clock) -> None:
        self._store = store
        self._clock = clock
        self._summing = asyncio.Lock()
        self._reset()

    def _reset(self) -> None:
        self.period_s = MIN_PERIOD_S
        self._table = NodeStatsTable()
        self._errors = ServerErrorTracker()
        self._releases = ReleaseWatcher(self._store, self._clock)
        self._service_history = UsageHistory(SERVICE_HISTORY_BYTES)
        self._node_history = UsageHistory(NODE_HISTORY_BYTES)
        self._services: dict[str, ServiceStats] = {}
        self._services_expire_s = float("-inf")
        self._unreported_s: dict[str, float] = {}

    async def run(self) -> None:
        """Record history until cancelled, then forget everything."""
        try:
            while True:
                await self._clock.sleep(self.period_s)
                await self.record_history()
        finally:
            self._reset()

    def receive(self, node_id: str, data: bytes) -> None:
        """Record an encoded `StatsReport`. An invalid one makes the node's usage unknown, and has no other effect."""
        try:
            if len(data) > MAX_REPORT_BYTES:
                raise ValueError(f"it has {len(data)} bytes, and the limit is {MAX_REPORT_BYTES}")
            report = _DECODER.decode(data)
        except (ValueError, RecursionError) as error:
            if self._table.reject(node_id):
                log.warning("stats_report_invalid", node=node_id, reason=str(error))
            return
        now_s = self._clock.monotonic()
        sample = self._table.record(self._store.view(), node_id, report, now_s)
        counts = count_requests(sample.service_traffic, report.routes.rows if report.routes else ())
        self._errors.record(counts, now_s)
        self._releases.record(counts)

    @must_finish
    async def record_history(self) -> None:
        """Add the current usage to the history, and adapt the period to the size of the reports."""
        self._table.prune(self._store.view(), self._clock.monotonic())
        samples, nodes = self.samples(), self._store.view().all(NODES)
        unreported = (node for node in nodes if node.id not in samples and not node.is_down)
        self._unreported_s = {  # counted in periods, so that a pause of this manager adds nothing
            node.id: self._unreported_s.get(node.id, 0.0) + self.period_s
            for node in unreported
            if not node.description.is_outdated
        }
        rows = sum(size + ROWS_PER_MESSAGE for size in self._table.report_sizes())
        self.period_s = round_period_s(rows / MAX_ROWS_PER_S)
        self._errors.judge(self._clock.monotonic(), self.period_s)
        services = {
            stats.id: (stats.usage, stats.measured_tasks < stats.running_tasks) for stats in await self.services()
        }
        self._service_history.add(self._clock.monotonic(), services)
        await asyncio.sleep(0)
        self._node_history.add(self._clock.monotonic(), {stats.id: (stats.usage, False) for stats in self.nodes()})
        await self._releases.judge()

    def nodes(self, chosen: Sequence[Node] = ()) -> list[NodeStats]:
        """Return the latest usage of the `chosen` nodes, or of all, in order of name."""
        view, now_s, offset_s = self._store.view(), self._clock.monotonic(), self._unix_offset_s()
        rows = (self._table.node_stats(view, node, now_s, offset_s) for node in chosen or view.all(NODES))
        return sorted(rows, key=_by_name)

    def samples(self) -> dict[str, NodeStatsSample]:
        """Return the nodes' current samples, by node id."""
        return self._table.current_samples(self._store.view(), self._clock.monotonic())

    def silent_nodes(self) -> list[Node]:
        """Return the nodes that may serve clients and are not down, but whose report is overdue."""
        return self._table.silent_nodes(self._store.view(), self._clock.monotonic())

    def unreported_nodes(self) -> dict[str, float]:
        """Return the nodes that are up but have sent no report for a long time, with that time in seconds."""
        return {node_id: seconds for node_id, seconds in self._unreported_s.items() if seconds >= UNREPORTED_AFTER_S}

    def reports(self) -> dict[str, StatsReport]:
        """Return the nodes' current reports, by node id."""
        return {node_id: sample.report for node_id, sample in self.samples().items()}

    def unsaved_files(self, node_id: str) -> Sequence[UnsavedFiles] | None:
        """Return the data that a node's tasks have written outside their volumes; None until it has reported that."""
        sample = self._table.current(self._store.view(), node_id, self._clock.monotonic())
        return None if sample is None else sample.report.unsaved_files

    def peer_faults(self) -> dict[str, FaultReport]:
        """Return each node's report of broken network paths to other nodes, by node id.

        Nodes that do not know the state of their paths are omitted.
        """
        now_s = self._clock.monotonic()
        return {
            node_id: FaultReport(sample.report.peer_faults + sample.report.lossy_peers, now_s - sample.received_s)
            for node_id, sample in self.samples().items()
            if sample.report.peer_faults is not None
        }

    def server_errors(self) -> dict[str, list[ServerErrors]]:
        """Return the routes and ports whose requests mostly fail; see `ServerErrorTracker.by_service`."""
        service_ids = (service.id for service in self._store.view().all(SERVICES))
        return self._errors.by_service(service_ids, self._clock.monotonic())

    def clock_offsets(self) -> dict[str, float]:
        """Return how many seconds each node's clock is ahead of the leader's clock, by node id.

        Nodes that have not reported their time are omitted.
        """
        unix_offset_s = self._unix_offset_s()
        return {
            node_id: sample.report.sent_at - sample.received_s - unix_offset_s
            for node_id, sample in self.samples().items()
            if sample.report.sent_at is not None
        }

    async def services(self, chosen: Sequence[Service] = ()) -> list[ServiceStats]:
        """Return the latest usage of the `chosen` services, or of all, in order of name."""
        async with self._summing:
            if self._clock.monotonic() >= self._services_expire_s:
                self._services = await self._sum_services()
                self._services_expire_s = self._clock.monotonic() + self.period_s * _REUSE_FRACTION
        rows = (
            self._services.get(service.id) or ServiceStats(id=service.id, name=service.name)
            for service in chosen or self._store.view().all(SERVICES)
            if chosen or not is_helper(service.name)
        )
        return sorted(rows, key=_by_name)

    async def _sum_services(self) -> dict[str, ServiceStats]:
        sums, services = ServiceUsageAggregator(), {}
        for count, node in enumerate(list(self._store.view().all(NODES)), 1):
            self._table.add_node(sums, self._store.view(), node.id, self._clock.monotonic())
            if count % _BATCH_SIZE == 0:
                await asyncio.sleep(0)
        for count, service in enumerate(list(self._store.view().all(SERVICES)), 1):
            services[service.id] = self._table.service_stats(sums, service)
            if count % _BATCH_SIZE == 0:
                await asyncio.sleep(0)
        return services

    def tasks(self, service: Service) -> list[TaskStats]:
        """Return the latest usage of a service's running tasks, and the totals of stopped ones that had traffic."""
        return self._table.task_stats(self._store.view(), service, self._clock.monotonic())

    def history(self, subject: Service | Node, since_s: float) -> list[StatsPoint]:
        """Return the usage of a service or node during the last `since_s` seconds, oldest first."""
        history = self._service_history if isinstance(subject, Service) else self._node_history
        after_s = self._clock.monotonic() - since_s
        return history.points(subject.id, after_s=after_s, unix_offset_s=self._unix_offset_s())

    def is_failing_requests(self, service_id: str) -> bool:
        """Return whether a service's requests are failing or queuing up, according to the nodes that report stats."""
        after_s = self._clock.monotonic() - LOOKBACK_S
        return is_failing(self._service_history.points(service_id, after_s=after_s, unix_offset_s=0.0))

    def _unix_offset_s(self) -> float:
        return self._clock.now() - self._clock.monotonic()
