"""The restrictions of routes and ports, which stay until the user lifts them, and what else a rollback keeps."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from ipaddress import ip_network
from typing import Final

from msgspec.structs import replace

from swarmpy.model.networking.endpoints import PublishMode, Transport, addresses_conflict
from swarmpy.model.networking.network import HOST
from swarmpy.model.networking.port_sources import PRIVATE, admits_more, is_public_binding
from swarmpy.model.networking.route import RouteSpec, TlsMode, is_below
from swarmpy.model.networking.route_options import IDENTITY_HEADERS
from swarmpy.model.spec.service_spec import PortSpec, ServiceSpec
from swarmpy.model.states import Runtime, enum_name
from swarmpy.model.storage.changes.protection import keep_at_most_one, keep_backups, protection_warnings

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


def option_name(field: str) -> str:
    """Return the name of one of the `RESTRICTIONS` in a route's short syntax."""
    return field.removesuffix("_s").replace("_", "-")


def with_restrictions_of(strict: RouteSpec, route: RouteSpec) -> RouteSpec:
    """Return `route` with each restriction of `strict` that it would loosen.

    It has the identity headers of both, since a client could forge one that the tasks trust and the route omits.
    """
    kept = {name: getattr(strict, name) for name, lifts in RESTRICTIONS.items() if lifts(strict, route)}
    own = (route.auth_headers or IDENTITY_HEADERS) if route.forward_auth else ()
    if added := [name for name in strict.auth_headers if name.lower() not in map(str.lower, own)]:
        kept["auth_headers"] = (*own, *added)
    return replace(route, **kept)


def is_host_container(spec: ServiceSpec) -> bool:
    return spec.task.runtime is Runtime.CONTAINER and any(joined.target == HOST for joined in spec.task.networks)


def open_twins(spec: ServiceSpec) -> dict[PortSpec, RouteSpec]:
    """Return the ports on which anyone reaches the target of a restricted route, each with that route.

    A container on the host's network has its targets as host-mode ports, even if its spec does not list them.
    """
    restricted = {(route.port, Transport.TCP): route for route in spec.routes if route.is_restricted}
    ports = list(spec.endpoint.ports)
    if is_host_container(spec):
        on_host = (port for port in ports if port.mode is PublishMode.HOST and not port.address)
        listed = {(port.target, port.transport) for port in on_host if port.published in (0, port.target)}
        ports += (PortSpec(target, target, mode=PublishMode.HOST) for target, _ in sorted(restricted.keys() - listed))
    return {
        port: route
        for port in ports
        if (route := restricted.get((port.target, port.transport)))
        if port.publish and not port.allow and is_public_binding(port.address)
    }


def new_open_twins(before: ServiceSpec | None, spec: ServiceSpec) -> dict[PortSpec, RouteSpec]:
    """Return the `open_twins` of `spec` that `before` does not have."""
    known = {(_port_name(port), port.target) for port in (open_twins(before) if before else ())}
    return {port: route for port, route in open_twins(spec).items() if (_port_name(port), port.target) not in known}


def inherited_sources(present: Sequence[PortSpec], ports: Sequence[PortSpec]) -> Iterator[tuple[str, ...]]:
    """Yield, for each of a service's next ports, the `allow` list of the present port that it replaces.

    That is the port with the same published number, or else a port with the same target that goes away.
    """
    by_number: defaultdict[object, list[PortSpec]] = defaultdict(list)
    for old in present:
        by_number[_number(old)].append(old)
    replaced = [
        [old for old in by_number[_number(new)] if addresses_conflict(old.address, new.address)] for new in ports
    ]
    staying = {old for olds in replaced for old in olds}
    leaving = {(old.target, old.transport): old.allow for old in present if old.allow and old not in staying}
    for port, olds in zip(ports, replaced, strict=True):
        lists = [old.allow for old in olds] or [leaving.get((port.target, port.transport), ())]
        yield next(filter(None, lists), ()) if port.publish else ()


def keep_sources(present: Sequence[PortSpec], ports: Sequence[PortSpec]) -> tuple[PortSpec, ...]:
    """Return the ports of an update. Those without an `allow` list get their `inherited_sources`."""
    lists = inherited_sources(present, ports)
    return tuple(replace(port, allow=port.allow or allow) for port, allow in zip(ports, lists, strict=True))


def keep_restrictions(present: ServiceSpec, restored: ServiceSpec) -> ServiceSpec:
    """Return the spec for a rollback, adjusted to keep the present data protection and access rules."""
    restored = _restrict_ports(present, _restrict_routes(present, restored))
    return keep_at_most_one(present, keep_backups(present, restored))


def _restrict_routes(present: ServiceSpec, restored: ServiceSpec) -> ServiceSpec:
    """Return `restored` with the present restrictions of routes.

    Routes are compared by the requests that they get, not by address. If `/admin` has a password and the restored spec
    has only `/`, dropping that route would open `/admin`, so it stays.
    """
    if present.routes == restored.routes:
        return restored
    now, then = _by_host(present.routes), _by_host(restored.routes)
    routes = {route.address: route for route in restored.routes}
    for host in then | now:
        strict, serving = _routes_of(now, host), _routes_of(then, host)
        if strict and (restricted := list(_restrict(serving, strict))) != serving:
            # Once a host has a route of its own, the wildcard's routes no longer apply to it. So copy each of them to
            # the host.
            own = (route if route.host == host else replace(route, host=host) for route in restricted)
            routes |= {route.address: route for route in own}
    return replace(restored, routes=tuple(routes.values()))


