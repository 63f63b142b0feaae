"""What an exit with code 0 means for a stack's service that has no restart policy. Pure.

Such a service may be a migration, so swarmpy's defaults give it the restart condition `on-failure`. But it may also be
a database, and the stack file does not say which. So the decision depends on what the node has observed of the task:

    it was signalled, or had listened on a port      restarted
    its update is open, and the old task was steady  restarted, and judged like a crash
    it had stayed up for longer than a deploy waits  not restarted, and reported as an issue
    none of these                                    not restarted

How long a task runs does not tell a seed script from a worker that exits with 0 to be restarted, so the file decides.
A service with a `sign_of_server`, or with Docker Swarm's `deploy` settings, has that program's default policy `any`.
The rules above still apply while it is *on trial*: from its creation until it has outlasted a deploy. If it has a sign
of a server, its exit then fails the deploy.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

from msgspec.structs import replace

from swarmpy.model.spec.service_spec import Healthcheck, RestartPolicy, ServiceSpec
from swarmpy.model.states import RestartCondition, Runtime, TaskState
from swarmpy.model.workload.rollout_progress import first_monitor_s, is_update_open
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.verdict import VerdictState
from swarmpy.reasons import Reason

RESTART_ADVICE: Final = "give it `restart: always` if it must keep running, or `restart: on-failure` if it runs once"
_DEFAULT_POLICY: Final = RestartPolicy(condition=RestartCondition.ON_FAILURE)


def runs_once(spec: ServiceSpec) -> bool:
    """Return whether a service is a job whose failed tasks are not retried, like one that other services await."""
    return spec.mode.is_one_off and spec.task.restart.condition is RestartCondition.NONE


def with_restart_condition(spec: ServiceSpec, condition: RestartCondition) -> ServiceSpec:
    return replace(spec, task=replace(spec.task, restart=replace(spec.task.restart, condition=condition)))


def looks_like_default(spec: ServiceSpec) -> bool:
    """Return whether a spec has the `on-failure` policy that a deploy gives by default to a possible one-off task.

    If the user has written an identical policy, `omitted.has_restart_policy` marks that. The default itself has no
    marker, so that services deployed by release 0.5.0 are recognized too.
    """
    task = spec.task
    is_plain = task.runtime is Runtime.CONTAINER and not _is_enabled(task.container.healthcheck)
    return task.restart == _DEFAULT_POLICY and is_plain and not (spec.endpoint.ports or spec.mode.kind.is_job)


def may_run_once(service: Service) -> bool:
    """Return whether a service may be a run-once task: the user gave it no restart policy, so the swarm must decide."""
    omitted = service.spec.omitted
    is_left = omitted is not None and not omitted.has_restart_policy
    is_default = is_left and service.has_safe_defaults and bool(service.stack) and looks_like_default(service.spec)
    return is_default or service.restart != service.spec.restart


def has_passed_trial(service: Service, tasks: Iterable[Task]) -> bool:
    """Return whether a service's version works, and none of its tasks has finished like a one-off command."""
    verdict = service.current_verdict
    current = (task for task in tasks if task.spec_version == service.spec_version and not task.desired_reason)
    has_finished = any(task.state is TaskState.COMPLETE and not is_unfinished_exit(task) for task in current)
    return verdict is not None and verdict.state is VerdictState.GOOD and not has_finished


def sign_of_server(spec: ServiceSpec) -> str:
    """Return the setting that suggests that a service is meant to keep running, if it has one."""
    signs = {
        "a route": spec.routes,
        "ports": spec.endpoint.ports,
        "a check": _is_enabled(spec.task.container.healthcheck) or _is_enabled(spec.task.container.readiness),
        "several replicas": spec.mode.replicas > 1,
        "autoscaling": spec.autoscaling,
    }
    return next((sign for sign, applies in signs.items() if applies), "")


def _is_enabled(check: Healthcheck | None) -> bool:
    return check is not None and check.test[:1] != ("NONE",)


def must_keep_running(service: Service) -> bool:
    """Return whether the current version is replacing a steadily running task, through an update or a rename."""
    if service.baseline is None or not service.baseline.was_running:
        return False
    if service.spec_version == 1:
        return not service.was_proven
    return is_update_open(service) and not service.update_status.completed_at


def is_interrupted_server(service: Service, task: Task) -> bool:
    """Return whether a task that exited with code 0 seems to be a server, and not a one-off command that has finished.

    Such a task is restarted, although its default restart condition is `on-failure`.
    """
    is_early = task.state is TaskState.COMPLETE and must_keep_running(service)
    return (is_early or is_unfinished_exit(task)) and may_run_once(service)


def is_unfinished_exit(task: Task) -> bool:
    """Return whether a task has exited with code 0 after it was signalled, or had listened on a port."""
    return task.state is TaskState.COMPLETE and (task.has_listened or task.status_reason == Reason.SIGNALLED)


def find_stopped_task(service: Service, tasks: Collection[Task]) -> Task | None:
    """Return the service's last task if it looks like a server that has stopped; otherwise None.

    Such a task stayed up for some time, then exited with code 0 and was not restarted.
    """
    if not may_run_once(service) or any(task.is_wanted for task in tasks):
        return None
    latest = max(tasks, key=lambda task: task.created_at, default=None)
    if latest is None or latest.state is not TaskState.COMPLETE or latest.desired_state is not TaskState.SHUTDOWN:
        return None
    has_stayed_up = latest.ready_since and latest.status_at - latest.ready_since >= first_monitor_s(service.spec)
    return latest if latest.is_settled and has_stayed_up else None


def restart_policy(service: Service, task: Task) -> RestartPolicy:
    """Return the policy that applies to a task which has exited."""
    return RestartPolicy() if is_interrupted_server(service, task) else service.restart


def has_finished_a_batch(service: Service, task: Task) -> bool:
    """Return whether a batch worker's task exited with code 0 after the monitor period, and will be restarted."""
    spec = service.spec
    if task.state is not TaskState.COMPLETE or task.desired_reason or not task.ready_since:
        return False
    if must_keep_running(service):
        return False
    is_worker = spec.restart.condition is RestartCondition.ANY and not (spec.routes or spec.endpoint.ports)
    return is_worker and not spec.restart.max_attempts and task.status_at - task.ready_since > spec.update.monitor_s
