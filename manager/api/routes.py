"""Checks of a service's routes against the rest of the cluster: other services' routes, secrets and settings."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import filterfalse
from typing import Final

from swarmpy.errors import Code, Problem, SwarmError, invalid, not_found, precondition
from swarmpy.manager.access.visibility import may_see, unfiltered, visible
from swarmpy.manager.api.acme_dns import dns_conflicts
from swarmpy.manager.api.dependents import format_names
from swarmpy.manager.api.route_limits import TOO_MANY_ROUTES
from swarmpy.manager.certificates.rows import read_secret
from swarmpy.manager.policy.proxy_protocol import node_addresses, unknown_addresses_problem
from swarmpy.manager.policy.routes import all_routes
from swarmpy.manager.store.tables import NODES, SECRETS, SERVICES
from swarmpy.manager.store.view import StoreView, get_cluster
from swarmpy.model.deploys.adoption import SERVER_GUIDE
from swarmpy.model.networking.endpoints import PublishMode, Transport
from swarmpy.model.networking.route import EdgeSpec, TlsMode
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.validate.routes import MAX_ROUTES
from swarmpy.model.workload.dashboard import is_dashboard
from swarmpy.model.workload.route_claims import claims_of_others
from swarmpy.model.workload.service import Service
from swarmpy.security.server_certificates import parse_bundle

MAX_HTPASSWD_BYTES: Final = 32_768
"""The size limit of an htpasswd file. Each route carries its own copy to the nodes, and all routes must fit into one
message."""
_HTPASSWD_LINE: Final = re.compile(rb"[^:]+:\$(?:2[aby]|5|6|y)\$.+")  # the hashes that nodes check with libcrypt


def check_routes(view: StoreView, spec: ServiceSpec, service_id: str, now_s: float) -> None:
    """Check the routes that a service adds or changes, and the ports that it starts to publish.

    Raises:
        SwarmError: ALREADY_EXISTS for a conflict with a route; NOT_FOUND for a secret;
            INVALID_ARGUMENT for unusable data in a secret; FAILED_PRECONDITION for too many routes, or
            for one of the `dns_conflicts`.
    """
    stored = view.get(SERVICES, service_id)
    stored_spec = stored.spec if stored else None
    for problem in edge_port_conflicts(view, spec, stored_spec, _others(view, service_id)):
        raise SwarmError(Code.ALREADY_EXISTS, problem.message)
    for problem in dns_conflicts(view, spec, stored_spec):
        raise precondition(problem.message)
    before = set(stored.spec.routes if stored else ())
    changed = [route for route in spec.routes if route not in before]
    if not changed:
        return
    if (added := len(spec.routes) - len(before)) > 0 and added + sum(1 for _ in all_routes(view)) > MAX_ROUTES:
        raise precondition(TOO_MANY_ROUTES)
    for problem in route_conflicts(spec, stored_spec, _others(view, service_id)):
        raise SwarmError(Code.ALREADY_EXISTS, problem.message)
    for route in changed:
        for name in route.secret_names:
            if not visible(view).find(SECRETS, "name", name):
                raise not_found(f"route {route.address}: secret {name} not found: create it first")
    for name in {route.basic_auth for route in changed if route.basic_auth}:
        _check_htpasswd(name, read_secret(view, name))
    # Check a certificate only for the hosts that did not use it before. Otherwise a certificate that has since expired
    # would block unrelated changes to its routes.
    checked = {(route.tls_secret, host) for route in before for host in route.hosts}
    for name in {route.tls_secret for route in changed if route.tls is TlsMode.SECRET}:
        hosts = [host for route in changed if route.tls_secret == name for host in route.hosts]
        _check_certificate(
            name, read_secret(view, name), [host for host in hosts if (name, host) not in checked], now_s
        )


def _others(view: StoreView, service_id: str) -> Iterator[Service]:
    yield from (service for service in view.all(SERVICES) if service.id != service_id)


def route_conflicts(spec: ServiceSpec, before: ServiceSpec | None, others: Iterable[Service]) -> Iterator[Problem]:
    """Yield the new and changed routes of a spec that conflict with those of other services."""
    routed = [service for service in others if service.spec.routes]
    claims = claims_of_others(filter(may_see, routed), "")
    hidden_claims = claims_of_others(filterfalse(may_see, routed), "")
    unchanged = set(before.routes if before else ())
    for number, route in enumerate(spec.routes):
        if route in unchanged:
            continue
        if conflict := claims.conflict(route, is_exclusive=is_dashboard(spec)):
            yield Problem(f"routes[{number}]", conflict)
        elif hidden_claims.conflict(route):
            message = f"route {route.address} conflicts with a route of another stack: use another host"
            yield Problem(f"routes[{number}]", message)


def check_new_secret_data(view: StoreView, name: str, data: bytes, now_s: float) -> None:
    """Raise INVALID_ARGUMENT if routes use a secret and cannot use its new data."""
    routed = [service for service in unfiltered(view).all(SERVICES) if service.spec.routes]
    _check_data_for_routes(filter(may_see, routed), name, data, now_s)
    try:
        _check_data_for_routes(filterfalse(may_see, routed), name, data, now_s)
    except SwarmError as error:
        raise invalid(f"a route of another stack uses secret {name} and cannot use this data: ask an admin") from error


def _check_data_for_routes(services: Iterable[Service], name: str, data: bytes, now_s: float) -> None:
    routes = [route for service in services for route in service.spec.routes]
    hosts = [host for route in routes if _is_among(name, route.tls_secret) for host in route.hosts]
    _check_certificate(name, data, hosts, now_s)
    if any(_is_among(name, route.basic_auth) for route in routes):
        _check_htpasswd(name, data)


def edge_port_conflicts(
    view: StoreView, spec: ServiceSpec, before: ServiceSpec | None, others: Iterable[Service]
) -> Iterator[Problem]:
    """Yield a problem for each newly published port that HAProxy already uses for routes.

    The service would not receive traffic on the port now, and would take the port from HAProxy after a reboot.
    """
    if not spec.endpoint.ports:
        return
    edge = get_cluster(view).spec.edge
    taken = _edge_ports_published_by(edge, spec) - (_edge_ports_published_by(edge, before) if before else set())
    if taken and (spec.routes or any(other.spec.routes for other in others)):
        for number in sorted(taken):
            yield Problem(
                f"endpoint.ports[{[port.published for port in spec.endpoint.ports].index(number)}]",
                f"port {number}/tcp is used by routes: publish another port, give the service a route instead, or "
                f"have an admin change {_port_flags(edge, number)} with `swarmpy swarm update`",
            )


def check_proxy_protocol(view: StoreView, edge: EdgeSpec) -> None:
    """Raise FAILED_PRECONDITION if a new PROXY protocol port is in use, or a new source address is unsafe to trust."""
    before = get_cluster(view).spec.edge.proxy_protocol
    new_ports = set(edge.proxy_protocol.ports) - set(before.ports)
    for service in view.all(SERVICES) if new_ports else ():
        if taken := new_ports & _edge_ports_published_by(edge, service.spec):
            raise precondition(
                f"port {min(taken)}/tcp is published by service {service.name}: choose other ports with "
                f"{_port_flags(edge, min(taken))}"
            )
    new_sources = [cidr for cidr in edge.proxy_protocol.sources if cidr not in before.sources]
    for node in view.all(NODES) if new_sources else ():
        if own := node_addresses(node).intersection(new_sources):
            raise precondition(
                f"{min(own)} is an address of node {node.name}, whose containers could then forge a client's address: "
                "list a load balancer that runs on another machine"
            )
    if problem := unknown_addresses_problem(view, new_sources):
        raise precondition(problem)


def _port_flags(edge: EdgeSpec, port: int) -> str:
    prefix = "--route-proxy-protocol" if port in edge.proxy_protocol.ports else "--route"
    return f"{prefix}-http-port and {prefix}-https-port"


def _edge_ports_published_by(edge: EdgeSpec, spec: ServiceSpec) -> set[int]:
    """Return the HTTP and HTTPS ports for routes that a spec also publishes.

    If only some nodes serve routes, host-mode ports are left out, since their tasks may run on the other nodes.
    """
    return set(edge.ports) & {
        port.published
        for port in spec.endpoint.ports
        if port.transport is Transport.TCP and not (edge.constraints and port.mode is PublishMode.HOST)
    }


def _check_htpasswd(secret_name: str, data: bytes) -> None:
    if problem := _htpasswd_problem(data):
        raise invalid(
            f"secret {secret_name} cannot be used for basic auth: {problem}; create its lines with `htpasswd -nB USER`"
        )


def _htpasswd_problem(data: bytes) -> str:
    """Return why nodes cannot use an htpasswd file, without quoting it, or "" if they can."""
    if len(data) > MAX_HTPASSWD_BYTES:
        return f"it is larger than {MAX_HTPASSWD_BYTES:,} bytes"
    lines = enumerate(data.splitlines(), start=1)
    entries = {number: line.strip() for number, line in lines if line.strip() and not line.startswith(b"#")}
    for number, entry in entries.items():
        if not _HTPASSWD_LINE.fullmatch(entry):
            return f"line {number} is not USER:HASH with a bcrypt, SHA-256, SHA-512 or yescrypt hash"
    return "" if entries else "it has no users"


def _check_certificate(secret_name: str, data: bytes, hosts: Sequence[str], now_s: float) -> None:
    if not hosts:
        return
    try:
        certificate = parse_bundle(data)
        for host in hosts:
            certificate.check_usable(host, now_s)
    except SwarmError as error:
        raise invalid(
            f"secret {secret_name} cannot be used for TLS: {error.message}; it must contain a valid PEM certificate "
            f"chain for {format_names('host', sorted(set(hosts)))} and its private key"
        ) from error


def check_secret_is_unused(view: StoreView, name: str) -> None:
    """Raise FAILED_PRECONDITION if a route or the ACME settings use a secret."""
    addresses = {
        route.address if may_see(service) else "(of another stack)"
        for service in view.all(SERVICES)
        for route in service.spec.routes
        if _is_among(name, *route.secret_names)
    }
    if addresses:
        raise precondition(
            f"secret {name} is in use by {format_names('route', sorted(addresses))}: change or remove them first"
        )
    if _is_among(name, get_cluster(view).spec.edge.acme_eab_secret):
        raise precondition(
            f"secret {name} is in use for ACME's external account binding: run "
            "`swarmpy swarm update --acme-eab-kid '' --acme-eab-secret ''` first"
        )
    if _is_among(name, get_cluster(view).spec.edge.acme_dns.secret):
        raise precondition(
            f"secret {name} has the DNS provider's credentials: replace them with `swarmpy secret update {name} FILE`, "
            "or run `swarmpy swarm update --acme-dns ''` first"
        )


def route_warnings(view: StoreView, spec: ServiceSpec) -> Iterator[str]:
    """Yield a warning for each cluster setting or published port that keeps routes from working."""
    if not spec.routes and not spec.endpoint.ports:
        return
    edge = get_cluster(view).spec.edge
    if not edge.acme_email and any(route.tls is TlsMode.ACME for route in spec.routes):
        yield (
            "ACME is off, so it gets no certificate: have an admin run `swarmpy swarm update --acme-email ADDRESS`, "
            "or change its TLS"
        )
    for route in spec.routes if edge.acme_dns.provider else ():
        if route.is_wildcard and route.tls is TlsMode.ACME and not edge.acme_dns.contains(route.host):
            yield (
                f"{route.host} is outside the DNS zone {edge.acme_dns.zone}, so it gets a certificate only if "
                f"_acme-challenge.{route.host[2:]} is a CNAME for a name in that zone"
            )
    for other in (service.spec for service in view.all(SERVICES)) if spec.routes else (spec,):
        for port in other.endpoint.ports:
            is_edge_port = port.transport is Transport.TCP and port.published in edge.ports
            if is_edge_port and any(all_routes(view)):
                yield (
                    f"service {other.name} publishes port {port.published}, which routes also need: remove it once its "
                    f"sites have routes (see {SERVER_GUIDE}), publish another port, or have an admin change "
                    f"{_port_flags(edge, port.published)} with `swarmpy swarm update`"
                )


def _is_among(name: str, *names: str) -> bool:
    return name.casefold() in map(str.casefold, names)
