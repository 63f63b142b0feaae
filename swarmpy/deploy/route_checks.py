"""The checks of `route explain` and of a deploy, as pure functions of the routes' status and the probes' results."""

from __future__ import annotations

import enum
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from http import HTTPStatus
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple

from swarmpy.errors import not_found
from swarmpy.model.cluster.clock_offsets import CLOCK_FIX, MAX_CLIENT_OFFSET_S, describe_offset
from swarmpy.model.networking.route import EdgeSpec, TlsMode
from swarmpy.model.networking.route_status import (
    CertificateState,
    CertificateStatus,
    EdgeNodeStatus,
    RouteListing,
    RouteStatus,
)
from swarmpy.util import units

_PROXY_CANNOT_CONNECT: Final = (521, 522, 523)
_PROXY_REFUSES_TLS: Final = (525, 526)
"""Cloudflare's statuses for a failed handshake with a node, and for a certificate that it does not accept."""


class Outcome(enum.StrEnum):
    OK = "ok"
    WARNING = "warning"
    FAILED = "FAILED"


class Check(NamedTuple):
    outcome: Outcome
    subject: str
    text: str
    fix: str = ""


class UrlResult(NamedTuple):
    """The result of requesting a URL: the HTTP status after any redirects, or the `error` that ended the request.

    `tls_error` is why this machine does not trust the certificate.
    """

    url: str
    status: int = 0
    is_loop: bool = False
    error: str = ""
    tls_error: str = ""


class Probes(NamedTuple):
    """The results of probing a route: the host's addresses or its DNS error, and connection errors.

    `port_errors` is keyed by node address and port. An empty error means that the connection succeeded.
    """

    addresses: tuple[str, ...]
    dns_error: str
    port_errors: Mapping[tuple[str, int], str]
    urls: Sequence[UrlResult] = ()


def find_routes(routes: Sequence[RouteStatus], host: str, path: str) -> list[RouteStatus]:
    """Return all routes of a host if `path` is `/`. Otherwise, return only the route that serves the path.

    Raises:
        SwarmError: NOT_FOUND.
    """
    exact = [route for route in routes if host in route.spec.hosts]
    found = exact or [route for route in routes if route.spec.host == f"*.{host.partition('.')[2]}"]
    if not found:
        raise not_found(f"no route has the host {host}: add one with `swarmpy service update --route-add {host}:PORT`")
    if path == "/" or host in found[0].spec.redirect_from:
        return found
    matching = [route for route in found if route.spec.covers(path)]
    if not matching:
        paths = ", ".join(route.spec.path for route in found)
        raise not_found(f"no route of {host} matches {path}, so it gets a 404: the routes have the paths {paths}")
    return [max(matching, key=lambda route: len(route.spec.path))]


def probed_address(node: EdgeNodeStatus, resolved: Collection[str]) -> str:
    """Return the address at which to test a node: one that the host resolves to, if there is any."""
    return next((address for address in (node.addr, *node.other_addrs) if address in resolved), node.addr)


def foreign_addresses(resolved: Sequence[str], listing: RouteListing) -> list[str]:
    """Return those of a host's addresses that belong to no serving node, such as a proxy's."""
    own = {address for node in listing.nodes if node.is_connected for address in (node.addr, *node.other_addrs)}
    return [address for address in resolved if address not in own]


def known_problems(listing: RouteListing, service_ids: Collection[str]) -> tuple[list[str], list[str]]:
    """Return the problems that the managers report for these services' routes: (failures, work still in progress)."""
    failed = [f"{check.text}: {check.fix}" for check in _check_any_node(listing)]
    for problem in dict.fromkeys(problem for node in listing.nodes for problem in node.problems):
        names = [node.name for node in listing.nodes if problem in node.problems]
        failed.append(f"routes on {'nodes' if names[1:] else 'node'} {', '.join(names)}: {problem}")
    behind = (node for node in listing.nodes if node.is_connected and not node.is_current and not node.problems)
    pending = [f"node {node.name} has not applied the latest routes yet" for node in behind]
    routes = (route for route in listing.routes if route.service_id in service_ids)
    for host, certificate in {
        certificate.host: certificate for route in routes for certificate in route.certificates
    }.items():
        if certificate.problem:
            state = "needs a new certificate" if _is_usable(certificate) else "has no valid certificate"
            failed.append(f"{host} {state}: {certificate.problem}; {certificate.fix}")
        elif not _is_usable(certificate):
            pending.append(f"{host} is still waiting for its certificate: see `swarmpy route explain {host}`")
    return failed, pending


