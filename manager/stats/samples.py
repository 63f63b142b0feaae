"""The latest sample of each node, and the sums over them for services and tasks. Pure: the time is an argument."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final

import msgspec

from swarmpy.manager.stats.routes import RouteRates, RouteTotals
from swarmpy.manager.store.tables import NODES, SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.cluster.node import Node, is_reachable
from swarmpy.model.networking.endpoints import AppProtocol, PublishMode
from swarmpy.model.reports.stats import NodeStats, ServiceStats, TaskStats, TrafficTotals, Usage
from swarmpy.model.reports.stats_report import ResourceSample, StatsReport, Traffic
from swarmpy.model.states import TaskState
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task

MAX_MISSED_REPORTS: Final = 3
_OVERDUE_PERIODS: Final = 1.5
_RESOURCES: Final = ResourceSample.__struct_fields__
_RUNNING: Final = TaskState.RUNNING  # looking up an enum member costs as much as the rest of `_is_running`
_IDLE: Final = Usage(cpu_cores=0.0, memory_bytes=0.0)


@dataclass(slots=True)
class _TrafficCounters:
    connections: int = 0
    requests: int = 0
    errors: int = 0


@dataclass(slots=True)
class _TrafficRates:
    """The sum of several load balancers' current traffic."""

    active: float = 0.0
    connections: float = 0.0
    requests: float = 0.0
    errors: float = 0.0

    def add(self, row: Traffic, elapsed_s: float) -> None:
        self.active += row.active
        self.connections += row.connections / elapsed_s
        self.requests += row.requests / elapsed_s
        self.errors += row.errors / elapsed_s

    def fill(self, usage: Usage, *, has_requests: bool) -> Usage:
        return msgspec.structs.replace(
            usage,
            connections=self.active,
            connections_per_s=self.connections,
            requests_per_s=self.requests if has_requests else None,
            errors_per_s=self.errors,
        )


@dataclass(frozen=True, slots=True)
class NodeStatsSample:
    """A node's stats report, with its traffic rows limited to services and tasks that exist."""

    report: StatsReport
    received_s: float
    service_traffic: Sequence[Traffic]
    task_traffic: Sequence[Traffic]


@dataclass(slots=True)
class _ServiceUsageSum:
    running_tasks: int = 0
    measured: list[ResourceSample] = field(default_factory=list)
    rates: _TrafficRates = field(default_factory=_TrafficRates)


@dataclass(slots=True)
class ServiceUsageAggregator:
    """The total usage of each service. Nodes are added one at a time, so the caller can yield to the event loop."""

    by_service: dict[str, _ServiceUsageSum] = field(default_factory=dict)
    has_traffic: bool = False  # some load balancer has reported
    routes: RouteRates = field(default_factory=RouteRates)

    def of(self, service_id: str) -> _ServiceUsageSum:
        found = self.by_service.get(service_id)
        if found is None:
            found = self.by_service[service_id] = _ServiceUsageSum()
        return found


