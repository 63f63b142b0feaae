"""The routes that a service takes from, or gives up to, other services of its stack. Pure."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from swarmpy.manager.api.deploy_records import latest_deploy
from swarmpy.manager.policy.route_handovers import start_handover
from swarmpy.manager.store.tables import SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.model.spec.service_spec import ServiceSpec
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


def with_routes_taken_back(view: StoreView, service: Service, restored: ServiceSpec) -> ServiceSpec:
    """Return a service's present spec, plus the routes of its stack that a rollback to `restored` would take.

    The rollback keeps the restrictions of the result, and so those that a route has gained under its other owner.
    """
    wanted = _addresses(restored) - _addresses(service.spec)
    others = view.find(SERVICES, "stack", service.stack) if service.stack and wanted else ()
    taken = (route for other in others for route in other.spec.routes if route.address in wanted)
    return replace(service.spec, routes=(*service.spec.routes, *taken))


def _addresses(spec: ServiceSpec) -> set[str]:
    return {route.address for route in spec.routes}
