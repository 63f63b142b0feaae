"""The ports that a service served before its update, and that the new version must therefore serve too. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from swarmpy.manager.policy.port_moves import PortAliases, aliases_by_version
from swarmpy.manager.policy.task_template import find_rollback_version, template_key
from swarmpy.manager.store.tables import SERVICE_VERSIONS, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.networking.endpoints import TargetPort, Transport
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task


def served_by_task(task: Task, aliases: PortAliases) -> list[TargetPort]:
    """Return the target ports on which a ready task listened, plus the ports that `aliases` maps to them."""
    ports = dict.fromkeys(port.target_port for port in task.host_ports)
    served = [port for port in ports if port not in task.closed_ports]
    return [*served, *(target for target, own in aliases.items() if own in served)]


def tcp_ports_served(task: Task) -> set[int]:
    """Return the TCP ports on which a ready task listened beyond loopback, whether or not they are target ports."""
    declared = {port.port for port in served_by_task(task, {}) if port.transport is Transport.TCP}
    return declared.union(task.listening_ports if task.has_listened else ())


def required_ports(service: Service, ports: Iterable[TargetPort]) -> list[TargetPort]:
    """Return which of the previous version's `ports` a new task must still listen on.

    A version may drop a port that is neither routed nor published, such as a metrics port.
    """
    spec = service.spec
    required = {TargetPort(port.target, port.transport) for port in spec.endpoint.ports if port.publish}
    required.update(TargetPort(route.port) for route in spec.routes)
    return [port for port in ports if port in required]


def previously_served_ports(view: StoreView, service: Service) -> set[TargetPort]:
    """Return the ports that a service's tasks listened on before its current update.

    Two kinds of older task count: those that are still serving, and those whose template a rollback would restore.
    """
    if service.allows_regressions:
        return set()
    if service.spec_version == 1:  # it may have taken over another service's routes and ports
        return set(map(TargetPort, service.baseline.ports if service.baseline else ()))
    versions = view.find(SERVICE_VERSIONS, "service_id", service.id)
    previous, aliases = find_rollback_version(service, versions), aliases_by_version(view, service)
    key = None if previous is None else template_key(previous)
    numbers = {version.number for version in versions if template_key(version) == key}
    served: set[TargetPort] = set()
    for task in view.find(TASKS, "service_id", service.id):
        is_serving = task.is_endpoint and task.spec_version != service.spec_version
        if is_serving or (task.ready_since and task.spec_version in numbers):
            served.update(served_by_task(task, aliases.get(task.spec_version, {})))
    return served
