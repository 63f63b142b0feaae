"""Computation of the steps of a stack deploy. No I/O."""

from __future__ import annotations

import enum
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from hashlib import sha256
from typing import Final

import msgspec

from swarmpy.compose.diff.equivalence import are_equivalent
from swarmpy.compose.file_owners import keep_file_owners
from swarmpy.compose.order import StackService, find_cycle, sort_by_dependencies
from swarmpy.model.networking.endpoints import published_ports_conflict
from swarmpy.model.spec.payloads import READ_ONLY_ARCHIVE
from swarmpy.model.spec.service_spec import PortSpec, ServiceSpec
from swarmpy.model.states import RestartCondition, UpdateOrder
from swarmpy.model.storage.changes.renames import contested_mounts, has_same_image, is_taken_over, may_be_second_copy
from swarmpy.model.workload.job import has_failed
from swarmpy.model.workload.retries import has_given_up
from swarmpy.model.workload.rollout_progress import awaited_action
from swarmpy.model.workload.rollout_status import RolloutAction
from swarmpy.model.workload.route_claims import RouteClaims, without_conflicting_routes
from swarmpy.model.workload.run_once import RESTART_ADVICE, find_stopped_task, with_restart_condition
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.verdict import VerdictState
from swarmpy.parsing.pairs import merge_env
from swarmpy.parsing.ports import deduplicate_ports

STOP_MARGIN_S: Final = 30.0
"""How much longer than its grace period a removed service may take to stop."""
RESTART_TIMEOUT_S: Final = 120.0
"""How long a service's update waits for the rollouts of its `depends_on` services that have no condition.

The wait is limited because such a dependency may be unable to start until the waiting service has been updated.
"""


class DeployAction(enum.Enum):
    CREATE = "create"
    UPDATE = "update"
    KEEP = "keep"
    REMOVE = "remove"
    RETRY = "retry"
    """Send an unchanged spec again, which resumes what the last deploy left unfinished."""
    FREE_PORTS = "free-ports"
    """Remove ports or routes from this service, so that a service that is deployed before it can take them over."""


@dataclass(frozen=True)
class DeployStep:
    """One deploy step. `service` is the current state, and `spec` the desired state.

    `reason` explains a retry, why a port or route is given up, or why an unchanged service is down.
    """

    action: DeployAction
    name: str
    service: Service | None = None
    spec: ServiceSpec | None = None
    reason: str = ""


def plan_deploy(
    desired: Sequence[StackService], existing: Sequence[Service], *, prune: bool, tasks: Iterable[Task] = ()
) -> list[DeployStep]:
    """Return the steps that turn the existing services into the desired ones: removals first, then by dependency.

    If a route moves between services, its old service is updated or removed after its new service, so that the route is
    always served. The exception is an old service that also hands over its data, which must not have two writers.

    Args:
        tasks: the tasks of present services that have fewer running tasks than desired.

    Raises:
        SwarmError: INVALID_ARGUMENT if there is a dependency cycle.
    """
    by_name = {service.name: service for service in existing}
    wanted = {service.spec.name for service in desired}
    pruned = [service for name, service in sorted(by_name.items()) if prune and name not in wanted]
    by_service: defaultdict[str, list[Task]] = defaultdict(list)
    for task in tasks:
        by_service[task.service_id].append(task)
    steps = []
    for wanted_service in deploy_order(desired, by_name):
        spec, deployed = with_deployed_values(wanted_service, by_name), by_name.get(wanted_service.spec.name)
        steps.append(plan_service(spec, deployed, by_service[deployed.id] if deployed else ()))
    for service in reversed(pruned):
        takers = [number for number, step in enumerate(steps) if step.spec and _takes_route(step.spec, service)]
        created = (step.spec for step in steps if step.action is DeployAction.CREATE and step.spec is not None)
        frees_data = any(takes_data(spec, service.spec) for spec in created)
        removal = DeployStep(DeployAction.REMOVE, service.name, service)
        steps.insert(takers[-1] + 1 if takers and not frees_data else 0, removal)
    return list(_with_freed_ports(steps))


def deploy_digest(services: Sequence[StackService]) -> str:
    """Return a digest of the specs, which identifies a deploy.

    A failed deploy and its retry have the same digest, so a rollback undoes them together.
    """
    return sha256(msgspec.msgpack.encode([service.spec for service in services], order="deterministic")).hexdigest()