class NodeStatsTable:
    """Each node's latest sample, and the traffic totals of services and tasks. Times are monotonic.

    A task's usage is looked up only in the sample of the node that the store assigns it to, so a worker cannot report
    for another node's tasks.
    """

    def __init__(self) -> None:
        self._samples: dict[str, NodeStatsSample] = {}
        self._invalid: set[str] = set()
        self._service_totals: dict[str, _TrafficCounters] = {}
        self._task_totals: dict[str, _TrafficCounters] = {}
        self._route_totals = RouteTotals()

    def record(self, view: StoreView, node_id: str, report: StatsReport, now_s: float) -> NodeStatsSample:
        """Replace a node's sample, add its traffic to the totals, and return it."""
        services: list[Traffic] = []
        tasks: list[Traffic] = []
        for row in report.traffic or ():
            if not row.task_id:
                if view.get(SERVICES, row.service_id) is not None:
                    services.append(row)
                    _add_to_totals(self._service_totals, row.service_id, row)
            elif (task := view.get(TASKS, row.task_id)) is not None and task.service_id == row.service_id:
                tasks.append(row)
                _add_to_totals(self._task_totals, task.id, row)
        if report.routes is not None:
            self._route_totals.record(view, report.routes)
        self._samples[node_id] = NodeStatsSample(report, now_s, services, tasks)
        self._invalid.discard(node_id)
        return self._samples[node_id]

    def reject(self, node_id: str) -> bool:
        """Forget the sample of a node that sent an invalid report. Return False if the one before was invalid too."""
        self._samples.pop(node_id, None)
        is_first = node_id not in self._invalid
        self._invalid.add(node_id)
        return is_first

    def prune(self, view: StoreView, now_s: float) -> None:
        """Drop outdated samples, and everything about objects that were removed."""
        self._samples = {key: sample for key, sample in self._samples.items() if self.current(view, key, now_s)}
        self._invalid = {key for key in self._invalid if view.get(NODES, key) is not None}
        self._service_totals = {key: total for key, total in self._service_totals.items() if view.get(SERVICES, key)}
        self._task_totals = {key: total for key, total in self._task_totals.items() if view.get(TASKS, key)}
        self._route_totals.prune(view)

    def current_samples(self, view: StoreView, now_s: float) -> dict[str, NodeStatsSample]:
        """Return the samples that are not outdated, by node ID."""
        return {key: sample for key in self._samples if (sample := self.current(view, key, now_s))}

    def silent_nodes(self, view: StoreView, now_s: float) -> list[Node]:
        """Return the nodes that run a load balancer and are not down, but whose stats report is missing or overdue."""
        punctual = {
            key
            for key, sample in self._samples.items()
            if now_s - sample.received_s <= _OVERDUE_PERIODS * sample.report.period_s
        }
        return [node for node in view.all(NODES) if node.may_serve_clients and node.id not in punctual]

    def report_sizes(self) -> list[int]:
        """Return the number of rows in each node's latest report."""
        reports = (sample.report for sample in self._samples.values())
        return [
            len(report.tasks) + len(report.traffic or ()) + len(report.routes.rows if report.routes else ())
            for report in reports
        ]

    def current(self, view: StoreView, node_id: str, now_s: float) -> NodeStatsSample | None:
        """Return a node's sample, unless it is outdated."""
        sample, node = self._samples.get(node_id), view.get(NODES, node_id)
        if sample is None or not is_reachable(node):
            return None
        return sample if now_s - sample.received_s <= MAX_MISSED_REPORTS * sample.report.period_s else None

    def node_stats(self, view: StoreView, node: Node, now_s: float, unix_offset_s: float) -> NodeStats:
        """Return a node's usage. Adding `unix_offset_s` to a monotonic time gives the Unix time."""
        sample = self.current(view, node.id, now_s)
        running = sum(_is_running(task, sample) for task in view.find(TASKS, "node_id", node.id))
        if sample is None:
            return NodeStats(id=node.id, name=node.name, running_tasks=running, unknown_reason=self._why_unknown(node))
        report, disk = sample.report, sample.report.disk
        usage = Usage(**msgspec.structs.asdict(report.machine), disk_used_bytes=disk.used_bytes if disk else None)
        if report.traffic is not None:
            rates = _TrafficRates()
            for row in sample.service_traffic:
                rates.add(row, report.traffic_s)
            usage = rates.fill(usage, has_requests=True)
        return NodeStats(
            id=node.id,
            name=node.name,
            running_tasks=running,
            sampled_at=sample.received_s + unix_offset_s,
            cpu_count=report.cpu_count,
            memory_total_bytes=report.memory_total_bytes,
            disk_total_bytes=disk.total_bytes if disk else None,
            disk_path=disk.path if disk else "",
            usage=usage,
        )

    def _why_unknown(self, node: Node) -> str:
        if node.is_down:
            return "the node is down"
        if node.id in self._invalid:
            return "the node's last sample was invalid: see the leader's log"
        return "no recent sample (unreachable, or just connected)"

    def add_node(self, sums: ServiceUsageAggregator, view: StoreView, node_id: str, now_s: float) -> None:
        """Add a node's tasks and the traffic through its load balancer to `sums`."""
        sample = self.current(view, node_id, now_s)
        for task in view.find(TASKS, "node_id", node_id):
            if _is_running(task, sample):
                total = sums.of(task.service_id)
                total.running_tasks += 1
                if sample is not None and (measured := sample.report.tasks.get(task.id)) is not None:
                    total.measured.append(measured)
        if sample is not None and sample.report.routes is not None:
            sums.routes.add(sample.report.routes)
        if sample is not None and sample.report.traffic is not None:
            sums.has_traffic = True
            for row in sample.service_traffic:
                sums.of(row.service_id).rates.add(row, sample.report.traffic_s)

    def service_stats(self, sums: ServiceUsageAggregator, service: Service) -> ServiceStats:
        """Return a service's usage, once every node has been added to `sums`."""
        total = sums.of(service.id)
        usage = _sum_resources(total.measured) if total.running_tasks else _IDLE
        if sums.has_traffic and self._is_counted(service):
            usage = total.rates.fill(usage, has_requests=_counts_requests(service))
        return ServiceStats(
            id=service.id,
            name=service.name,
            running_tasks=total.running_tasks,
            measured_tasks=len(total.measured),
            usage=usage,
            totals=self._totals(service, self._service_totals.get(service.id)),
            routes=tuple(self._route_totals.route_stats(sums.routes, service)),
        )

    def task_stats(self, view: StoreView, service: Service, now_s: float) -> list[TaskStats]:
        """Return a service's running tasks and the stopped ones that had traffic, by slot and then newest first."""
        samples = self.current_samples(view, now_s)
        rates = _task_rates(samples.values(), service.id) if self._is_counted(service) else None
        has_requests, rows = _counts_requests(service), []
        tasks = view.find(TASKS, "service_id", service.id)
        for task in sorted(tasks, key=lambda task: (task.slot, task.pinned_to, -task.created_at)):
            sample = samples.get(task.node_id)
            is_running = _is_running(task, sample)
            if not is_running and task.id not in self._task_totals:
                continue
            measured = sample.report.tasks.get(task.id) if sample is not None and is_running else None
            usage = Usage(**msgspec.structs.asdict(measured)) if measured is not None else Usage()
            if rates is not None:
                usage = rates.get(task.id, _TrafficRates()).fill(usage, has_requests=has_requests)
            node, version = view.get(NODES, task.node_id), view.get(SERVICE_VERSIONS, task.service_version_id)
            stats = TaskStats(
                id=task.id,
                name=f"{service.name}.{task.slot_id}",
                node_id=task.node_id,
                node_name=node.name if node is not None else "",
                spec_version=task.spec_version,
                running=is_running,
                memory_limit_bytes=(version.task.limits.memory_bytes or None) if version is not None else None,
                usage=usage,
                totals=self._totals(service, self._task_totals.get(task.id)),
            )
            rows.append(stats)
        return rows

    def _is_counted(self, service: Service) -> bool:
        """Return whether a service's traffic passes through load balancers.

        If not, the kernel may be forwarding the traffic uncounted, so reporting zero traffic would be wrong.
        """
        return service.id in self._service_totals or _counts_requests(service)

    def _totals(self, service: Service, counted: _TrafficCounters | None) -> TrafficTotals:
        if not self._is_counted(service):
            return TrafficTotals()
        counted = counted or _TrafficCounters()
        requests = counted.requests if _counts_requests(service) else None
        return TrafficTotals(connections=counted.connections, requests=requests, errors=counted.errors)


