"""The ports that a service served before its update, and that the new version must therefore serve too. Pure."""

from __future__ import annotations

from swarmpy.manager.policy.port_moves import PortAliases, aliases_by_version
from swarmpy.manager.policy.task_template import find_rollback_version, template_key
from swarmpy.manager.store.tables import SERVICE_VERSIONS, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.endpoints import TargetPort
from swarmpy.model.service import Service
from swarmpy.model.task import Task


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