def check_route(
    host: str, routes: Sequence[RouteStatus], listing: RouteListing, probes: Probes, now: float
) -> Iterator[Check]:
    """Yield the checks in the order in which a request meets them. `routes` is the result of `find_routes`."""
    spec = routes[0].spec
    if not host.startswith("*."):
        yield _check_dns(host, probes, listing)
    yield from _check_nodes(listing, probes, has_tls=spec.tls is not TlsMode.OFF)
    uses_dns = spec.is_wildcard or listing.settings.acme_dns.contains(host)
    if spec.tls is TlsMode.ACME and not uses_dns and listing.settings.http_port != EdgeSpec().http_port:
        text = f"an ACME CA connects to port 80, but routes use port {listing.settings.http_port}"
        yield Check(Outcome.WARNING, "Port", text, "forward port 80 to it")
    if problem := clock_problem(listing, now):
        yield Check(Outcome.WARNING, "Clock", problem, CLOCK_FIX)
    name = host if host in spec.hosts else spec.host
    yield from (
        _check_certificate(certificate, now) for certificate in routes[0].certificates if certificate.host == name
    )
    if host in spec.redirect_from:
        yield Check(Outcome.OK, "Route", f"{host} redirects to {spec.host}")
    else:
        redirects = {redirect.host: redirect for route in routes for redirect in route.troubled_redirects}
        yield from (_check_redirect(redirect, now) for redirect in redirects.values())
        yield from map(_check_tasks, routes)
        firewalls = {node: problem for route in routes for node, problem in route.firewall_problems.items()}
        for node, problem in firewalls.items():
            fix = f"have root on {node} make that change, and save it in the firewall's configuration"
            yield Check(Outcome.FAILED, "Firewall", f"{node} blocks the traffic of its tasks: {problem}", fix)
    has_certificate = any(certificate.host == name and certificate.expires_at for certificate in routes[0].certificates)
    is_proxied = bool(foreign_addresses(probes.addresses, listing))
    for result in probes.urls:
        fault = _proxy_fault(result, routes[0], has_certificate=has_certificate) if is_proxied else None
        yield fault or _check_responder(result, listing, probes) or _check_url(result, routes[0])


def clock_problem(listing: RouteListing, now: float) -> str:
    """Return why the states of the certificates cannot be trusted; empty if they can."""
    offset_s = listing.leader_time - now
    if not listing.leader_time or abs(offset_s) < MAX_CLIENT_OFFSET_S:
        return ""
    return f"the leader's clock is {describe_offset(offset_s)} this machine's, so it may misjudge certificates"


def _check_dns(host: str, probes: Probes, listing: RouteListing) -> Check:
    serving = [node.addr for node in listing.nodes if node.is_connected]
    fix = f"point its DNS records at nodes that serve routes{': ' if serving else ''}{', '.join(serving[:5])}"
    if probes.dns_error:
        return Check(Outcome.FAILED, "DNS", f"{host} does not resolve: {probes.dns_error}", fix)
    proxies = [ip_network(proxy) for proxy in listing.settings.trusted_proxies]
    foreign = foreign_addresses(probes.addresses, listing)
    if others := [address for address in foreign if not any(ip_address(address) in proxy for proxy in proxies)]:
        # Not a failure: the nodes may be behind NAT or a load balancer.
        text = f"{host} resolves to {', '.join(others)}, which is not the address of a serving node"
        return Check(Outcome.WARNING, "DNS", text, f"unless that address forwards to them, {fix}")
    return Check(
        Outcome.OK, "DNS", f"{host} resolves to {', '.join(probes.addresses)}{' (a trusted proxy)' if foreign else ''}"
    )


