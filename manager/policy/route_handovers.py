"""Which service gets a route's requests while the route changes hands within a stack. Pure.

The specs say who owns a route, and ownership moves in one transaction. The requests follow once the new owner is ready.
Here `front`, which depends on `api`, takes the route `/api` from it:

    step                     owner   requests go to
    api is updated           none    api, whose new tasks keep the route's port
    front is created         front   api
    front is ready           front   front, or api again if front crashes
    front is judged good     front   front; the hand-over ends

If the deploy fails and leaves the route without an owner, `api` keeps serving it until a deploy succeeds.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import NamedTuple

from msgspec.structs import replace

from swarmpy.manager.policy.restore_points import stack_deploys
from swarmpy.manager.policy.route_tasks import has_ready_task
from swarmpy.manager.policy.routes import all_routes
from swarmpy.manager.policy.task_template import template_matcher
from swarmpy.manager.store.tables import ROUTE_HANDOVERS, SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.manager.store.view import StoreView
from swarmpy.model.deploys.restrictions import with_restrictions_of
from swarmpy.model.deploys.stack_deploy import DeployResult
from swarmpy.model.networking.route import RouteSpec, spread_maintenance
from swarmpy.model.networking.route_handover import RouteHandover
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.workload.route_claims import claims_of_others
from swarmpy.model.workload.service import Service
from swarmpy.model.workload.verdict import VerdictState


class ServedRoute(NamedTuple):
    """A route as the nodes serve it. The service may have been removed."""

    service_id: str
    service_name: str
    spec: RouteSpec


class OutgoingRoute(NamedTuple):
    """A route of an unfinished hand-over. `successor` is its new owner, with the route as that service has it."""

    route: RouteSpec
    successor: tuple[Service, RouteSpec] | None


def start_handover(tx: Transaction, service: Service, addresses: Collection[str]) -> None:
    """Record that a service is about to give up its routes with these addresses to other services of its stack."""
    routes = {route.address: route for route in service.spec.routes if route.address in addresses}
    if not routes:
        return
    earlier = tx.get(ROUTE_HANDOVERS, service.id)
    routes = {route.address: route for route in (earlier.routes if earlier else ())} | routes
    row = RouteHandover(service.id, service.name, service.stack, tuple(routes.values()), tx.revision)
    (tx.create if earlier is None else tx.update)(ROUTE_HANDOVERS, row)


def leave_restrictions(tx: Transaction, service: Service) -> None:
    """Give the restrictions of a service that is rolling itself back to the former owners of its routes."""
    owned = {route.address: route for route in service.spec.routes}
    for row in list(tx.find(ROUTE_HANDOVERS, "stack", service.stack)):
        routes = tuple(with_restrictions_of(owned.get(route.address, route), route) for route in row.routes)
        if routes != row.routes:
            tx.update(ROUTE_HANDOVERS, replace(row, routes=routes))


def last_given_up(rows: Iterable[RouteHandover]) -> dict[str, RouteSpec]:
    """Return each route of some hand-overs by its address, as its most recent owner had it."""
    return {route.address: route for row in sorted(rows, key=lambda row: row.revision) for route in row.routes}


def outgoing_routes(view: StoreView, service_id: str, spec: ServiceSpec | None = None) -> list[OutgoingRoute]:
    """Return the routes that a service has given up, and whose new owners have not yet proven that they work.

    Args:
        spec: the spec that the service is about to get; None for its stored one.
    """
    if (row := view.get(ROUTE_HANDOVERS, service_id)) is None:
        return []
    stored = view.find(SERVICES, "stack", row.stack)
    services = (replace(service, spec=spec) if spec and service.id == service_id else service for service in stored)
    owners = {
        route.address: (service, route) for service in services for route in spread_maintenance(service.spec.routes)
    }
    latest = next(iter(stack_deploys(view, row.stack)), None)
    may_get_owner = latest is not None and latest.result is not DeployResult.SUCCEEDED
    found = (OutgoingRoute(route, owners.get(route.address)) for route in row.routes)
    return [
        outgoing
        for outgoing in found
        if (may_get_owner if outgoing.successor is None else not _has_taken_over(view, service_id, *outgoing.successor))
    ]


def _has_taken_over(view: StoreView, former_id: str, owner: Service, route: RouteSpec) -> bool:
    verdict = owner.current_verdict
    is_good = verdict is not None and verdict.state is VerdictState.GOOD
    is_scaled_to_zero = not owner.spec.mode.kind.is_global and not owner.desired_replicas
    return owner.id == former_id or (is_good and (is_scaled_to_zero or _can_serve(view, owner, route)))


def _can_serve(view: StoreView, service: Service | None, route: RouteSpec) -> bool:
    return service is not None and (service.is_idle or has_ready_task(view, service, route.port))


def _serves_with_own_version(view: StoreView, owner: Service, route: RouteSpec) -> bool:
    """Return whether a route's requests would reach only the owner's current version. Older ones may lack the path."""
    is_current = template_matcher(view, owner.id, owner.spec_version)
    return _can_serve(view, owner, route) and not has_ready_task(view, owner, route.port, lambda n: not is_current(n))


def end_finished_handover(tx: Transaction, service_id: str) -> None:
    """Forget the routes whose hand-over has ended, so that they never return to the service."""
    if (row := tx.get(ROUTE_HANDOVERS, service_id)) is None:
        return
    if not (routes := tuple(outgoing.route for outgoing in outgoing_routes(tx, service_id))):
        tx.delete(ROUTE_HANDOVERS, service_id)
    elif routes != row.routes:
        tx.update(ROUTE_HANDOVERS, replace(row, routes=routes))


def ports_to_keep(view: StoreView, service: Service, spec: ServiceSpec) -> tuple[int, ...]:
    """Return the target ports that the tasks of `spec` need for routes that the service still serves for others."""
    ports = {outgoing.route.port for outgoing in outgoing_routes(view, service.id, spec)}
    return tuple(port for port in sorted(ports) if has_ready_task(view, service, port))


def served_routes(view: StoreView) -> list[ServedRoute]:
    """Return every route with the service that gets its requests now."""
    served = {
        route.address: ServedRoute(service.id, service.name, route)
        for service in view.all(SERVICES)
        if service.spec.routes
        for route in spread_maintenance(service.spec.routes)
    }
    for stand_in in _stand_ins(view):
        served[stand_in.spec.address] = stand_in
    return list(served.values())


def _stand_ins(view: StoreView) -> Iterator[ServedRoute]:
    """Yield the routes that their former owners serve. Of several for one address, the last takes precedence."""
    if not (rows := sorted(view.all(ROUTE_HANDOVERS), key=lambda row: row.revision)):
        return
    by_host = {route.host: route for _, route in all_routes(view)}
    claims, latest, seen = claims_of_others(view.all(SERVICES), ""), last_given_up(rows), set[str]()
    for row in rows:
        former = view.get(SERVICES, row.id)
        for route, successor in outgoing_routes(view, row.id):
            host = by_host.get(route.host, route)  # a host has one TLS setting for all its paths
            spec, can_serve = replace(route, tls=host.tls, tls_secret=host.tls_secret), _can_serve(view, former, route)
            if successor is not None:
                owner, owned = successor
                if can_serve and not _serves_with_own_version(view, owner, owned):
                    spec = replace(with_restrictions_of(owned, spec), redirect_from=owned.redirect_from)
                    yield ServedRoute(row.id, row.name, spec)
                continue
            spec = with_restrictions_of(latest[route.address], spec)
            if claims.conflict(spec):  # the names that redirected to it may have another use by now
                spec = replace(spec, redirect_from=())
            if (can_serve or route.address not in seen) and not claims.conflict(spec):
                seen.add(route.address)
                yield ServedRoute(row.id, row.name, spec)


def changing_services(view: StoreView) -> set[str]:
    """Return the IDs of the services whose tasks or verdicts may change the result of `served_routes`."""
    stacks = {row.stack for row in view.all(ROUTE_HANDOVERS)}
    return {service.id for stack in stacks for service in view.find(SERVICES, "stack", stack)}
