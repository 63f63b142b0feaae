"""Validation of a service spec as a whole, including its name, mode, update settings and templates."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from swarmpy.errors import Problem, SwarmError
from swarmpy.model.cluster.constraints import SERVICE, parse
from swarmpy.model.networking.endpoints import PublishMode
from swarmpy.model.spec.schedule import load_timezone, next_run_after
from swarmpy.model.spec.service_spec import ContainerSpec, ServiceMode, ServiceSpec, UpdateConfig
from swarmpy.model.states import FailureAction, ModeKind, UpdateOrder, enum_name
from swarmpy.model.validate.at_most_one import check_at_most_one
from swarmpy.model.validate.autoscaling import check_autoscaling
from swarmpy.model.validate.backup import check_backup
from swarmpy.model.validate.checks import check_at_least, check_duration, check_labels
from swarmpy.model.validate.names import check_service_name
from swarmpy.model.validate.ports import check_endpoint, check_process_host_ports
from swarmpy.model.validate.primary import check_primary
from swarmpy.model.validate.rollout import check_rollout_policy
from swarmpy.model.validate.routes import check_routes
from swarmpy.model.validate.sizes import check_sizes
from swarmpy.model.validate.task import check_task
from swarmpy.model.workload.placeholders import HOSTNAME_STEPS, NAMES, UnknownPlaceholderError, expand
from swarmpy.util.template import TemplateStepBudget, TooManyStepsError

MAX_REPLICAS: Final = 1_000_000

SPEC_STEPS: Final = 50_000
"""The limit on evaluation steps for all templates of a spec together, so that many small ones cannot evade it."""


def validate_service(spec: ServiceSpec) -> list[Problem]:
    """Return all problems of a service spec. An empty list means that it is valid."""
    return check_sizes(spec) or list(_check_spec(spec))


def _check_spec(spec: ServiceSpec) -> Iterator[Problem]:
    yield from check_service_name("name", spec.name)
    yield from check_labels("labels", spec.labels)
    yield from check_task(spec.task, spec.effective_endpoint.ports)
    yield from check_templates(spec)
    yield from _check_mode(spec)
    yield from _check_service_constraints(spec)
    yield from _check_update_config("update", spec.update)
    yield from _check_update_config("rollback", spec.rollback)
    yield from check_endpoint(spec.endpoint)
    yield from check_routes(spec)
    yield from check_rollout_policy(spec)
    yield from check_autoscaling(spec, MAX_REPLICAS)
    yield from check_backup(spec)
    yield from check_at_most_one(spec)
    yield from check_primary(spec)
    yield from check_process_host_ports(spec.task, spec.endpoint.ports)


def _check_service_constraints(spec: ServiceSpec) -> Iterator[Problem]:
    """Reject `service` constraints that no task could ever satisfy."""
    for number, text in enumerate(spec.task.placement.constraints):
        try:
            found = parse(text)
        except SwarmError:
            continue  # already reported by `check_task`
        at = f"task.placement.constraints[{number}]"
        if found.key == SERVICE and spec.mode.kind.is_global:
            yield Problem(at, "a service constraint does not apply to global services: remove it")
        elif found.key == SERVICE and found.sign == "==" and found.holds(spec.name):
            yield Problem(
                at,
                f"{text} refers to the service itself, so its first task could never be placed: name another service",
            )


def _check_mode(spec: ServiceSpec) -> Iterator[Problem]:
    """Reject settings that do not apply to the service's mode."""
    mode, kind = spec.mode, enum_name(spec.mode.kind)
    if not 0 <= mode.replicas <= MAX_REPLICAS:
        yield Problem("mode.replicas", f"{mode.replicas} is not a valid replica count: use 0 to {MAX_REPLICAS}")
    elif mode.kind is not ModeKind.REPLICATED and mode.replicas != ServiceMode().replicas:
        yield Problem("mode.replicas", f"applies only to replicated mode, not to {kind}: remove it")
    for field in ("max_concurrent", "total_completions"):
        given = getattr(mode, field)
        if mode.kind is ModeKind.REPLICATED_JOB and not 0 <= given <= MAX_REPLICAS:
            yield Problem(f"mode.{field}", f"{given} is not a valid task count: use 0 to {MAX_REPLICAS}")
        elif mode.kind is not ModeKind.REPLICATED_JOB and given:
            yield Problem(f"mode.{field}", f"applies only to replicated-job mode, not to {kind}: remove it")
    yield from _check_schedule(mode)
    yield from check_duration("mode.timeout_s", mode.timeout_s)
    if mode.timeout_s and not mode.kind.is_job:
        yield Problem("mode.timeout_s", f"applies only to jobs, not to {kind} mode: remove it")
    if mode.kind.is_global and spec.task.placement.max_replicas:
        yield Problem("task.placement.max_replicas", f"{kind} mode runs one task on each eligible node: remove it")
    fixed = next((p for p in spec.endpoint.ports if p.mode is PublishMode.HOST and p.published), None)
    for path, config in (("update", spec.update), ("rollback", spec.rollback)):
        if mode.kind.is_job and config != UpdateConfig(is_said=config.is_said):
            yield Problem(path, "applies only to long-running services: an updated job runs again from the start")
        elif mode.kind.is_global and fixed is not None and config.order is UpdateOrder.START_FIRST:
            yield Problem(
                f"{path}.order",
                f"two tasks on one node cannot both use the host port {fixed.published}: use stop-first",
            )