def _check_any_node(listing: RouteListing) -> Iterator[Check]:
    settings = listing.settings
    if not any(node.is_connected for node in listing.nodes):
        matching = f" that matches {' and '.join(settings.constraints)}" if settings.constraints else ""
        fix = f"install the haproxy package on a node{matching}, and restart its swarmpyd"
        if listing.nodes:
            fix = "run `swarmpy info` on a node, which says why it is not connected"
        yield Check(Outcome.FAILED, "Nodes", "no running node serves routes", fix)


def _check_nodes(listing: RouteListing, probes: Probes, *, has_tls: bool) -> Iterator[Check]:
    yield from _check_any_node(listing)
    settings = listing.settings
    ports = (settings.http_port, settings.https_port) if has_tls else (settings.http_port,)
    for node in listing.nodes:
        address = probed_address(node, probes.addresses)
        name = f"{node.name} ({address})"
        closed = [(port, error) for port in ports if (error := probes.port_errors.get((address, port)))]
        if not node.is_connected:
            yield Check(Outcome.WARNING, "Node", f"{name} is not connected", "start it, or remove it from DNS")
        elif node.problems:
            yield from (Check(Outcome.FAILED, "Node", f"{name}: {problem}") for problem in node.problems)
        elif not node.is_current:
            yield Check(Outcome.WARNING, "Node", f"{name} has not applied the latest routes yet")
        elif closed:
            text = f"{name} is unreachable from here on {', '.join(f'port {port} ({why})' for port, why in closed)}"
            yield Check(Outcome.WARNING, "Node", text, "if clients cannot reach it either, open its firewall")
        else:
            yield Check(Outcome.OK, "Node", f"{name} accepts connections on {' and '.join(map(str, ports))}")


def _is_usable(certificate: CertificateStatus) -> bool:
    return certificate.state in (CertificateState.VALID, CertificateState.RENEWAL_FAILED)


def _check_certificate(certificate: CertificateStatus, now: float) -> Check:
    is_usable = _is_usable(certificate)
    parts = (
        certificate.state,
        certificate.wildcard and f"shared with {certificate.wildcard}",
        certificate.issuer and f"issued by {certificate.issuer}",
        is_usable and f"expires in {units.human_duration(certificate.expires_at - now).lower()}",
        certificate.retry_at > now and f"next attempt in {units.human_duration(certificate.retry_at - now).lower()}",
    )
    text = ", ".join(str(part) for part in parts if part) + (certificate.problem and f": {certificate.problem}")
    outcome = Outcome.FAILED if not is_usable else Outcome.WARNING if certificate.problem else Outcome.OK
    return Check(outcome, "Certificate", text, certificate.fix)


def _check_redirect(certificate: CertificateStatus, now: float) -> Check:
    """Report the certificate of a name that redirects here. It does not affect requests for the route's own host."""
    check = _check_certificate(certificate, now)
    return Check(Outcome.WARNING, "Redirect", f"the certificate of {certificate.host}: {check.text}", check.fix)


def _check_tasks(route: RouteStatus) -> Check:
    spec, service = route.spec, route.service_name
    if spec.maintenance:
        fix = f"run `swarmpy service update --route-add {spec.address}:{spec.port},maintenance=false {service}`"
        fix += "" if spec.path == "/" else ", or the same for the route above it that has `maintenance`"
        return Check(Outcome.WARNING, "Route", f"{spec.address} shows the maintenance page", fix)
    if route.auth_problem:
        problem, _, fix = route.auth_problem.partition(": ")
        return Check(Outcome.FAILED, "Route", f"{spec.address} admits no one, because its {problem}", fix)
    target = f"{spec.address} goes to port {spec.port} of service {service}"
    text = f"{target}, with {route.ready_tasks} ready"
    if route.ready_tasks:
        text += " task" if route.ready_tasks == 1 else " tasks"
        for port, count in Counter(route.former_ports).items():
            text += f", {count} of them still on port {port}"
        return Check(Outcome.OK, "Route", text)
    if route.is_idle:
        return Check(Outcome.OK, "Route", f"{target}, which is idle and starts for the next request")
    fix = f"see `swarmpy service ps {service}`, and check that its program listens on port {spec.port}"
    if route.has_no_replicas:
        fix = f"it is scaled to 0: run `swarmpy service scale {service}=1`"
    return Check(Outcome.FAILED, "Route", f"{text} tasks", fix)