def _add_to_totals(totals: dict[str, _TrafficCounters], key: str, row: Traffic) -> None:
    found = totals.get(key)
    if found is None:
        found = totals[key] = _TrafficCounters()
    found.connections += row.connections
    found.requests += row.requests
    found.errors += row.errors


def _is_running(task: Task, sample: NodeStatsSample | None) -> bool:
    """Return whether a task counts as running.

    A task that is starting or being stopped counts only if its node's sample includes it.
    """
    if task.state > _RUNNING:
        return False
    return task.state == task.desired_state == _RUNNING or (sample is not None and task.id in sample.report.tasks)


def _counts_requests(service: Service) -> bool:
    """Return whether a service's HTTP requests are counted, which needs a route or an HTTP ingress port.

    A route is enough, even if its target port is also published as plain TCP.
    """
    ports = (port for port in service.endpoint.ports if port.mode is PublishMode.INGRESS)
    return bool(service.spec.routes) or any(port.app_protocol is AppProtocol.HTTP for port in ports)


def _sum_resources(samples: Sequence[ResourceSample]) -> Usage:
    """Return the sums of the known values; a field is None if no sample has it."""
    columns = zip(*map(msgspec.structs.astuple, samples), strict=True)
    known = ([value for value in column if value is not None] for column in columns)
    return Usage(**{name: sum(values) for name, values in zip(_RESOURCES, known, strict=False) if values})


def _task_rates(samples: Iterable[NodeStatsSample], service_id: str) -> dict[str, _TrafficRates] | None:
    """Return the traffic of a service's tasks, by id; None if no load balancer has reported."""
    reporting = [sample for sample in samples if sample.report.traffic is not None]
    rates: dict[str, _TrafficRates] = {}
    for sample in reporting:
        for row in sample.task_traffic:
            if row.service_id == service_id:
                rates.setdefault(row.task_id, _TrafficRates()).add(row, sample.report.traffic_s)
    return rates if reporting else None
