"""Resource usage and traffic of services, tasks and nodes, as the leader reports them. Unknown is None, never 0."""

from typing import Final

from swarmpy.model.base import Model

HISTORY_S: Final = 3600.0
"""How long the leader keeps the history of each service and node."""
STATUS_CLASSES: Final = ("1xx", "2xx", "3xx", "4xx", "5xx")


class Usage(Model, frozen=True):
    """One set of measurements. Rates are averages over the sampling period.

    Attributes:
        cpu_cores: CPU time per second; 1.0 is one busy core.
        memory_bytes: memory in use, without the page cache that the kernel can reclaim.
        received_bytes_per_s: network traffic, as is `sent_bytes_per_s`. None for tasks on the host's network.
        read_bytes_per_s: disk traffic, as is `written_bytes_per_s`.
        connections: connections open through the load balancer; `connections_per_s` counts new ones. Connections that
            the kernel forwards are not counted.
        requests_per_s: HTTP requests on ports with `protocol=http`.
        errors_per_s: 5xx responses, requests without a complete response, failed connects to a task, and clients that
            were refused.
        disk_used_bytes: for a node, the used space on the fullest file system that holds its data.
    """

    cpu_cores: float | None = None
    memory_bytes: float | None = None
    received_bytes_per_s: float | None = None
    sent_bytes_per_s: float | None = None
    read_bytes_per_s: float | None = None
    written_bytes_per_s: float | None = None
    connections: float | None = None
    connections_per_s: float | None = None
    requests_per_s: float | None = None
    errors_per_s: float | None = None
    disk_used_bytes: float | None = None


class TrafficTotals(Model, frozen=True):
    """Load balancer totals since the current leader was elected. A total is None if that traffic is not measured."""

    connections: int | None = None
    requests: int | None = None
    errors: int | None = None


class RouteStats(Model, frozen=True):
    """The responses of a route's tasks, summed over the nodes that serve it. `address` is its host and path.

    `responses` (since the current leader was elected) and `responses_per_s` have an entry for each of `STATUS_CLASSES`,
    or none if they are unknown. `latency_s` is the recent mean response time; None without requests.
    """

    address: str
    responses: dict[str, int] = {}
    responses_per_s: dict[str, float] = {}
    latency_s: float | None = None

    @property
    def requests_per_s(self) -> float | None:
        return sum(self.responses_per_s.values()) if self.responses_per_s else None


class ServiceStats(Model, frozen=True):
    """A service's latest usage, summed over its tasks. Only `measured_tasks` of the `running_tasks` are included."""

    id: str
    name: str
    running_tasks: int = 0
    measured_tasks: int = 0
    usage: Usage = Usage()
    totals: TrafficTotals = TrafficTotals()
    routes: tuple[RouteStats, ...] = ()


class TaskStats(Model, frozen=True):
    """A task's latest usage. Its traffic is the sum over the load balancers of all nodes.

    `name` is `<service>.<slot or node id>`. `memory_limit_bytes` is None for a task without a limit.
    """

    id: str
    name: str
    node_id: str = ""
    node_name: str = ""
    spec_version: int = 0
    running: bool = False
    memory_limit_bytes: int | None = None
    usage: Usage = Usage()
    totals: TrafficTotals = TrafficTotals()


class NodeStats(Model, frozen=True):
    """A node's latest usage: that of the whole machine, and the traffic through its load balancer.

    If the node has no recent sample, `unknown_reason` says why and all measurements are None. `sampled_at` is the Unix
    time at which the leader received the sample. `disk_path` is a directory on the measured file system.
    """

    id: str
    name: str
    running_tasks: int = 0
    sampled_at: float | None = None
    unknown_reason: str = ""
    cpu_count: int | None = None
    memory_total_bytes: int | None = None
    disk_total_bytes: int | None = None
    disk_path: str = ""
    usage: Usage = Usage()

    @property
    def disk_ratio(self) -> float | None:
        """The used fraction of the disk, as `df` computes it."""
        used = self.usage.disk_used_bytes
        return used / self.disk_total_bytes if used is not None and self.disk_total_bytes else None


class StatsPoint(Model, frozen=True):
    """The average usage in the interval that ends at Unix time `at`.

    `partial` is true if some tasks were not measured.
    """

    at: float
    usage: Usage = Usage()
    partial: bool = False
