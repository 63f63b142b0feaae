"""The facts that a node needs to decide what a task's failed health check leads to. Pure.

`swarmpy/model/workload/health_policy.py` has the decision.
"""

from __future__ import annotations

import signal
from collections.abc import Iterator
from typing import Final

from swarmpy.manager.policy.overlap import must_not_overlap
from swarmpy.manager.policy.update_policy import is_trying_new_version, progress_deadline_s
from swarmpy.manager.store.commit import Commit
from swarmpy.manager.store.tables import SERVICE_VERSIONS, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.spec.service_spec import TaskSpec
from swarmpy.model.states import RestartCondition, Runtime
from swarmpy.model.storage.engines import server_engine
from swarmpy.model.storage.mount_records import mounts_of
from swarmpy.model.storage.mounts import is_single_replica
from swarmpy.model.workload.health_policy import HealthPolicy
from swarmpy.model.workload.members import has_members
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.update_defaults import occupies_node_ports
from swarmpy.model.workload.verdict import VerdictState

_CLEAN_EXIT_CODES: Final = (0, 128 + signal.SIGTERM)  # a Java server exits with the second after a clean shutdown


def health_policy(view: StoreView, service: Service, task: Task) -> HealthPolicy | None:
    """Return a task's health policy; None if it has no health check, or if a failed check kills it as in Docker."""
    spec = service.spec
    if spec.kill_unhealthy or spec.mode.kind.is_job:
        return None
    version = view.get(SERVICE_VERSIONS, task.service_version_id)
    if version is None or not _may_have_check(version.task):
        return None
    has_data, is_single = bool(mounts_of(version.task).written), is_single_replica(spec)
    is_database = has_data and server_engine(spec) is not None
    is_judged = task.spec_version == service.spec_version and is_being_judged(service)
    may_recover = (is_database and _follows_unclean_stop(view, task)) if is_judged else has_data
    is_on_host = version.task.runtime is Runtime.PROCESS and not task.networks
    holds_ports = occupies_node_ports(spec) or (is_on_host and (not version.ports or _binds_target_port(task)))
    return HealthPolicy(
        is_judged=is_judged,
        is_member=not is_single and has_members(spec),
        is_only_database=is_database and is_single,
        may_overlap=not holds_ports and not must_not_overlap(service, version, task),
        is_restarted=spec.restart.condition is not RestartCondition.NONE,
        recovery_s=progress_deadline_s(service) if may_recover else 0.0,
        missed_deadlines=task.missed_deadlines,
        tolerates_missing_program=True,
    )


def is_being_judged(service: Service) -> bool:
    """Return whether a service's current version has yet to prove itself.

    The verdict on a version that has worked is pending again after scaling or a crash. That does not count, or the
    outage of a database would take the protection from all of its clients.
    """
    if service.spec_version > 1:
        return is_trying_new_version(service) and not service.update_status.state.is_paused
    is_bad = (verdict := service.current_verdict) is not None and verdict.state is VerdictState.BAD
    return not (service.was_proven or service.had_good_verdict or is_bad)


def tasks_with_new_health_policy(view: StoreView, commit: Commit) -> Iterator[Task]:
    """Yield the tasks whose health policy a commit has changed."""
    for change in commit.changes_to(SERVICES):
        if change.before and change.after and _service_inputs(change.before) != _service_inputs(change.after):
            for task in (task for task in view.find(TASKS, "service_id", change.id) if task.is_wanted):
                if health_policy(view, change.before, task) != health_policy(view, change.after, task):
                    yield task
    for task_change in commit.changes_to(TASKS):
        before, after = task_change.before, task_change.after
        if before and after and (before.has_listened, before.host_ports) != (after.has_listened, after.host_ports):
            service = view.get(SERVICES, after.service_id)
            if service and health_policy(view, service, before) != health_policy(view, service, after):
                yield after


def _service_inputs(service: Service) -> object:
    return service.spec, service.update_policy, service.update_status.state, is_being_judged(service)


def _may_have_check(template: TaskSpec) -> bool:
    """Return whether a template has a health check, or may get one from its image, which only the node knows."""
    check = template.container.healthcheck
    return template.runtime is Runtime.CONTAINER if check is None else check.test[:1] != ("NONE",)


def _binds_target_port(task: Task) -> bool:
    """Return whether a process ignores `PORT`, so that its successor could not listen on the same node."""
    return any(port.port == port.target for port in task.host_ports)


def _follows_unclean_stop(view: StoreView, task: Task) -> bool:
    earlier = (other for other in view.find(TASKS, "slot", task.slot_key) if other.pid and other.id != task.id)
    last = max(earlier, key=lambda other: other.created_at, default=None)
    return last is not None and last.exit_code not in _CLEAN_EXIT_CODES
