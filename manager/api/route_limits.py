"""The limits on the routes of a swarm as a whole. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator
from typing import Final

from swarmpy.errors import Problem, precondition
from swarmpy.manager.policy.routes import all_routes
from swarmpy.manager.store.view import StoreView
from swarmpy.model.networking.route import RouteSpec
from swarmpy.model.networking.route_options import MAX_COMPRESSED_ROUTES
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.validate.routes import MAX_ROUTES

MAX_BACKENDS: Final = 1024
"""HAProxy has this many backends, of which each route and each auth service needs one."""
TOO_MANY_ROUTES: Final = f"a swarm can have at most {MAX_ROUTES} routes: remove some, or use a wildcard host"


def limit_problems(before: Collection[RouteSpec], after: Collection[RouteSpec]) -> Iterator[Problem]:
    """Yield the limits on compression and auth services that a change of the swarm's routes would exceed."""
    if sum(route.compress for route in after) > max(MAX_COMPRESSED_ROUTES, sum(route.compress for route in before)):
        yield Problem("routes", f"at most {MAX_COMPRESSED_ROUTES} routes of a swarm can compress: turn it off for some")
    auth_ports = {(route.forward_auth.service, route.forward_auth.port) for route in after if route.forward_auth}
    if auth_ports and len(after) >= len(before) and len(after) + len(auth_ports) > MAX_BACKENDS:
        yield Problem(
            "routes", f"a swarm can have at most {MAX_BACKENDS} routes and auth services together: remove some"
        )


def check_deploy_routes(view: StoreView, stack: str, specs: Iterable[ServiceSpec]) -> None:
    """Raise FAILED_PRECONDITION if any step of a deploy would exceed a limit. `view` must include hidden rows.

    The routes of pruned services still count, because those services are removed last.

    Args:
        specs: the deploy's services, in the order of their changes.
    """
    routes = {route.address: route for _, route in all_routes(view)}
    owned: dict[str, set[str]] = {}
    for service, route in all_routes(view):
        owned.setdefault(service.name if service.stack == stack else "", set()).add(route.address)
    taken: set[str] = set()
    for spec in specs:
        own = {route.address: route for route in spec.routes}
        taken |= own.keys()
        dropped = owned.get(spec.name, set()) - taken
        if not dropped and own.items() <= routes.items():
            continue
        before, routes = routes, {address: route for address, route in (routes | own).items() if address not in dropped}
        problems = [TOO_MANY_ROUTES] if len(routes) > max(MAX_ROUTES, len(before)) else []
        problems += (problem.message for problem in limit_problems(before.values(), routes.values()))
        if problems:
            raise precondition(f"the routes of stack {stack} exceed a limit at service {spec.name}: {problems[0]}")
