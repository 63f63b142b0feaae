"""The tasks that a route's requests reach. Pure."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from msgspec.structs import replace

from swarmpy.manager.policy.port_moves import PortAliases, aliases_by_version
from swarmpy.manager.policy.primaries import primary_task
from swarmpy.manager.policy.routes import find_auth_service
from swarmpy.manager.store.tables import NODES, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.cluster.node import is_reachable
from swarmpy.model.networking.endpoints import TargetPort
from swarmpy.model.networking.route_options import ForwardAuthSpec
from swarmpy.model.networking.route_status import RouteStatus
from swarmpy.model.states import ModeKind
from swarmpy.model.workload.rollout_progress import is_withheld
from swarmpy.model.workload.route_claims import auth_port_problem
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.task import Task


def with_ready_tasks(view: StoreView, routes: Iterable[RouteStatus]) -> Iterator[RouteStatus]:
    """Yield each route's status, with the number of ready tasks that listen for the route's requests filled in."""
    serving: dict[str, list[tuple[Task, PortAliases]]] = {}
    for route in routes:
        service = view.get(SERVICES, route.service_id)
        if service is None:  # it was removed before the route's next owner was created
            yield route
            continue
        if route.service_id not in serving:
            serving[route.service_id] = list(serving_tasks(view, service))
        target = TargetPort(route.spec.port)
        chosen = ((task, aliases.get(target, target)) for task, aliases in serving[route.service_id])
        ports = [port.port for task, port in chosen if _listens_on(task, port)]
        former_ports = tuple(sorted(port for port in ports if port != target.port))
        firewalls = _firewall_problems(view, {task.node_id for task, _ in serving[route.service_id]})
        yield replace(
            route,
            ready_tasks=len(ports),
            former_ports=former_ports,
            firewall_problems=firewalls,
            auth_problem=_auth_problem(view, route.spec.forward_auth) if route.spec.forward_auth else "",
            is_idle=service.is_idle,
            has_no_replicas=service.spec.mode.kind is ModeKind.REPLICATED and not service.spec.mode.replicas,
        )


def _auth_problem(view: StoreView, auth: ForwardAuthSpec) -> str:
    if (service := find_auth_service(view, auth)) is None:
        return f"auth service {auth.service} does not exist: create it, or name another"
    if service.is_idle or has_ready_task(view, service, auth.port):
        return ""
    return auth_port_problem(service.spec, auth.port) or (
        f"auth service {auth.service} has no ready task on port {auth.port}: see `swarmpy service ps {auth.service}`"
    )


def _firewall_problems(view: StoreView, node_ids: Iterable[str]) -> dict[str, str]:
    nodes = filter(None, (view.get(NODES, node_id) for node_id in sorted(node_ids)))
    return {node.name: "; ".join(problems) for node in nodes if (problems := node.description.firewall_problems)}


def serving_tasks(view: StoreView, service: Service) -> Iterator[tuple[Task, PortAliases]]:
    """Yield the tasks that load balancers know, each with the aliases of its ports."""
    aliases, primary = aliases_by_version(view, service), primary_task(view, service.id)
    for task in view.find(TASKS, "service_id", service.id):
        node = view.get(NODES, task.node_id) if task.is_discoverable else None
        if is_reachable(node) and not is_withheld(service, task) and (task.primary_claim is None or task is primary):
            yield task, aliases.get(task.spec_version, {})


def has_ready_task(
    view: StoreView, service: Service, port: int, counts: Callable[[int], bool] = lambda _: True
) -> bool:
    """Return whether a task is ready for a route's requests to a target port. `counts` selects the spec versions."""
    target, tasks = TargetPort(port), (pair for pair in serving_tasks(view, service) if counts(pair[0].spec_version))
    return any(task.may_be_serving and _listens_on(task, aliases.get(target, target)) for task, aliases in tasks)


def _listens_on(task: Task, port: TargetPort) -> bool:
    return port not in task.closed_ports and any(host_port.target_port == port for host_port in task.host_ports)
