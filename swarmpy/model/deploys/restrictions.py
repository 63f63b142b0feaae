"""Settings that aborts and rollbacks keep (access rules, backups, `at_most_one`), and their other effects."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from ipaddress import ip_network
from typing import Final

from msgspec.structs import replace

from swarmpy.model.deploys.protection import keep_at_most_one, keep_backups, protection_warnings
from swarmpy.model.networking.port_sources import admits_more
from swarmpy.model.networking.route import RouteSpec, TlsMode, is_below
from swarmpy.model.networking.route_options import IDENTITY_HEADERS
from swarmpy.model.spec.service_spec import PortSpec, ServiceSpec
from swarmpy.model.states import enum_name

_MAX_NAMED: Final = 3


def _admits_more(present: RouteSpec, restored: RouteSpec) -> bool:
    if not present.allow or present.allow == restored.allow:
        return False
    ranges = [(network.version, int(network[0]), int(network[-1])) for network in map(ip_network, present.allow)]
    return not restored.allow or not all(
        any(
            network.version == version and first <= int(network[0]) and int(network[-1]) <= last
            for version, first, last in ranges
        )
        for network in map(ip_network, restored.allow)
    )


RESTRICTIONS: Final[Mapping[str, Callable[[RouteSpec, RouteSpec], bool]]] = {
    "allow": _admits_more,
    "basic_auth": lambda present, restored: present.basic_auth not in ("", restored.basic_auth),
    "forward_auth": lambda present, restored: present.forward_auth not in (None, restored.forward_auth),
    "maintenance": lambda present, restored: present.maintenance and not restored.maintenance,
    "hsts_s": lambda present, restored: bool(present.hsts_s) and not restored.hsts_s,
}
"""The route options that restrict requests, each with a test of whether the restored route would loosen that option."""


def with_restrictions_of(strict: RouteSpec, route: RouteSpec) -> RouteSpec:
    """Return `route` with each restriction of `strict` that it would loosen.

    It has the identity headers of both, since a client could forge one that the tasks trust and the route omits.
    """
    kept = {name: getattr(strict, name) for name, lifts in RESTRICTIONS.items() if lifts(strict, route)}
    own = (route.auth_headers or IDENTITY_HEADERS) if route.forward_auth else ()
    if added := [name for name in strict.auth_headers if name.lower() not in map(str.lower, own)]:
        kept["auth_headers"] = (*own, *added)
    return replace(route, **kept)


def keep_restrictions(present: ServiceSpec, restored: ServiceSpec) -> ServiceSpec:
    """Return the spec for a rollback, adjusted to keep the present data protection and access rules.

    Routes are compared by the requests that they get, not by address. If `/admin` has a password and the restored spec
    has only `/`, dropping that route would open `/admin`, so it stays.
    """
    restored = keep_at_most_one(present, keep_backups(present, _keep_port_sources(present, restored)))
    if present.routes == restored.routes:
        return restored
    now, then = _by_host(present.routes), _by_host(restored.routes)
    routes = {route.address: route for route in restored.routes}
    for host in then | now:
        wildcard = f"*.{host.partition('.')[2]}"
        strict, serving = (hosts.get(host) or hosts.get(wildcard, []) for hosts in (now, then))
        if strict and (restricted := list(_restrict(serving, strict))) != serving:
            # Once a host has a route of its own, the wildcard's routes no longer apply to it. So copy each of them to
            # the host.
            own = (route if route.host == host else replace(route, host=host) for route in restricted)
            routes |= {route.address: route for route in own}
    return replace(restored, routes=tuple(routes.values()))


def _keep_port_sources(present: ServiceSpec, restored: ServiceSpec) -> ServiceSpec:
    lists = {_port_name(port): port.allow for port in present.endpoint.ports if port.allow}
    ports = tuple(
        replace(port, allow=allow)
        if port.publish and (allow := lists.get(_port_name(port))) and admits_more(port.allow, than=allow)
        else port
        for port in restored.endpoint.ports
    )
    return replace(restored, endpoint=replace(restored.endpoint, ports=ports)) if lists else restored


def describe_undo(present: ServiceSpec, earlier: ServiceSpec) -> Iterator[str]:
    """Yield the warnings for an abort or a rollback from the spec `present` to `earlier`.

    They name the settings that are kept (backups, `at_most_one`, route restrictions), any loss of data protection, the
    routes that are removed or served again, and the ports that are published again.
    """
    restored = keep_restrictions(present, earlier)
    if restored.backup != earlier.backup:
        yield "the service keeps its backups: turn them off with `swarmpy service update --backup-schedule none`"
    if restored.at_most_one and not earlier.at_most_one:
        yield "the service still runs at most one task: turn that off with `swarmpy service update --at-most-one=false`"
    yield from protection_warnings(present, restored)
    if kept := sorted(route.address for route in set(restored.routes) - set(earlier.routes)):
        yield f"{_listed('route', kept)} kept its restrictions: lift them with `swarmpy service update --route-add`"
    if kept := sorted(map(_port_name, set(restored.endpoint.ports) - set(earlier.endpoint.ports))):
        yield f"{_listed('port', kept)} kept its `allow` list: change it with `swarmpy service update --publish-add`"
    now, then = ({route.address for route in spec.routes} for spec in (present, restored))
    if now - then:
        yield f"{_listed('route', sorted(now - then))} was removed: the restored version does not have it"
    if then - now:
        yield f"{_listed('route', sorted(then - now))} is served again"
    if opened := sorted(_published(restored) - _published(present)):
        yield f"{_listed('port', opened)} is published again"


def _by_host(routes: Sequence[RouteSpec]) -> dict[str, list[RouteSpec]]:
    hosts: dict[str, list[RouteSpec]] = {}
    for route in routes:
        hosts.setdefault(route.host, []).append(route)
    return hosts


def _restrict(restored: Sequence[RouteSpec], present: Sequence[RouteSpec]) -> Iterator[RouteSpec]:
    """Yield one host's restored routes, each with the restrictions of the present route for the same path."""
    for path in dict.fromkeys(route.path for route in (*restored, *present)):
        route, strict = _route_for(restored, path), _route_for(present, path)
        if route is None:
            continue
        if route.tls is TlsMode.OFF:  # a host has one TLS setting for all its paths
            route = replace(route, tls=present[0].tls, tls_secret=present[0].tls_secret)
        restricted = with_restrictions_of(strict, route) if strict else route
        if route.path == path:
            yield restricted
        elif strict and restricted != route:
            redirects = tuple(redirect for redirect in route.redirects if is_below(redirect.source, path))
            yield replace(
                restricted, path=path, strip_prefix=strict.strip_prefix, redirect_from=(), redirects=redirects
            )


def _route_for(routes: Sequence[RouteSpec], path: str) -> RouteSpec | None:
    return max((route for route in routes if route.covers(path)), key=lambda route: len(route.path), default=None)


def _published(spec: ServiceSpec) -> set[str]:
    return {_port_name(port) for port in spec.endpoint.ports if port.publish}


def _port_name(port: PortSpec) -> str:
    name = f"{port.published or port.target}/{enum_name(port.transport)}"
    return f"{name} on {port.address}" if port.address else name


def _listed(noun: str, names: Sequence[str]) -> str:
    """Return a phrase that names the first few objects and is grammatically singular, for use in a message."""
    if len(names) == 1:
        return f"{noun} {names[0]}"
    more = f" and {len(names) - _MAX_NAMED} more" if len(names) > _MAX_NAMED else ""
    return f"each of the {noun}s {', '.join(names[:_MAX_NAMED])}{more}"