def deploy_order(desired: Sequence[StackService], existing: Mapping[str, Service]) -> list[StackService]:
    """Return the services in the order of their changes. Raises INVALID_ARGUMENT if there is a dependency cycle."""
    return sort_by_dependencies(_after_route_takers(desired, existing))


def must_not_overlap(pruned: Service, spec: ServiceSpec, *, is_new: bool) -> bool:
    """Return whether a pruned service must stop before the service with `spec` starts.

    It must if `spec` takes over its data. It must also if `spec` looks like the same service under a new name, and two
    copies of that service must not run at once.
    """
    if is_new and may_be_second_copy(pruned.spec, spec):
        return True
    is_renamed = (
        is_new and has_same_image(pruned.spec, spec) and not (spec.mode.kind.is_job or pruned.spec.mode.kind.is_job)
    )
    is_exclusive = pruned.update_policy.order is UpdateOrder.STOP_FIRST and not _takes_route(spec, pruned)
    return takes_data(spec, pruned.spec) or (is_renamed and is_exclusive)


def takes_data(spec: ServiceSpec, old: ServiceSpec) -> bool:
    """Return whether `spec` writes to data that `old`, a service about to be pruned, must not share with it."""
    return any(is_taken_over(mount, old, spec, is_same_file=True) for mount in contested_mounts(old, spec))


def _takes_route(spec: ServiceSpec, holder: Service) -> bool:
    held = {route.address for route in holder.spec.routes}
    return spec.name != holder.name and any(route.address in held for route in spec.routes)


def _after_route_takers(desired: Sequence[StackService], existing: Mapping[str, Service]) -> list[StackService]:
    """Make each service depend on the services that take over one of its routes, unless that would form a cycle."""
    after = {service.short: service.after for service in desired}
    routed = [service for service in desired if service.spec.routes]
    for service in desired:
        if (holder := existing.get(service.spec.name)) is None or not holder.spec.routes:
            continue
        for taker in (service for service in routed if _takes_route(service.spec, holder)):
            names = tuple(dict.fromkeys((*after[service.short], taker.short)))
            if not find_cycle(after | {service.short: names}):
                after[service.short] = names
    return [replace(service, after=after[service.short]) for service in desired]


def with_deployed_values(desired: StackService, existing: Mapping[str, Service]) -> ServiceSpec:
    """Return the desired spec, keeping environment values that the Docker CLI parsed differently in an earlier deploy.

    swarmpy parses quotes and numbers differently. Otherwise a redeploy of the same file could change a value such as
    the password of an existing database.
    """
    spec, service = desired.spec, existing.get(desired.spec.name)
    deployed = set(service.spec.task.container.env) if service is not None else set()
    kept = [entry for name, value in desired.docker_env.items() if (entry := f"{name}={value}") in deployed]
    container = msgspec.structs.replace(spec.task.container, env=merge_env(spec.task.container.env, kept))
    return msgspec.structs.replace(spec, task=msgspec.structs.replace(spec.task, container=container))


def plan_service(spec: ServiceSpec, service: Service | None, tasks: Collection[Task]) -> DeployStep:
    """Return the step that gives a service, which may not exist yet, the desired spec."""
    if service is None:
        return DeployStep(DeployAction.CREATE, spec.name, spec=spec)
    # Keep the force_update counter, so that an earlier `update --force` does not count as a change.
    task = msgspec.structs.replace(spec.task, force_update=service.spec.task.force_update)
    spec = keep_file_owners(msgspec.structs.replace(spec, task=task), service.spec)
    if _only_changes_defaults(spec, service):
        return DeployStep(DeployAction.KEEP, spec.name, service, spec)
    if not are_equivalent(spec, service.spec):
        return DeployStep(DeployAction.UPDATE, spec.name, service, spec)
    if reason := _retry_reason(service, tasks):
        return DeployStep(DeployAction.RETRY, spec.name, service, service.spec, reason)
    has_exited = find_stopped_task(service, tasks) is not None
    reason = f"has exited with code 0, and is not started again: {RESTART_ADVICE}" if has_exited else ""
    return DeployStep(DeployAction.KEEP, spec.name, service, spec, reason)


