"""Stack quotas: how much of its quota a stack uses, and which changes exceed the quota. Pure.

A service's usage is the maximum number of tasks that its spec allows, times each task's resource limit. Specs are
counted instead of running tasks because the control loops start tasks without a quota check. This way, the loops stay
within what the spec's author was allowed.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from msgspec.structs import replace

from swarmpy.errors import Problem, invalid
from swarmpy.model.access.users import NO_QUOTA, Grant, Quota
from swarmpy.model.allowlist.changes import is_scaling
from swarmpy.model.cluster import constraints
from swarmpy.model.cluster.node import Node
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import ConcurrencyPolicy, ModeKind
from swarmpy.model.workload.helper_services import is_helper
from swarmpy.model.workload.rollout_progress import is_update_open
from swarmpy.model.workload.service import Service
from swarmpy.util.units import human_bytes, is_whole_number, parse_memory_bytes, parse_nano_cpus

UNLIMITED: Final = "none"


def _parse_count(text: str) -> int:
    if not is_whole_number(text) or int(text) >= 2**63:
        raise invalid(f"invalid number of replicas {text[:40]!r}: write a whole number")
    return int(text)


@dataclass(frozen=True, slots=True)
class _Resource:
    """A resource that a quota can limit.

    `field` is the name of the resource's attribute in `Quota`. If tasks have a limit for the resource, `Resources` has
    an attribute of the same name.
    """

    key: str
    field: str
    parse: Callable[[str], int]
    format: Callable[[int], str]
    limit_flag: str = ""


_TASK_RESOURCES: Final = (
    _Resource("replicas", "replicas", _parse_count, str),
    _Resource("cpus", "nano_cpus", parse_nano_cpus, lambda nano: f"{nano / 1e9:g}", "--limit-cpu"),
    _Resource("memory", "memory_bytes", parse_memory_bytes, human_bytes, "--limit-memory"),
)
_RESOURCES: Final = (*_TASK_RESOURCES, _Resource("images", "image_bytes", parse_memory_bytes, human_bytes))


def parse_quota(values: Iterable[str], quota: Quota = NO_QUOTA) -> Quota:
    """Return `quota` with the changes in texts such as `replicas=20,cpus=4,memory=8g` or `cpus=none`.

    Raises:
        SwarmError: INVALID_ARGUMENT.
    """
    for text in (part.strip() for value in values for part in value.split(",")):
        key, _, value = text.partition("=")
        resource = next((resource for resource in _RESOURCES if resource.key == key), None)
        if resource is None:
            raise invalid(f"unknown quota {text[:40]!r}: write it like replicas=20,cpus=4,memory=8g,images=20g")
        amount = 0 if value == UNLIMITED else resource.parse(value)
        if not amount and value != UNLIMITED:
            raise invalid(f"invalid quota {text!r}: the limit must be above 0; to remove it, write {key}={UNLIMITED}")
        quota = replace(quota, **{resource.field: amount})
    return quota


def format_quota(quota: Quota) -> str:
    """Return a quota as it is written after `--quota`; empty if it limits nothing."""
    return ",".join(
        f"{resource.key}={resource.format(amount)}"
        for resource in _RESOURCES
        if (amount := getattr(quota, resource.field))
    )


def quota_on(grants: Iterable[Grant], stack: str) -> Quota:
    """Return the quota on a stack: for each resource, the highest limit that any grant on the stack sets.

    A grant that sets no limit does not remove the limits of other grants.
    """
    quotas = [grant.quota for grant in grants if grant.covers(stack)]
    return Quota(
        **{
            resource.field: max((getattr(quota, resource.field) for quota in quotas), default=0)
            for resource in _RESOURCES
        }
    )


class CountedService(NamedTuple):
    """A service as it counts against a quota: its spec, and the `replaced` spec while those tasks can run or return.

    `is_held` means that new slots still get the `replaced` spec.
    """

    spec: ServiceSpec
    replaced: ServiceSpec | None = None
    is_held: bool = False


def counted(service: Service) -> CountedService:
    spec, previous = service.spec, service.previous_spec
    has_older_run = any(run.is_active and run.spec_version != service.spec_version for run in service.runs)
    if previous is None or previous.task == spec.task or not (has_older_run or is_update_open(service)):
        return CountedService(spec)
    return CountedService(spec, previous, _is_gated(spec) or service.update_status.state.is_paused)


def _is_gated(spec: ServiceSpec) -> bool:
    return spec.release.has_canary or spec.release.before_update is not None


class QuotaViolation(NamedTuple):
    """Why a change to `service` is refused. The problem's path is a field of its spec."""

    service: str
    problem: Problem


