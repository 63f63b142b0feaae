"""The routes that a service takes from, or gives up to, other services of its stack. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from swarmpy.manager.api.deploy_records import latest_deploy
from swarmpy.manager.policy.route_handovers import last_given_up, start_handover
from swarmpy.manager.store.tables import ROUTE_HANDOVERS, SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.model.spec.service_spec import STACK_LABEL, ServiceSpec
from swarmpy.model.workload.service import Service


def offer_routes(tx: Transaction, service: Service, spec: ServiceSpec | None, others: Iterable[ServiceSpec]) -> None:
    """Start the hand-over of the routes that a service loses by getting `spec`, if one of `others` has them.

    Args:
        spec: None if the service is to be removed.
        others: the specs that the stack's services are about to get.
    """
    if lost := _addresses(service.spec) - (_addresses(spec) if spec else set()):
        wanted = {address for other in others if other.name != service.name for address in _addresses(other)}
        start_handover(tx, service, lost & wanted)


def specs_before_latest_deploy(view: StoreView, stack: str) -> list[ServiceSpec]:
    """Return the specs that a rollback of the stack has yet to restore."""
    return [record.before for record in latest_deploy(view, stack) if record.before is not None]


def with_routes_taken_back(view: StoreView, present: ServiceSpec, restored: ServiceSpec) -> ServiceSpec:
    """Return a service's present spec, plus the routes of its stack that a rollback to `restored` would take.

    The rollback keeps the restrictions of the result, and so those that a route has gained under its other owner, even
    if that service has been removed or rolled back first.
    """
    stack, wanted = restored.labels.get(STACK_LABEL), _addresses(restored) - _addresses(present)
    if not (stack and wanted):
        return present
    routes = last_given_up(view.find(ROUTE_HANDOVERS, "stack", stack))
    routes |= {route.address: route for other in view.find(SERVICES, "stack", stack) for route in other.spec.routes}
    return replace(present, routes=(*present.routes, *(routes[address] for address in sorted(wanted & routes.keys()))))


def _addresses(spec: ServiceSpec) -> set[str]:
    return {route.address for route in spec.routes}