def _proxy_fault(result: UrlResult, route: RouteStatus, *, has_certificate: bool) -> Check | None:
    """Return a check result if the response shows that the settings of a proxy and of the nodes behind it conflict."""
    text = f"{result.url} responds with {result.status}"
    fix = (
        "get a public certificate with DNS-01, which needs no request through the proxy: "
        "`swarmpy swarm update --acme-dns PROVIDER --acme-dns-zone ZONE --acme-dns-secret SECRET`"
    )
    if route.spec.tls is not TlsMode.ACME:
        fix += f", then `swarmpy service update --tls acme {route.service_name}`"
    if result.is_loop:
        text = f"{result.url} redirects in a loop, as when a proxy forwards HTTPS requests over HTTP"
        fix = (
            "have the proxy connect with TLS, which is Cloudflare's mode Full (strict), or trust its addresses: "
            "`swarmpy swarm update --route-trusted-proxy CIDR`"
        )
    elif result.status in _PROXY_REFUSES_TLS:
        text += ": the proxy does not accept the nodes' certificate"
    elif result.status in _PROXY_CANNOT_CONNECT:
        text += ": the proxy cannot connect to the nodes"
        fix = "point the proxy at nodes that serve routes, and open their firewalls to it"
    elif result.status == HTTPStatus.SERVICE_UNAVAILABLE and result.url.startswith("https:") and not has_certificate:
        text += ", as the nodes do when a proxy connects with TLS for a host that has no certificate"
    else:
        return None
    return Check(Outcome.FAILED, "URL", text, fix)


def _check_responder(result: UrlResult, listing: RouteListing, probes: Probes) -> Check | None:
    """Return a warning if the response may have come from another program that holds the route's port on a node."""
    port = listing.settings.https_port if result.url.startswith("https:") else listing.settings.http_port
    reached = [node for node in listing.nodes if probed_address(node, probes.addresses) in probes.addresses]
    if not result.status or not any(port in node.closed_ports for node in reached or listing.nodes):
        return None
    text = f"{result.url} responds with {result.status}, but from the holder of port {port}, and not from this route"
    return Check(Outcome.WARNING, "URL", text)


def _check_url(result: UrlResult, route: RouteStatus) -> Check:
    """Return the check result for the response to a route's URL.

    Few responses count as failures, because this machine's network may differ from the clients', and a task may refuse
    a GET.
    """
    url, text = result.url, f"{result.url} responds with {result.status}"
    if result.error:
        fix = "if clients get none either, check the firewalls and proxies in front of the nodes"
        return Check(Outcome.WARNING, "URL", f"{url} gives this machine no response: {result.error}", fix)
    if result.is_loop:
        fix = "if the application redirects to HTTPS, have it read the scheme from X-Forwarded-Proto"
        return Check(Outcome.FAILED, "URL", f"{url} redirects in a loop", fix)
    if result.tls_error and route.spec.tls is not TlsMode.INTERNAL:
        text += f", but this machine does not trust its certificate: {result.tls_error}"
        return Check(Outcome.WARNING, "URL", text)
    if result.status >= HTTPStatus.INTERNAL_SERVER_ERROR:
        return Check(Outcome.WARNING, "URL", text, f"see `swarmpy service logs {route.service_name}`")
    return Check(Outcome.OK, "URL", text)
