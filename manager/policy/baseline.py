"""What worked before a service's update, and what that requires of the new version. Pure.

The write of a new version records a `Baseline` from the tasks that are about to be replaced. They may be gone by the
time that it is needed, as after a stop-first update with a short task history.

    before                        the new version is bad if it                   judged by
    a task ran steadily           exits early, even with code 0                  `swarmpy.model.workload.run_once`
    it listened beyond loopback   listens only on loopback                       `loopback_problem`
    it served a port              does not, and the port is routed or published  `served_ports.py`

A stack's deploy also tests its routes and published ports: see `manager/deploys/regressions.py`.
"""

from __future__ import annotations

from typing import Final

from swarmpy.manager.policy.served_ports import served_by_task, tcp_ports_served
from swarmpy.manager.policy.undo import finished_tasks
from swarmpy.manager.policy.update_policy import is_trying_new_version
from swarmpy.manager.store.tables import TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import Runtime
from swarmpy.model.workload.restart import BACKOFF_RESET_S
from swarmpy.model.workload.run_once import is_unfinished_exit
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.verdict import Baseline, VerdictState

REGRESSION_HINT: Final = "if that is intended, add --allow-regressions"
_NO_MONITORING_S: Final = 0.001
"""The monitor period that turns monitoring off. A stack file cannot use 0 for that, since 0 selects the default."""
_MAX_PORTS: Final = 32
_FIRST_VERDICT_S: Final = 10.0
"""A pending verdict counts as a service's first verdict if it was made within this time of the service's creation."""


def is_unmonitored(spec: ServiceSpec) -> bool:
    return spec.update.monitor_s <= _NO_MONITORING_S


def gets_baseline(spec: ServiceSpec) -> bool:
    """Return whether updates to this spec are checked against a baseline: what the previous version did."""
    return not spec.mode.kind.is_job and not is_unmonitored(spec)


def record_baseline(view: StoreView, service: Service, spec: ServiceSpec, now_s: float) -> Baseline | None:
    """Return how the current tasks behave, such as their open ports, for comparison with the new version `spec`."""
    if not gets_baseline(spec):
        return None
    if is_trying_new_version(service) and service.baseline is not None and not service.allows_regressions:
        # The current version may be broken, and `spec` may be its fix. Keep comparing with the version before it.
        return service.baseline
    ready = [task for task in view.find(TASKS, "service_id", service.id) if task.is_endpoint]
    is_steady = any(service.was_proven or task.ready_since + BACKOFF_RESET_S < now_s for task in ready)
    ports = {port for task in ready for port in tcp_ports_served(task)}
    has_listened = bool(ports) or any(task.has_listened for task in ready)
    return Baseline(
        was_running=is_steady and all(map(is_unfinished_exit, finished_tasks(view, service))),
        has_listened=has_listened and spec.task.runtime is Runtime.CONTAINER,  # nodes do not observe processes
        ports=tuple(sorted(ports)[:_MAX_PORTS]),
    )


def is_taking_over(service: Service) -> bool:
    """Return whether a new service replaces another service and has not been judged good or bad yet.

    Such a service is judged by the same rules as an update.
    """
    if service.baseline is None or service.allows_regressions or service.updated_at != service.created_at:
        return False
    verdict = service.current_verdict
    is_first = verdict is None or verdict.decided_at < service.created_at + _FIRST_VERDICT_S
    return service.spec_version == 1 and is_first and (verdict is None or verdict.state is VerdictState.PENDING)


def loopback_problem(service: Service, task: Task) -> str:
    """Return the problem of a task that listens only on loopback, although the previous version listened beyond it."""
    baseline = service.baseline
    if baseline is None or not baseline.has_listened or task.spec_version != service.spec_version:
        return ""
    if task.has_listened or not task.listening_ports or served_by_task(task, {}):
        return ""
    port = min(task.listening_ports, key=lambda port: port not in baseline.ports)
    return f"port {port} is open on loopback only: listen on 0.0.0.0, or add --allow-regressions"


def has_moved_to_loopback(service: Service, task: Task) -> bool:
    """Return whether a task listens on its predecessor's port, but only on loopback.

    Other loopback ports do not count, since a program that is still starting may open one, for example for debugging.
    """
    if service.baseline is None or task.is_initializing or not loopback_problem(service, task):
        return False
    return any(port in service.baseline.ports for port in task.listening_ports)
