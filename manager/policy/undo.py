"""The services that the undo of a deploy must not start again. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.manager.policy.history import earlier_versions
from swarmpy.manager.store.tables import TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.states import RestartCondition, TaskState
from swarmpy.model.workload.run_once import restart_policy
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task
from swarmpy.model.workload.verdict import VerdictState


def rerun_reason(view: StoreView, service: Service, before: ServiceSpec) -> str:
    """Return why restoring `before` would repeat work that runs once, such as an old migration; empty if not."""
    if service.spec.mode.kind.is_job:
        return "it is a job, which would run again" if before.mode.schedule is None else ""
    if before.routes or any(port.publish and port.published for port in before.endpoint.ports):
        return ""  # it was a server, even if its new version has exited
    is_repeated = has_run_once(view, service) and before.task != service.spec.task
    return "it runs once, and would run again" if is_repeated else ""


def has_run_once(view: StoreView, service: Service) -> bool:
    return any(
        not task.has_listened and restart_policy(service, task).condition is not RestartCondition.ANY
        for task in finished_tasks(view, service)
    )


def finished_tasks(view: StoreView, service: Service) -> Iterator[Task]:
    """Yield the tasks that exited successfully. Versions judged bad are skipped: their exits were failures."""
    verdicts = filter(None, (entry.verdict for entry in earlier_versions(view, service.id)))
    bad = {verdict.spec_version for verdict in verdicts if verdict.state is VerdictState.BAD}
    for task in view.find(TASKS, "service_id", service.id):
        if task.state is TaskState.COMPLETE and task.spec_version not in bad:
            yield task
