"""Ownership of host names and paths: which routes can exist together."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from swarmpy.model.networking.endpoints import Transport
from swarmpy.model.networking.route import RouteSpec
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.workload.dashboard import is_dashboard
from swarmpy.model.workload.service import Service


class RouteClaims:
    """The host names and paths that routes have claimed.

    Each pair of host and path belongs to one service. All paths of a host share one TLS setting. A host that redirects
    to another cannot be used for anything else. A service can also claim its hosts exclusively, so that no other
    service may have a route on them.
    """

    def __init__(self) -> None:
        self._addresses: dict[str, str] = {}
        self._hosts: dict[str, tuple[str, RouteSpec]] = {}
        self._exclusive_owners: set[str] = set()

    def add(self, owner: str, routes: Iterable[RouteSpec], *, is_exclusive: bool = False) -> None:
        """Record routes. `owner` names their service in messages, such as `service web`."""
        if is_exclusive:
            self._exclusive_owners.add(owner)
        for route in routes:
            self._addresses[route.address] = owner
            for host in route.hosts:
                self._hosts[host] = owner, route

    def conflict(self, route: RouteSpec, *, is_exclusive: bool = False) -> str:
        """Return why a route cannot be added, with the fix, or "" if it can."""
        if owner := self._addresses.get(route.address):
            return f"{route.address} is already routed to {owner}: use another host or path, or remove that route"
        for host in route.hosts:
            if host not in self._hosts:
                continue
            owner, other = self._hosts[host]
            if owner in self._exclusive_owners:
                return f"{host} is reserved for {owner}, whose cookies are sent to all its paths: use another host"
            if is_exclusive:
                return f"{host} cannot be shared with {owner}, which would get the cookies: use another host"
            if host != other.host:
                return f"{host} is already redirected to {other.host} by {owner}: remove that redirect first"
            if host != route.host:
                return f"{host} cannot be redirected, because {owner} has a route for it: remove that route first"
            if route.tls_setting != other.tls_setting:
                return (
                    f"{host} has one TLS setting for all paths, and the route {other.address} of {owner} uses "
                    f"{other.tls_setting}: use the same, or remove that route first"
                )
        return ""


def claims_of_others(services: Iterable[Service], service_id: str) -> RouteClaims:
    """Return the host names and paths that are claimed by the routes of all services except `service_id`."""
    claims = RouteClaims()
    for service in services:
        if service.spec.routes and service.id != service_id:
            claims.add(f"service {service.name}", service.spec.routes, is_exclusive=is_dashboard(service.spec))
    return claims


def without_conflicting_routes(spec: ServiceSpec, claims: RouteClaims) -> ServiceSpec:
    """Return the spec without the routes that conflict with `claims`.

    The target ports of the removed routes stay in the spec, so that no task is replaced.
    """
    routes = tuple(route for route in spec.routes if not claims.conflict(route, is_exclusive=is_dashboard(spec)))
    return spec if routes == spec.routes else replace(spec, routes=routes, endpoint=spec.effective_endpoint)


def released_specs(spec: ServiceSpec, services: Iterable[Service]) -> list[tuple[Service, ServiceSpec]]:
    """Return the other services that must give up a route for those of `spec`, each with the spec that it keeps."""
    if not spec.routes:
        return []
    claims = RouteClaims()
    claims.add(spec.name, spec.routes)
    pairs = ((other, without_conflicting_routes(other.spec, claims)) for other in services if other.name != spec.name)
    return [(other, released) for other, released in pairs if released is not other.spec]


def conflicting_services(spec: ServiceSpec, services: Iterable[Service]) -> tuple[Service, ...]:
    return tuple(service for service, _ in released_specs(spec, services))


def auth_port_problem(auth_service: ServiceSpec, port: int) -> str:
    """Return why nodes cannot send forward auth's requests to a service's port, with the remedy, or "" if they can."""
    name, ports = auth_service.name, auth_service.effective_endpoint.ports
    found = [other for other in ports if other.target == port and other.transport is Transport.TCP]
    if not found:
        return f"auth service {name} does not expose port {port}: give it `expose: [{port}]`, or `--expose {port}`"
    needs_tls = any(route.port == port and route.backend_tls for route in auth_service.routes)
    if needs_tls or any(other.proxy_protocol for other in found):
        return f"auth service {name} expects TLS or a PROXY header on port {port}: name a port that speaks plain HTTP"
    return ""
