"""Validation of the primary check: the service must have no setting that relies on several tasks getting traffic."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.errors import Problem
from swarmpy.model.networking.endpoints import PublishMode
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import EndpointMode, ModeKind, enum_name


def check_primary(spec: ServiceSpec) -> Iterator[Problem]:
    """Reject each setting that cannot work while only the primary gets traffic."""
    container = spec.task.container
    if container.primary is None or not container.has_primary_check:
        return
    for field in ("retries", "start_period_s", "start_interval_s"):
        if getattr(container.primary, field):
            yield Problem(f"task.container.primary.{field}", "has no effect, since every result counts: remove it")
    for path, problem, fix in _conflicts(spec):
        yield Problem(path, f"{problem}, but with a primary check only the primary gets traffic: {fix}")


def _conflicts(spec: ServiceSpec) -> Iterator[tuple[str, str, str]]:
    """Yield the path of each such setting, with the problem and the fix."""
    policy = spec.release
    if spec.mode.kind is not ModeKind.REPLICATED:
        yield "mode.kind", f"{enum_name(spec.mode.kind)} mode has no standby replicas", "use replicated mode"
    if spec.autoscaling is not None:
        yield "autoscaling", "autoscaling follows the traffic of all replicas", "set a fixed number of replicas"
    if policy.has_canary:
        path = "release.canary_tasks" if policy.canary_tasks else "release.canary_ratio"
        yield path, "a canary needs a share of the traffic", "remove the canary"
    if policy.has_limits:
        path = "release.max_error_ratio" if policy.max_error_ratio else "release.max_latency_s"
        yield path, "this limit compares the traffic of old and new tasks", "remove it"
    if spec.endpoint.mode is EndpointMode.DNSRR:
        problem = "dnsrr lets clients keep the address of a former primary"
        yield "endpoint.mode", problem, f"use the mode vip; tasks.{spec.name} still resolves to all replicas"
    for number, port in enumerate(spec.endpoint.ports):
        if port.mode is PublishMode.HOST:
            yield f"endpoint.ports[{number}].mode", "a host-mode port leads to every task", "use ingress mode"
