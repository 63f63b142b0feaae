"""A service's autoscaling policy."""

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