def _check_schedule(mode: ServiceMode) -> Iterator[Problem]:
    schedule = mode.schedule
    if schedule is None:
        return
    if not mode.kind.is_job:
        yield Problem("mode.schedule", f"applies only to jobs, not to {enum_name(mode.kind)} mode: remove it")
        return
    yield from check_at_least("mode.schedule.history", schedule.history, 1)
    try:
        load_timezone(schedule.timezone)
    except SwarmError as error:
        yield Problem("mode.schedule.timezone", error.message)
        return
    try:
        next_run_after(schedule, 0.0)
    except SwarmError as error:
        yield Problem("mode.schedule.cron", error.message)


def _check_update_config(path: str, config: UpdateConfig) -> Iterator[Problem]:
    yield from check_at_least(f"{path}.parallelism", config.parallelism, 0, "0 is all at once")
    yield from check_duration(f"{path}.delay_s", config.delay_s)
    yield from check_duration(f"{path}.monitor_s", config.monitor_s)
    if not 0 <= config.max_failure_ratio <= 1:
        yield Problem(
            f"{path}.max_failure_ratio", f"{config.max_failure_ratio:g} is not a ratio: use a number from 0 to 1"
        )
    if config.failure_action is FailureAction.ROLLBACK and path == "rollback":
        yield Problem(f"{path}.failure_action", "a rollback is never rolled back: use pause or continue")


def check_templates(spec: ServiceSpec) -> Iterator[Problem]:
    """Expand every template of the spec with the service's labels and sample values."""
    container, fields, shared = spec.task.container, dict.fromkeys(NAMES, "1"), TemplateStepBudget(SPEC_STEPS)
    templates = [("hostname", container.hostname, TemplateStepBudget(HOSTNAME_STEPS))]
    templates += [(path, text, shared) for path, text in _templates(container)]
    for path, text, steps in templates:
        try:
            expand(text, fields, spec.labels, steps=steps)
        except UnknownPlaceholderError as error:
            known = ", ".join(error.known)
            yield Problem(f"task.container.{path}", f"unknown placeholder {error.name}: use one of {known}")
        except TooManyStepsError as error:
            yield Problem(f"task.container.{path}", error.message)
            return


def _templates(container: ContainerSpec) -> Iterator[tuple[str, str]]:
    for number, pair in enumerate(container.env):
        yield f"env[{number}]", pair.partition("=")[2]
    for number, mount in enumerate(container.mounts):
        yield f"mounts[{number}].source", mount.source
        yield f"mounts[{number}].target", mount.target
        yield f"mounts[{number}].options['subpath']", mount.options.get("subpath", "")
        for field, pairs in (("driver_options", mount.driver_options), ("labels", mount.labels)):
            yield from ((f"mounts[{number}].{field}[{name!r}]", value) for name, value in sorted(pairs.items()))
