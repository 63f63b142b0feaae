"""Requests for a replica count on a service whose count is set by its load."""

from __future__ import annotations

from swarmpy.errors import precondition
from swarmpy.model.spec.service_spec import ServiceSpec


def manual_scaling_problem(before: ServiceSpec, after: ServiceSpec) -> str:
    """Return why the `replicas` of `after` would have no effect, or an empty string.

    A change to or from 0 replicas always has an effect: it stops or starts the service.
    """
    if not (before.follows_load and after.follows_load and before.mode.replicas and after.mode.replicas):
        return ""
    return (
        f"service {before.name} is autoscaled, so its load sets the replica count: change its bounds with `swarmpy "
        "service update --replicas-min N --replicas-max N`, or turn autoscaling off with `--scale-on none`"
    )


def check_manual_scaling(before: ServiceSpec, after: ServiceSpec) -> None:
    """Raise FAILED_PRECONDITION if the `replicas` of `after` would have no effect."""
    if problem := manual_scaling_problem(before, after):
        raise precondition(problem)