def _only_changes_defaults(spec: ServiceSpec, service: Service) -> bool:
    """Return whether a job is not failing, and `spec` differs only in settings that the deploy has chosen itself.

    Those are the two default restart conditions, and whether sent files are writable. Every change reruns a job, but an
    upgrade of swarmpy or a change to another service's `depends_on` must not.
    """
    is_failing = has_failed(service.runs) or (service.verdict is not None and service.verdict.state is VerdictState.BAD)
    if not spec.mode.is_one_off or is_failing or are_equivalent(spec, service.spec):
        return False
    deployed = service.spec.task.restart.condition
    if {deployed, spec.task.restart.condition} == {RestartCondition.ANY, RestartCondition.NONE}:
        spec = with_restart_condition(spec, deployed)
    return are_equivalent(_with_read_only_files(spec), _with_read_only_files(service.spec))


def _with_read_only_files(spec: ServiceSpec) -> ServiceSpec:
    """Return the spec with read-only sent files. Adding or removing `:ro` still shows, in the names of the secrets."""
    replace, container = msgspec.structs.replace, spec.task.container
    secrets = tuple(replace(part, mode=READ_ONLY_ARCHIVE) if part.archive_part else part for part in container.secrets)
    return replace(spec, task=replace(spec.task, container=replace(container, secrets=secrets)))


def _retry_reason(service: Service, tasks: Collection[Task]) -> str:
    """Return why a service will not converge without a retry, or an empty string."""
    if service.spec.mode.kind.is_job:
        failed = has_failed(service.runs) and service.spec.mode.schedule is None
        return f"run {service.iteration} failed" if failed else ""
    if service.update_status.state.is_paused:
        return "" if awaited_action(service) is RolloutAction.RESUME else "its update is paused"
    latest = {task.slot_id: task for task in sorted(tasks, key=lambda task: task.created_at)}
    occupied = {task.slot_id for task in tasks if task.is_wanted}
    lost = [slot for slot, task in latest.items() if slot not in occupied and has_given_up(task, service.restart)]
    return f"task {min(lost)} is no longer restarted" if lost else ""


def _with_freed_ports(steps: Sequence[DeployStep]) -> Iterator[DeployStep]:
    """Yield the deploy steps, with extra steps that free ports and routes.

    A step may need a port or route of a service that is only updated or removed later. A step that frees the port or
    route is then inserted before it.
    """
    later = (DeployAction.UPDATE, DeployAction.REMOVE)
    holders = {step.name: step.service for step in steps if step.service is not None and step.action in later}
    for step in steps:
        holders.pop(step.name, None)
        wanted = [port for port in step.spec.endpoint.ports if port.published] if step.spec else []
        routes = step.spec.routes if step.spec else ()
        claims = RouteClaims()
        claims.add(step.name, routes)
        for name, holder in holders.items() if wanted else ():
            if spec := without_ports(holder.spec, wanted):
                holders[name] = msgspec.structs.replace(holder, spec=spec)
                yield DeployStep(DeployAction.FREE_PORTS, name, holder, spec, f"its port moves to {step.name}")
        for name, holder in holders.items() if routes else ():
            if (spec := without_conflicting_routes(holder.spec, claims)) is not holder.spec:
                holders[name] = msgspec.structs.replace(holder, spec=spec)
                reason = f"a route conflicts with {step.name}"
                yield DeployStep(DeployAction.FREE_PORTS, name, holder, spec, reason)
        yield step


def without_ports(spec: ServiceSpec, wanted: Sequence[PortSpec]) -> ServiceSpec | None:
    """Return the spec with ports that conflict with `wanted` unpublished, or None if there is no conflict.

    The ports stay exposed, so that the tasks are not replaced.
    """
    ports = tuple(
        PortSpec(port.target, transport=port.transport, app_protocol=port.app_protocol, publish=False)
        if any(published_ports_conflict(port, other) for other in wanted)
        else port
        for port in spec.endpoint.ports
    )
    if ports == spec.endpoint.ports:
        return None
    return msgspec.structs.replace(
        spec, endpoint=msgspec.structs.replace(spec.endpoint, ports=deduplicate_ports(ports))
    )
