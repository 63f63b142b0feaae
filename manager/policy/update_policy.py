"""Choice between a service's update policy and its rollback policy for the current rollout. Pure."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from swarmpy.manager.store.view import StoreView, cluster_spec
from swarmpy.model.deploys.live_settings import apply_live_change
from swarmpy.model.networking.endpoints import LISTEN_TIMEOUT_S, Transport
from swarmpy.model.spec.rollout import DEFAULT_DEADLINE_S
from swarmpy.model.spec.service_spec import ServiceSpec, UpdateConfig
from swarmpy.model.states import TaskState, UpdateState
from swarmpy.model.workload.rollout_progress import is_update_open
from swarmpy.model.workload.service import Service, ServiceVersion
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.template import target_ports
from swarmpy.util.units import format_duration

PAUSED: Final = frozenset(state for state in UpdateState if state.is_paused)
IN_PROGRESS: Final = PAUSED | {UpdateState.UPDATING, UpdateState.ROLLBACK_STARTED}
_ROLLBACK: Final = frozenset(
    {UpdateState.ROLLBACK_STARTED, UpdateState.ROLLBACK_PAUSED, UpdateState.ROLLBACK_COMPLETED}
)
_MIN_TIMESTAMP_STEP_S: Final = 1e-6


def next_updated_at(service: Service, now_s: float) -> float:
    """Return an `updated_at` that starts a new rollout. It exceeds the stored value even if the clock is behind."""
    return max(now_s, service.updated_at + _MIN_TIMESTAMP_STEP_S)


def is_rollback(service: Service) -> bool:
    """Return whether the current template was restored by a rollback, as recorded in the update status."""
    return service.update_status.state in _ROLLBACK


def is_trying_new_version(service: Service) -> bool:
    """Return whether an update to an unproven version is in progress.

    A rollback does not count, since its version has worked before.
    """
    return is_update_open(service) and not is_rollback(service) and not service.update_status.completed_at


def is_rollback_target(service: Service) -> bool:
    """Return whether the current template is a valid rollback target: it is the first, or its update finished.

    A rebalance does not change the template, and a rollback restores one that was already in use.
    """
    status = service.update_status
    if status.state is UpdateState.NONE:
        return service.spec_version == 1 or bool(service.moves)
    is_unfinished = status.state in (UpdateState.UPDATING, UpdateState.PAUSED) and not status.completed_at
    return not is_unfinished or bool(service.moves)


def rollback_target(service: Service, spec: ServiceSpec) -> ServiceSpec:
    """Return the spec that a rollback should restore after `spec` replaces the current one.

    If the update to the current template has not finished, `spec` may be a fix for that update. The older rollback
    target is then kept, unless a blue-green rollout has already switched all traffic. A change that replaces no tasks
    is applied to the target too.
    """
    before = service.previous_spec
    if before is None or spec == before or service.spec.mode.kind.is_job or is_rollback_target(service):
        return service.spec
    is_new_version = (spec.task, target_ports(spec)) != (service.spec.task, target_ports(service.spec))
    if is_new_version and service.release.min_serving_version == service.spec_version:
        return service.spec
    # The unfinished update changed only ports. Keep those port changes in the rollback target.
    if before.task == service.spec.task != spec.task:
        return apply_live_change(before, service.spec, before)
    return apply_live_change(service.spec, spec, before)


def progress_deadline_s(service: Service) -> float:
    """Return how long a new task may take to become ready before it counts as failed."""
    return service.spec.release.deadline_s or DEFAULT_DEADLINE_S


def listen_timeout_s(service: Service) -> float:
    """Return how long to wait for a listener that may never come. The wait must end well before the deadline."""
    return service.spec.release.deadline_s / 2 or LISTEN_TIMEOUT_S


def format_deadline(service: Service) -> str:
    """Return the progress deadline as text for a message."""
    deadline_s = service.spec.release.deadline_s
    return format_duration(deadline_s) if deadline_s else f"{DEFAULT_DEADLINE_S / 60:.0f} minutes"


def active_policy(service: Service) -> UpdateConfig:
    """Return the policy for the current rollout: the rollback config during a rollback, otherwise the update config."""
    return service.rollback_policy if is_rollback(service) else service.update_policy


def trusted_at(service: Service, version: ServiceVersion | None, task: Task, now: float) -> float:
    """Return the wall-clock time from which a ready task of this version is trusted enough for old tasks to stop.

    Without a health or readiness check, ready only means started, so the task must first run for the monitor period.
    """
    if _has_probe(version):
        return 0.0
    monitor_s = active_policy(service).monitor_s
    times = (task.ready_since, task.created_at)  # `created_at` may also be in the future, if our clock was set back
    return next((at + monitor_s for at in times if at <= now + monitor_s), 0.0)


def _has_probe(version: ServiceVersion | None) -> bool:
    """Return whether readiness depends on a probe: a health check, a readiness check or a TCP port check."""
    if version is None:
        return False
    container = version.task.container
    checks = [check.test for check in (container.healthcheck, container.readiness) if check is not None]
    has_check = any(test and test[0] != "NONE" for test in checks)
    return has_check or any(port.transport is Transport.TCP for port in version.ports)


def prefers_start_first(service: Service) -> bool:
    """Return whether the update order is start-first by default, rather than by the user's choice.

    Such an update falls back to stop-first if the old and the new task cannot run at the same time.
    """
    configured = service.spec.rollback if is_rollback(service) else service.spec.update
    return active_policy(service).order is not configured.order


def has_fallen_back(service: Service, successor: Task) -> bool:
    """Return whether a task waits for its predecessor to stop, although the default order is start-first."""
    return successor.desired_state is TaskState.READY and not successor.hold_until and prefers_start_first(service)


def with_cluster_defaults(view: StoreView, service: Service) -> Service:
    """Return the service with `has_safe_defaults` copied from the cluster; the same object if it already matches."""
    is_safe = cluster_spec(view).has_safe_defaults
    return service if service.has_safe_defaults == is_safe else replace(service, has_safe_defaults=is_safe)
