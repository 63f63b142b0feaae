"""A service's autoscaling policy, and the autoscaler's latest decision."""

from swarmpy.model.base import Model


class AutoscalingPolicy(Model, frozen=True):
    """Bounds for a service's replica count, and the load that one task should carry. A target of 0 is not used.

    Attributes:
        cpu_ratio: CPU use, as a share of the task's reservation or limit.
        requests_per_s: HTTP requests.
        connections: open connections. With several targets, the one that needs the most replicas wins.
        idle_after_s: how long without traffic until the service is scaled to zero; 0 for never.
        scale_down_after_s: how long the load must stay low before replicas are removed.
    """

    min_replicas: int = 0
    max_replicas: int = 0
    cpu_ratio: float = 0.0
    requests_per_s: float = 0.0
    connections: int = 0
    idle_after_s: float = 0.0
    scale_down_after_s: float = 300.0

    @property
    def has_targets(self) -> bool:
        """Whether the load sets the replica count. If not, the service only scales between zero and its `replicas`."""
        return bool(self.cpu_ratio or self.requests_per_s or self.connections)

    @property
    def counts_traffic(self) -> bool:
        """Whether a target depends on the traffic through every node, not only on the service's own tasks."""
        return bool(self.requests_per_s or self.connections)

    def clamp(self, replicas: int) -> int:
        """Return the nearest count within the bounds. Only idleness takes a service below one replica."""
        return max(1, self.min_replicas, min(replicas, self.max_replicas))


class ScalingDecision(Model, frozen=True):
    """The replica count that the autoscaler chose at Unix time `at`, and a `reason` that shows the calculation.

    A count of 0 means that the service is idle. Idleness applies only to the spec at `spec_revision`, so changing an
    idle service starts a task, which verifies the change.
    """

    replicas: int
    at: float = 0.0
    reason: str = ""
    spec_revision: int = 0