def check_quota(
    quota: Quota,
    before: Mapping[str, CountedService],
    after: Mapping[str, CountedService],
    nodes: Sequence[Node],
    *,
    is_rollback: bool = False,
) -> list[QuotaViolation]:
    """Return how a change to a stack violates a quota. `before` and `after` have all its services, by name.

    A stack that is over its quota can still be changed in any way that does not raise its usage. If another user has
    deployed a service without resource limits, it can only be scaled down, restarted and rolled back until it gets
    limits.
    """
    return [
        violation
        for resource in _TASK_RESOURCES
        if (allowed := getattr(quota, resource.field))
        for violation in _check_resource(resource, allowed, before, after, nodes, is_rollback=is_rollback)
    ]


class _Usage(NamedTuple):
    """A service's use of one resource, and the number of its tasks that have no limit for it."""

    amount: int = 0
    unlimited_tasks: int = 0


def _check_resource(
    resource: _Resource,
    allowed: int,
    before: Mapping[str, CountedService],
    after: Mapping[str, CountedService],
    nodes: Sequence[Node],
    *,
    is_rollback: bool,
) -> Iterator[QuotaViolation]:
    old, new = ({name: _usage(resource, spec, nodes) for name, spec in side.items()} for side in (before, after))
    quota = f"the quota {resource.key}={resource.format(allowed)}"
    path = f"task.limits.{resource.field}" if resource.limit_flag else "mode.replicas"
    for name, usage in new.items():
        if _has_overlapping_runs(after[name]) and not (name in before and _has_overlapping_runs(before[name])):
            message = f"runs that may overlap cannot be counted for {quota}: use the concurrency `forbid` or `replace`"
            yield QuotaViolation(name, Problem("mode.schedule", message))
        is_changed = name in before and not is_rollback and _changes_tasks(before[name].spec, after[name].spec)
        is_new_unlimited = is_changed and _tasks_usage(resource, after[name].spec, 1).unlimited_tasks
        if is_new_unlimited or usage.unlimited_tasks > old.get(name, _Usage()).unlimited_tasks:
            how = f"`{resource.limit_flag}` or `deploy.resources.limits.{resource.key}`"
            yield QuotaViolation(
                name, Problem(path, f"{quota} needs a limit for each task: a deployer sets it with {how}")
            )
    total = sum(usage.amount for usage in new.values())
    if total > max(allowed, sum(usage.amount for usage in old.values())):
        name = max(new, key=lambda name: new[name].amount - old.get(name, _Usage()).amount)
        message = (
            f"the stack would use {resource.key}={resource.format(total)}, of which {name} has "
            f"{resource.format(new[name].amount)}, and that exceeds {quota}: first scale another service down, or ask "
            "an admin for a higher `--quota`"
        )
        yield QuotaViolation(name, Problem(path, message))


def _usage(resource: _Resource, service: CountedService, nodes: Sequence[Node]) -> _Usage:
    if is_helper(service.spec.name):  # a helper's usage is counted with the service that it belongs to
        return _Usage()
    tasks = _max_tasks(service.spec, nodes)
    usages = [_tasks_usage(resource, service.spec, tasks)]
    if service.replaced is not None:
        old_tasks = max(_max_tasks(service.replaced, nodes), tasks if service.is_held else 0)
        usages.append(_tasks_usage(resource, service.replaced, old_tasks))
    return _Usage(max(usage.amount for usage in usages), max(usage.unlimited_tasks for usage in usages))


def _tasks_usage(resource: _Resource, spec: ServiceSpec, tasks: int) -> _Usage:
    if not resource.limit_flag:
        return _Usage(tasks)
    limit, reservation = getattr(spec.task.limits, resource.field), getattr(spec.task.reservations, resource.field)
    return _Usage(tasks * max(limit, reservation), 0 if limit else tasks)


def _max_tasks(spec: ServiceSpec, nodes: Sequence[Node]) -> int:
    """Return the most tasks that a spec runs at once, apart from those that overlap during an update."""
    mode = spec.mode
    if mode.kind is ModeKind.REPLICATED:
        tasks = spec.autoscaling.max_replicas if spec.autoscaling and spec.follows_load else mode.replicas
    elif mode.kind is ModeKind.REPLICATED_JOB:
        tasks = min(mode.total_completions, mode.max_concurrent or mode.total_completions)
    else:  # at least one, because a matching node may join
        rules = [constraints.parse(text) for text in spec.task.placement.constraints]
        tasks = max(1, sum(all(constraints.matches(rule, node) for rule in rules) for node in nodes))
    return max(tasks, 1) if spec.release.before_update is not None else tasks


def _changes_tasks(before: ServiceSpec, after: ServiceSpec) -> bool:
    return before is not after and not is_scaling(before, replace(before, task=after.task))


def _has_overlapping_runs(service: CountedService) -> bool:
    schedule = service.spec.mode.schedule
    return schedule is not None and schedule.concurrency is ConcurrencyPolicy.ALLOW
