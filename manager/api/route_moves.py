"""The routes and ports that a service takes from, or gives up to, other services of its stack. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TypeAlias

from msgspec.structs import replace

from swarmpy.manager.api.deploy_records import latest_deploy
from swarmpy.manager.policy.route_handovers import last_given_up, start_handover
from swarmpy.manager.store.tables import DEPLOY_RECORDS, ROUTE_HANDOVERS, SERVICES, STAGED_SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.model.deploys.history import DeployChange
from swarmpy.model.deploys.restrictions import keep_restrictions
from swarmpy.model.networking.port_sources import is_restricted
from swarmpy.model.networking.route import RouteSpec
from swarmpy.model.spec.service_spec import STACK_LABEL, EndpointSpec, PortSpec, ServiceSpec
from swarmpy.model.workload.service import Service

SubPaths: TypeAlias = Mapping[str, Sequence[RouteSpec]]


def offer_routes(tx: Transaction, service: Service, spec: ServiceSpec | None, others: Iterable[ServiceSpec]) -> None:
    """Start the hand-over of the routes that a service loses by getting `spec`, if one of `others` has them.

    Args:
        spec: None if the service is to be removed.
        others: the specs that the stack's services are about to get.
    """
    if lost := _addresses(service.spec) - (_addresses(spec) if spec else set()):
        wanted = {address for other in others if other.name != service.name for address in _addresses(other)}
        start_handover(tx, service, lost & wanted)


def specs_before_latest_deploy(view: StoreView, stack: str) -> Iterator[ServiceSpec]:
    """Yield the specs that a rollback of the stack has yet to restore."""
    yield from (record.before for record in latest_deploy(view, stack) if record.before is not None)


def dropped_sub_paths(changes: Sequence[tuple[ServiceSpec | None, ServiceSpec | None]]) -> SubPaths:
    """Return the restricted routes that no service has after an undo, by the address of their owner's route above them.

    Args:
        changes: the spec that each service loses, with the one that it gets back; None where it has none.
    """
    restored = {address for _, before in changes if before for address in _addresses(before)}
    found: dict[str, list[RouteSpec]] = {}
    for spec in (spec for spec, _ in changes if spec):
        for route in (route for route in spec.routes if route.is_restricted and route.address not in restored):
            above = (other for other in spec.routes if other.address in restored and other.host == route.host)
            covering = (other for other in above if other.covers(route.path))
            if parent := max(covering, key=lambda other: len(other.path), default=None):
                found.setdefault(parent.address, []).append(route)
    return found


def _sub_paths_of_others(view: StoreView, stack: str, restored: ServiceSpec) -> SubPaths:
    """Return the `dropped_sub_paths` for the rollback of a single service, as if its stack were rolled back.

    The other services may be rolled back later, or may have been already.
    """
    services = view.find(SERVICES, "stack", stack)
    present = [(None, service.spec) for service in services]
    found: dict[str, Sequence[RouteSpec]] = {}
    for other in (service for service in services if service.name != restored.name):
        record = view.get(DEPLOY_RECORDS, other.id)
        if other.previous_spec is not None and other.previous_spec.routes != other.spec.routes:
            found |= dropped_sub_paths([(other.previous_spec, restored), *present])
        if record is not None and (record.before is not None or record.change is DeployChange.CREATED):
            found |= dropped_sub_paths([(other.spec, record.before), (None, restored)])
    return found


def spec_after_rollback(
    view: StoreView, present: ServiceSpec | None, restored: ServiceSpec, sub_paths: SubPaths | None
) -> ServiceSpec:
    """Return `restored` with the restrictions that a rollback keeps. `present` is None for a removed service."""
    present = present or replace(restored, routes=(), endpoint=EndpointSpec())
    ports = (*present.endpoint.ports, *_ports_taken_back(view, present, restored))
    present = replace(present, endpoint=replace(present.endpoint, ports=ports))
    return keep_restrictions(_with_routes_taken_back(view, present, restored, sub_paths), restored)


def _ports_taken_back(view: StoreView, present: ServiceSpec, restored: ServiceSpec) -> list[PortSpec]:
    """Return the ports that `restored` publishes again, with the lists that they had in the stack's other services.

    Such a service has released the port by now: it was rolled back first, or the undo of a deploy has removed it.
    """
    wanted = {(port.published, port.transport) for port in restored.endpoint.ports if port.published}
    wanted -= {(port.published, port.transport) for port in present.endpoint.ports}
    if not ((stack := restored.labels.get(STACK_LABEL)) and wanted):
        return []
    specs = [other.previous_spec for other in view.find(SERVICES, "stack", stack)]
    specs += (row.desired.spec for row in view.all(STAGED_SERVICES) if row.stack == stack and row.desired)
    ports = (port for spec in specs if spec and spec.name != restored.name for port in spec.endpoint.ports)
    return [port for port in ports if is_restricted(port.allow) and (port.published, port.transport) in wanted]


def _with_routes_taken_back(
    view: StoreView, present: ServiceSpec, restored: ServiceSpec, sub_paths: SubPaths | None
) -> ServiceSpec:
    """Return a service's present spec, plus the routes of its stack that a rollback to `restored` would take.

    The rollback keeps the restrictions of the result, and so those that a route has gained under its other owner, even
    if that service has been removed or rolled back first. A route brings along its `sub_paths`, which it would open.
    """
    stack, wanted = restored.labels.get(STACK_LABEL), _addresses(restored) - _addresses(present)
    if not (stack and wanted):
        return present
    routes = last_given_up(view.find(ROUTE_HANDOVERS, "stack", stack))
    routes |= {route.address: route for other in view.find(SERVICES, "stack", stack) for route in other.spec.routes}
    taken = [routes[address] for address in sorted(wanted & routes.keys())]
    sub_paths = {**_sub_paths_of_others(view, stack, restored), **(sub_paths or {})}
    taken += (route for address in sorted(wanted) for route in sub_paths.get(address, ()))
    # These routes do not lead to this service yet, so its ports must not count as their existing open twins.
    return replace(present, routes=(*present.routes, *(replace(route, port=0) for route in taken)))


def _addresses(spec: ServiceSpec) -> set[str]:
    return {route.address for route in spec.routes}
