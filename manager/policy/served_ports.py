"""What an update expects of a new task's ports: those that were served before, and a probation period. Pure."""

from __future__ import annotations

from typing import Final

from swarmpy.manager.policy.port_moves import PortAliases, aliases_by_version
from swarmpy.manager.policy.task_template import find_rollback_version, template_key
from swarmpy.manager.policy.update_policy import is_trying_new_version
from swarmpy.manager.store.tables import SERVICE_VERSIONS, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.endpoints import TargetPort
from swarmpy.model.service import Service
from swarmpy.model.task import Task

MAX_PROBATION_S: Final = 5.0
_MAX_TASKS_FOR_PROBATION: Final = 500
"""In a larger service one bad task gets few requests, and a scan of all tasks for each new one would be slow."""


def served_by_task(task: Task, aliases: PortAliases) -> list[TargetPort]:
    """Return the target ports on which a task that became ready listened, and those that they are aliases for."""
    ports = dict.fromkeys(port.target_port for port in task.host_ports)
    served = [port for port in ports if port not in task.closed_ports]
    return [*served, *(target for target, own in aliases.items() if own in served)]


def previously_served_ports(view: StoreView, service: Service) -> set[TargetPort]:
    """Return the ports on which any task listened that has the template which a rollback would restore."""
    versions = view.find(SERVICE_VERSIONS, "service_id", service.id)
    previous = find_rollback_version(service, versions)
    if previous is None:
        return set()
    key, aliases = template_key(previous), aliases_by_version(view, service)
    numbers = {version.number for version in versions if template_key(version) == key}
    tasks = (task for task in view.find(TASKS, "service_id", service.id) if task.spec_version in numbers)
    return {
        port for task in tasks if task.ready_since for port in served_by_task(task, aliases.get(task.spec_version, {}))
    }


def probation_s(view: StoreView, service: Service, task: Task) -> float:
    """Return how long a task without a check must stay up with open ports before it gets traffic.

    A server such as gunicorn accepts connections before it has loaded the application, and drops them if that fails.
    The wait costs nothing while older tasks serve, and is not repeated once a task of the new version is ready.
    """
    if not is_trying_new_version(service) or task.spec_version != service.spec_version:
        return 0.0
    if view.count(TASKS, "service_id", service.id) > _MAX_TASKS_FOR_PROBATION:
        return 0.0
    serving = {one.spec_version for one in view.find(TASKS, "service_id", service.id) if one.is_endpoint}
    is_first = bool(serving) and task.spec_version not in serving
    return min(service.spec.update.monitor_s, MAX_PROBATION_S) if is_first else 0.0
