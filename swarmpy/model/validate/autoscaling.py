"""Validation of a service's autoscaling policy, and that the load it names can be measured."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from swarmpy.errors import Problem
from swarmpy.model.networking.endpoints import AppProtocol, PublishMode
from swarmpy.model.spec.autoscaling import AutoscalingPolicy
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import ModeKind, enum_name
from swarmpy.model.validate.checks import check_duration

MIN_IDLE_AFTER_S: Final = 10.0
"""The shortest idle period before a service scales to zero. Nodes report their traffic only every five seconds."""
MIN_TARGET: Final = 0.01
MAX_TARGET: Final = 10**9


def check_autoscaling(spec: ServiceSpec, max_replicas: int) -> Iterator[Problem]:
    """Check the autoscaling policy. `max_replicas` is the most that any service may have."""
    policy = spec.autoscaling
    if policy is None:
        return
    if spec.mode.kind is not ModeKind.REPLICATED:
        yield Problem(
            "autoscaling",
            f"a {enum_name(spec.mode.kind)} service has no replica count to adjust: "
            "use replicated mode, or remove the autoscaling settings",
        )
        return
    yield from _check_bounds(policy, max_replicas)
    for field in ("cpu_ratio", "requests_per_s", "connections"):
        if (target := getattr(policy, field)) and not MIN_TARGET <= target <= MAX_TARGET:
            yield Problem(f"autoscaling.{field}", f"{target:g} is out of range: use {MIN_TARGET} to {MAX_TARGET}")
    yield from check_duration("autoscaling.scale_down_after_s", policy.scale_down_after_s)
    yield from check_duration("autoscaling.idle_after_s", policy.idle_after_s)
    if policy.cpu_ratio:
        yield from _check_cpu(spec, policy.cpu_ratio)
    yield from _check_traffic_is_counted(spec, policy)


def _check_bounds(policy: AutoscalingPolicy, max_replicas: int) -> Iterator[Problem]:
    lowest, highest = policy.min_replicas, policy.max_replicas
    if not policy.has_targets:
        if lowest or highest or not policy.idle_after_s:
            yield Problem(
                "autoscaling.requests_per_s",
                "is missing, so nothing would change the replica count: "
                "give a target for one task, such as cpu=70%, requests=50 or connections=100",
            )
    elif not highest:
        yield Problem("autoscaling.max_replicas", "is missing: give the most replicas that the load may cause")
    elif not 0 < highest <= max_replicas:
        yield Problem("autoscaling.max_replicas", f"{highest} is not a valid replica count: use 1 to {max_replicas}")
    elif lowest < 0:
        yield Problem("autoscaling.min_replicas", f"{lowest} is not a valid replica count: use 1 to {highest}")
    elif lowest > highest:
        yield Problem(
            "autoscaling.min_replicas", f"{lowest} is above the maximum of {highest}: lower it, or raise the maximum"
        )


def _check_cpu(spec: ServiceSpec, ratio: float) -> Iterator[Problem]:
    reserved, limit = spec.task.reservations.nano_cpus, spec.task.limits.nano_cpus
    if not reserved and not limit:
        yield Problem(
            "autoscaling.cpu_ratio",
            "a CPU target is a share of a task's CPU reservation or limit, and the service has neither: "
            "set one, or scale on requests or connections",
        )
    elif limit and ratio * (reserved or limit) >= limit:
        yield Problem(
            "autoscaling.cpu_ratio",
            f"the CPU limit of {limit / 1e9:g} keeps tasks from exceeding this target: lower it, or raise the limit",
        )


def _check_traffic_is_counted(spec: ServiceSpec, policy: AutoscalingPolicy) -> Iterator[Problem]:
    balanced = [port for port in spec.endpoint.ports if port.mode is PublishMode.INGRESS and port.publish]
    if policy.requests_per_s and not spec.routes and all(p.app_protocol is not AppProtocol.HTTP for p in balanced):
        yield Problem(
            "autoscaling.requests_per_s",
            "requests are counted only on routes and on load-balanced HTTP ports, and the service has neither: "
            "add a route, publish a port with protocol http, such as 8080:80/http, or scale on connections",
        )
    for field in ("connections", "idle_after_s"):
        if getattr(policy, field) and not spec.routes and not balanced:
            yield Problem(
                f"autoscaling.{field}",
                "clients are seen only on routes and on ports published in ingress mode, and the service has neither: "
                "add one, or remove this setting",
            )
    if 0 < policy.idle_after_s < MIN_IDLE_AFTER_S:
        yield Problem("autoscaling.idle_after_s", f"is too short to be measured: use {MIN_IDLE_AFTER_S:g}s or more")
    host_port = next((port for port in spec.endpoint.ports if port.mode is PublishMode.HOST), None)
    if policy.idle_after_s and host_port is not None:
        yield Problem(
            "autoscaling.idle_after_s",
            f"port {host_port.target} is published in host mode, where clients cannot wake the service: "
            "publish it in ingress mode, or remove this setting",
        )