def _restrict_ports(present: ServiceSpec, restored: ServiceSpec) -> ServiceSpec:
    """Return `restored` with the present `allow` lists of ports, and without the ports that would become open twins.

    A container on the host's network would still listen on such a port, so only a list can close it.
    """
    twins, ports = new_open_twins(present, restored), []
    unlisted = {(port.target, port.transport): port for port in twins if port not in restored.endpoint.ports}
    listed = (port for port in restored.endpoint.ports if port.publish or (port.target, port.transport) not in unlisted)
    reachable = (*listed, *unlisted.values())
    for port, allow in zip(reachable, inherited_sources(present.endpoint.ports, reachable), strict=True):
        if allow and (port in twins or admits_more(port.allow, than=allow)):
            ports.append(replace(port, allow=allow))
        elif port in twins and port.mode is PublishMode.HOST and is_host_container(restored):
            ports.append(replace(port, allow=(PRIVATE,)))
        elif port not in twins:
            ports.append(port)
    return replace(restored, endpoint=replace(restored.endpoint, ports=tuple(ports)))


def describe_undo(present: ServiceSpec, earlier: ServiceSpec, restored: ServiceSpec) -> Iterator[str]:
    """Yield the warnings for an abort or a rollback from the spec `present` to `earlier`, whose result is `restored`.

    They name the settings that are kept (backups, `at_most_one`, route restrictions), any loss of data protection, the
    routes that are removed or served again, and the ports that are or are not published again.
    """
    if restored.backup != earlier.backup:
        yield "the service keeps its backups: turn them off with `swarmpy service update --backup-schedule none`"
    if restored.at_most_one and not earlier.at_most_one:
        yield "the service still runs at most one task: turn that off with `swarmpy service update --at-most-one=false`"
    yield from protection_warnings(present, restored)
    if kept := sorted(route.address for route in set(restored.routes) - set(earlier.routes)):
        yield f"{_listed('route', kept)} kept its restrictions: lift them with `swarmpy service update --route-add`"
    if kept := sorted(map(_port_name, set(restored.endpoint.ports) - set(earlier.endpoint.ports))):
        yield f"{_listed('port', kept)} kept its `allow` list: change it with `swarmpy service update --publish-add`"
    yield from describe_unpublished(earlier, restored)
    now, then = ({route.address for route in spec.routes} for spec in (present, restored))
    if now - then:
        yield f"{_listed('route', sorted(now - then))} was removed: the restored version does not have it"
    if then - now:
        yield f"{_listed('route', sorted(then - now))} is served again"
    if opened := sorted(_published(restored) - _published(present)):
        yield f"{_listed('port', opened)} is published again"


def describe_unpublished(earlier: ServiceSpec, restored: ServiceSpec) -> Iterator[str]:
    """Yield a warning if a rollback to `earlier` has left ports unpublished."""
    twins = open_twins(replace(earlier, routes=restored.routes))
    if closed := sorted(set(map(_port_name, twins)) & (_published(earlier) - _published(restored))):
        yield f"{_listed('port', closed)} is not published, as it would bypass a restricted route: give it `allow`"


def _by_host(routes: Sequence[RouteSpec]) -> dict[str, list[RouteSpec]]:
    hosts: dict[str, list[RouteSpec]] = {}
    for route in routes:
        hosts.setdefault(route.host, []).append(route)
    return hosts


def _routes_of(hosts: Mapping[str, list[RouteSpec]], host: str) -> list[RouteSpec]:
    return hosts.get(host) or hosts.get(f"*.{host.partition('.')[2]}", [])


def route_successors(present: Sequence[RouteSpec], routes: Sequence[RouteSpec]) -> dict[RouteSpec, RouteSpec]:
    """Return, for each present route, the one among `routes` that would get its requests, if there is one."""
    hosts = _by_host(routes)
    return {old: new for old in present if (new := _route_for(_routes_of(hosts, old.host), old.path))}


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


def _number(port: PortSpec) -> tuple[object, ...]:
    """Identify a port by its published number or, if the swarm chooses that, by its target."""
    return port.transport, port.published or (port.target, port.publish, port.mode)


def _port_name(port: PortSpec) -> str:
    name = f"{port.published or port.target}/{enum_name(port.transport)}"
    return f"{name} on {port.address}" if port.address else name


def _listed(noun: str, names: Sequence[str]) -> str:
    """Return a phrase that names the first few objects and is grammatically singular, for use in a message."""
    if len(names) == 1:
        return f"{noun} {names[0]}"
    more = f" and {len(names) - _MAX_NAMED} more" if len(names) > _MAX_NAMED else ""
    return f"each of the {noun}s {', '.join(names[:_MAX_NAMED])}{more}"
