"""Validation of a service's rollout policy, and of the parts of the spec that it relies on."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from swarmpy.errors import Problem
from swarmpy.model.networking.endpoints import AppProtocol, PublishMode
from swarmpy.model.networking.network import PREDEFINED
from swarmpy.model.spec.rollout import DEFAULT_ROLLOUT_POLICY, RolloutPolicy, UpdateHook
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import EndpointMode
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.validate.at_most_one import second_task_problem
from swarmpy.model.validate.checks import check_duration, check_no_nul

MAX_CANARY_TASKS: Final = 1_000_000


def check_rollout_policy(spec: ServiceSpec) -> Iterator[Problem]:
    """Check the values of the rollout policy, and that the service can be rolled out that way."""
    policy = spec.release
    if policy == DEFAULT_ROLLOUT_POLICY:
        return
    if spec.mode.kind.is_job:
        given = (field for field in policy.__struct_fields__ if getattr(policy, field))
        yield Problem(
            f"release.{next(given)}",
            "a job has no rolling update, so it cannot have a canary, error limits, a deadline or a hook: "
            "remove the setting, or try the new version as a job with another name",
        )
        return
    yield from _check_values(policy)
    if policy.before_update is not None:
        yield from _check_hook("release.before_update", policy.before_update)
    if policy.has_canary:
        yield from _check_canary(spec)
    else:
        for field in ("canary_weight", "promote_after_s"):
            if getattr(policy, field):
                yield Problem(f"release.{field}", "applies only to a canary: add one, or remove this setting")
    if policy.has_limits and not spec.routes:
        yield from _check_requests_are_counted(spec)


def _check_values(policy: RolloutPolicy) -> Iterator[Problem]:
    for field in ("deadline_s", "promote_after_s", "max_latency_s"):
        yield from check_duration(f"release.{field}", getattr(policy, field))
    for field in ("canary_weight", "max_error_ratio"):
        if not 0 <= (ratio := getattr(policy, field)) < 1:
            yield Problem(f"release.{field}", f"{ratio:g} is out of range: use a ratio from 0 to below 1")
    if not 0 <= policy.canary_ratio <= 1:
        yield Problem("release.canary_ratio", f"{policy.canary_ratio:g} is not a ratio: use a number from 0 to 1")
    if not 0 <= policy.canary_tasks <= MAX_CANARY_TASKS:
        yield Problem("release.canary_tasks", f"{policy.canary_tasks} is not a task count: use 0 to {MAX_CANARY_TASKS}")
    elif policy.canary_tasks and policy.canary_ratio:
        yield Problem("release.canary_tasks", "the canary has both a task count and a ratio: set one of them")


def _check_hook(path: str, hook: UpdateHook) -> Iterator[Problem]:
    if not hook.command or not hook.command[0]:
        yield Problem(f"{path}.command", "is missing: give the command to run before an update")
    yield from check_no_nul(f"{path}.command", "".join(hook.command))
    yield from check_duration(f"{path}.timeout_s", hook.timeout_s, above_zero=True)


def _check_canary(spec: ServiceSpec) -> Iterator[Problem]:
    """Reject services whose old and new tasks cannot run side by side behind the load balancer."""
    path = "release.canary_tasks" if spec.release.canary_tasks else "release.canary_ratio"
    if spec.at_most_one:
        yield second_task_problem(path, "a canary runs beside the old task", "remove the canary")
    if port := next((port for port in spec.endpoint.ports if port.mode is PublishMode.HOST), None):
        yield Problem(
            path,
            f"port {port.target} is published in host mode, where no load balancer can divide the traffic between "
            "a canary and the old tasks: publish it in ingress mode, or remove the canary",
        )
    if record := next(iter(mounts_of(spec.task).local), None):
        kind = "volume" if record.volume else "bind mount"
        yield Problem(
            path,
            f"a canary runs beside the old task, so both versions would write to the local {kind} {record.source}: "
            "mount it read-only, use a volume on shared storage such as NFS, or remove the canary",
        )
    elif record := next((record for record in mounts_of(spec.task).written if record.is_slot_volume), None):
        yield Problem(
            path,
            f"a canary runs in the slot of an old task, so both would write to that slot's volume {record.source}: "
            "mount it read-only, or remove the canary",
        )
    if spec.release.canary_weight and spec.endpoint.mode is EndpointMode.DNSRR and not spec.routes:
        yield Problem(
            "release.canary_weight",
            "with endpoint mode dnsrr, clients choose a task themselves: use endpoint mode vip, or remove the weight",
        )


def _check_requests_are_counted(spec: ServiceSpec) -> Iterator[Problem]:
    """Reject a rollout's error and latency limits if no load balancer counts the service's HTTP requests.

    This check is only for a service without routes, since requests on routes are always counted.
    """
    path = "release.max_error_ratio" if spec.release.max_error_ratio else "release.max_latency_s"
    remedy = "add a route, or publish a port with protocol http, such as 8080:80/http"
    ports = [p for p in spec.endpoint.ports if p.app_protocol is AppProtocol.HTTP and p.mode is PublishMode.INGRESS]
    has_network = any(attachment.target not in PREDEFINED for attachment in spec.task.networks)
    if not ports:
        problem = "requests are counted only on routes and on load-balanced HTTP ports, and the service has neither"
        yield Problem(path, f"{problem}: {remedy}")
    elif (has_network or spec.endpoint.mode is EndpointMode.DNSRR) and not any(port.publish for port in ports):
        clients = "on a network" if has_network else "with endpoint mode dnsrr"
        problem = f"port {ports[0].target} is only exposed, and requests between services {clients} are not counted"
        yield Problem(path, f"{problem}: {remedy}")
