"""Checks of the options of routes against the rest of the cluster: auth services, pages, ports and the swarm's limits.

A rollback is not checked. A route without its auth service admits no one, and one without its page shows the default.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from swarmpy.errors import Problem, invalid, precondition
from swarmpy.manager.access.visibility import may_see, unfiltered
from swarmpy.manager.api.dependents import format_names
from swarmpy.manager.api.route_limits import limit_problems
from swarmpy.manager.policy.port_access import twin_fix
from swarmpy.manager.policy.routes import all_routes, find_auth_service, find_page
from swarmpy.manager.store.view import StoreView, cluster_level
from swarmpy.model import features
from swarmpy.model.deploys.restrictions import new_open_twins
from swarmpy.model.networking.route_options import ForwardAuthSpec
from swarmpy.model.spec.service_spec import STACK_LABEL, ServiceSpec
from swarmpy.model.validate.route_options import page_problem
from swarmpy.model.workload.route_claims import auth_port_problem


def check_route_options(view: StoreView, spec: ServiceSpec, before: ServiceSpec | None, *, in_deploy: bool) -> None:
    """Raise FAILED_PRECONDITION for the first of the `option_conflicts`."""
    for problem in option_conflicts(view, spec, before, in_deploy=in_deploy):
        raise precondition(problem.message)


def option_conflicts(
    view: StoreView, spec: ServiceSpec, before: ServiceSpec | None, *, in_deploy: bool
) -> Iterator[Problem]:
    """Yield why the options that a spec adds cannot work. The caller must be allowed to use what they name.

    Args:
        in_deploy: the stack's own services and configs may not exist yet. The client has checked them in the file.
    """
    ports = spec.endpoint.ports
    if cluster_level(view) > features.LAST_LEVEL:  # COMPAT(0.11.0)
        for port, route in new_open_twins(before, spec).items():
            number = port.published or port.target
            problem = f"port {number} would let anyone bypass the restricted route {route.address}"
            path = f"endpoint.ports[{ports.index(port)}]" if port in ports else f"routes[{spec.routes.index(route)}]"
            yield Problem(path, f"{problem}: {twin_fix(spec, port, has_file=in_deploy)}")
    if not spec.routes or (before is not None and before.routes == spec.routes):
        return
    view, stored = unfiltered(view), before.routes if before else ()
    own = (f"{spec.labels[STACK_LABEL]}_",) if in_deploy and STACK_LABEL in spec.labels else ()
    known = {name for route in stored for name in (route.forward_auth, *route.config_names)}
    for number, route in enumerate(spec.routes):
        problems = [
            _page_problem(view, name) for name in route.config_names if not (name in known or name.startswith(own))
        ]
        if (auth := route.forward_auth) and auth not in known and not auth.service.startswith(own):
            problems.append(_auth_problem(view, spec, auth))
        yield from (Problem(f"routes[{number}]", f"route {route.address}: {text}") for text in problems if text)
    others = [route for service, route in all_routes(view) if service.name != spec.name]
    yield from limit_problems([*others, *stored], [*others, *spec.routes])


def _page_problem(view: StoreView, name: str) -> str:
    if (config := find_page(view, name)) is None:
        return f"config {name} not found: create it with `swarmpy config create {name} FILE`"
    return (problem := page_problem(config.spec.data)) and f"config {name} cannot be a page: {problem}"


def _auth_problem(view: StoreView, spec: ServiceSpec, auth: ForwardAuthSpec) -> str:
    if auth.service == spec.name:
        return auth_port_problem(spec, auth.port)
    if (service := find_auth_service(view, auth)) is None:
        return f"auth service {auth.service} not found: create it first, and name one of another stack as STACK_SERVICE"
    return auth_port_problem(service.spec, auth.port)


def check_new_page_data(view: StoreView, name: str, data: bytes) -> None:
    """Raise INVALID_ARGUMENT if routes show a config as a page, and cannot show its new data."""
    if (problem := page_problem(data)) and (addresses := _routes_with_page(view, name)):
        raise invalid(f"config {name} is the page of {format_names('route', addresses)}, and {problem}")


def check_page_is_unused(view: StoreView, name: str) -> None:
    """Raise FAILED_PRECONDITION if a route shows a config as a page."""
    if addresses := _routes_with_page(view, name):
        raise precondition(
            f"config {name} is in use by {format_names('route', addresses)}: change or remove them first"
        )


def _routes_with_page(view: StoreView, name: str) -> list[str]:
    return sorted(
        {
            route.address if may_see(service) else "(of another stack)"
            for service, route in all_routes(unfiltered(view))
            if any(page and page.name == name for page in map(partial(find_page, unfiltered(view)), route.config_names))
        }
    )
