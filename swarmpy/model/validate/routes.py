"""Validation of routes and their cluster-wide settings.

Host names, paths and networks end up in HAProxy's maps and commands, so each has a strict syntax.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from ipaddress import ip_network
from typing import Final

from swarmpy.errors import Problem, SwarmError
from swarmpy.model.cluster import constraints
from swarmpy.model.networking.endpoints import Transport
from swarmpy.model.networking.route import AcmeDnsSpec, EdgeSpec, RouteSpec, TlsMode
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.validate.names import check_config_or_secret_name
from swarmpy.model.validate.route_options import check_options
from swarmpy.model.workload.route_claims import RouteClaims
from swarmpy.util import units

MAX_ROUTES: Final = 1000
"""The limit for the whole cluster: HAProxy's configuration has a fixed number of backends."""
MAX_REDIRECTS: Final = 20
MAX_NETWORKS: Final = 100
MAX_WILDCARDS: Final = 20
MAX_HOST_LENGTH: Final = 253
MAX_PATH_LENGTH: Final = 200
MAX_TIMEOUT_S: Final = 86400.0
MAX_HSTS_S: Final = 10 * 365 * 86400.0
MAX_CA_BYTES: Final = 65_536

_MAX_PORT_NUMBER: Final = 65_535
_LABEL: Final = re.compile(r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?")
_PATH: Final = re.compile(r"/|(?:/[A-Za-z0-9._~-]+)+")
_EMAIL: Final = re.compile(r"[A-Za-z0-9._+'=-]{1,64}@[A-Za-z0-9.-]{1,253}")
_DIRECTORY: Final = re.compile(r"https://(?:[A-Za-z0-9.-]{1,253}|\[[0-9A-Fa-f:]+\])(?::[0-9]{1,5})?(?:/[!-~]{0,1000})?")
_PROVIDER: Final = re.compile(r"(?!auto$)[a-z0-9]{1,40}")
"""A DNS provider's name. dns-lexicon's `auto` is excluded: it would send the credentials to a provider it guesses."""
_KEY_ID: Final = re.compile(r"[!-~]{1,1000}")
_IPV4_MAPPED: Final = ip_network("::ffff:0:0/96")
"""The IPv4-mapped IPv6 range.

An IPv6 source network that overlaps it is refused, because HAProxy would match IPv4 clients against it too.
"""


def check_routes(spec: ServiceSpec) -> Iterator[Problem]:
    """Check each route of a service, then the routes against each other."""
    if len(spec.routes) > MAX_ROUTES:
        yield Problem("routes", f"has {len(spec.routes)} routes: the maximum is {MAX_ROUTES}")
        return
    if spec.routes and spec.mode.kind.is_job:
        yield Problem("routes", "a job cannot have routes: remove them, or use replicated or global mode")
    proxied = {port.target for port in spec.endpoint.ports if port.proxy_protocol and port.transport is Transport.TCP}
    claims = RouteClaims()
    for number, route in enumerate(spec.routes):
        path = f"routes[{number}]"
        yield from _check_route(path, route)
        if route.port in proxied:
            yield Problem(f"{path}.port", f"{route.port} expects the PROXY protocol, which routes do not send")
        if conflict := claims.conflict(route):
            yield Problem(path, conflict)
        claims.add("this service", (route,))


def check_host(path: str, host: str) -> Iterator[Problem]:
    """Check a host name in its stored form. It may start with a wildcard label."""
    labels = host.removeprefix("*.").split(".")
    if len(host) > MAX_HOST_LENGTH:
        yield Problem(path, f"the host name has {len(host)} characters: the maximum is {MAX_HOST_LENGTH}")
    elif not host.isascii() or host != host.lower():
        yield Problem(path, f"{host!r} is not normalized: use lower case, and the xn-- form of international names")
    elif not all(map(_LABEL.fullmatch, labels)):
        yield Problem(
            path,
            f"{host!r} is not a host name: use labels of 1 to 63 letters, digits and inner hyphens, separated by "
            "dots, such as shop.example.com or *.example.com",
        )
    elif labels[-1].isdecimal():
        yield Problem(path, f"{host} is an IP address: use a host name, or publish a port instead")
    elif host.startswith("*.") and len(labels) < 2:
        yield Problem(path, f"{host} is too broad for a certificate: use a wildcard such as *.example.com")


def _check_route(path: str, route: RouteSpec) -> Iterator[Problem]:
    yield from check_host(f"{path}.host", route.host)
    yield from _check_port(f"{path}.port", route.port)
    yield from _check_path(f"{path}.path", route.path)
    yield from _check_tls(f"{path}.tls", route)
    yield from _check_redirects(f"{path}.redirect_from", route)
    yield from check_networks(f"{path}.allow", route.allow)
    yield from check_options(path, route)
    if route.basic_auth:
        yield from check_config_or_secret_name(f"{path}.basic_auth", route.basic_auth, "secret")
    for field, seconds, max_s in (("hsts_s", route.hsts_s, MAX_HSTS_S), ("timeout_s", route.timeout_s, MAX_TIMEOUT_S)):
        if seconds and not 1 <= seconds <= max_s:
            message = f"{field.removesuffix('_s')} {seconds:g}s is out of range: use 1s to {max_s / 3600:g}h"
            yield Problem(f"{path}.{field}", message)


def _check_port(path: str, port: int) -> Iterator[Problem]:
    if not 1 <= port <= _MAX_PORT_NUMBER:
        yield Problem(path, f"{port} is not a port: use 1 to {_MAX_PORT_NUMBER}")


def _check_path(path: str, text: str) -> Iterator[Problem]:
    if len(text) > MAX_PATH_LENGTH:
        yield Problem(path, f"the path has {len(text)} characters: the maximum is {MAX_PATH_LENGTH}")
    elif not _PATH.fullmatch(text) or {".", ".."} & set(text.split("/")):
        yield Problem(
            path, f"{text!r} is not a path prefix: use segments of letters, digits and . _ ~ -, such as /api/v1"
        )


def _check_tls(path: str, route: RouteSpec) -> Iterator[Problem]:
    if route.tls is TlsMode.SECRET:
        yield from check_config_or_secret_name(path, route.tls_secret, "secret")
    elif route.tls_secret:
        yield Problem(path, f"the secret {route.tls_secret!r} is not used with TLS setting {route.tls_setting}")


def _check_redirects(path: str, route: RouteSpec) -> Iterator[Problem]:
    if len(route.redirect_from) > MAX_REDIRECTS:
        yield Problem(path, f"has {len(route.redirect_from)} redirected hosts: the maximum is {MAX_REDIRECTS}")
        return
    for host in route.redirect_from:
        yield from check_host(path, host)
    if route.redirect_from and any(host.startswith("*.") for host in route.hosts):
        yield Problem(path, "a redirect cannot have a wildcard on either side: use full host names")
    elif len(set(route.hosts)) < len(route.hosts):
        yield Problem(path, "a redirected host is listed twice, or is the route's own host: remove it")


def check_networks(path: str, networks: Sequence[str]) -> Iterator[Problem]:
    if len(networks) > MAX_NETWORKS:
        yield Problem(path, f"has {len(networks)} networks: the maximum is {MAX_NETWORKS}")
        return
    for text in networks:
        if not _is_canonical_network(text):
            yield Problem(path, f"{text!r} is not a network: use CIDR notation, such as 10.0.0.0/8 or 192.0.2.7/32")


def _is_canonical_network(text: str) -> bool:
    try:
        return "%" not in text and str(ip_network(text)) == text  # "%" starts an IPv6 zone, which can be any text
    except ValueError:
        return False


def check_edge(edge: EdgeSpec) -> Iterator[Problem]:
    """Check the cluster's settings for routes."""
    yield from _check_port("edge.http_port", edge.http_port)
    yield from _check_port("edge.https_port", edge.https_port)
    if edge.http_port == edge.https_port:
        yield Problem("edge.https_port", f"{edge.https_port} is also the HTTP port: use two different ports")
    for text in edge.constraints:
        try:
            if constraints.parse(text).key == constraints.SERVICE:
                yield Problem("edge.constraints", f"{text} is not about a node: use one such as node.labels.edge==true")
        except SwarmError as error:
            yield Problem("edge.constraints", error.message)
    yield from check_networks("edge.trusted_proxies", edge.trusted_proxies)
    yield from _check_proxy_protocol(edge)
    yield from _check_acme(edge)
    if edge.acme_dns != AcmeDnsSpec():
        yield from _check_acme_dns("edge.acme_dns", edge.acme_dns)


def _check_proxy_protocol(edge: EdgeSpec) -> Iterator[Problem]:
    spec, path = edge.proxy_protocol, "edge.proxy_protocol"
    for field, port in (("http_port", spec.http_port), ("https_port", spec.https_port)):
        yield from _check_port(f"{path}.{field}", port)
        if spec.sources and edge.ports.count(port) > 1:
            yield Problem(f"{path}.{field}", f"port {port} is used twice for routes: use four different ports")
    yield from check_networks(f"{path}.sources", spec.sources)
    for network in map(ip_network, filter(_is_canonical_network, spec.sources)):
        if network.prefixlen == 0 or network.overlaps(_IPV4_MAPPED):
            yield Problem(
                f"{path}.sources",
                f"{network} would let other hosts forge a client's address: list the load balancer's addresses or its "
                "subnet, such as 10.0.0.2 or 10.0.0.0/24",
            )


def _check_acme(edge: EdgeSpec) -> Iterator[Problem]:
    if edge.acme_email and not _EMAIL.fullmatch(edge.acme_email):
        yield Problem("edge.acme_email", f"{edge.acme_email!r} is not an email address: use one like ops@example.com")
    if edge.acme_directory and not _DIRECTORY.fullmatch(edge.acme_directory):
        yield Problem("edge.acme_directory", "is not an HTTPS URL: use one such as https://ca.example.com/directory")
    if len(edge.acme_ca_pem) > MAX_CA_BYTES:
        yield Problem("edge.acme_ca_pem", f"exceeds {units.human_bytes(MAX_CA_BYTES)}: include only this CA's root")
    elif edge.acme_ca_pem and not _is_certificate_bundle(edge.acme_ca_pem):
        yield Problem("edge.acme_ca_pem", "must contain PEM certificates and no private key: use the CA's root")
    if bool(edge.acme_eab_kid) != bool(edge.acme_eab_secret):
        yield Problem("edge.acme_eab_kid", "external account binding needs a key ID and a secret: set both or neither")
    elif edge.acme_eab_kid:
        yield from check_config_or_secret_name("edge.acme_eab_secret", edge.acme_eab_secret, "secret")
        if not _KEY_ID.fullmatch(edge.acme_eab_kid):
            yield Problem("edge.acme_eab_kid", "is not a key ID: use at most 1000 ASCII characters, without spaces")


def _check_acme_dns(path: str, dns: AcmeDnsSpec) -> Iterator[Problem]:
    if not (dns.provider and dns.zone and dns.secret):
        yield Problem(path, "needs a provider, a zone and a secret: set --acme-dns, --acme-dns-zone, --acme-dns-secret")
        return
    if not _PROVIDER.fullmatch(dns.provider):
        yield Problem(f"{path}.provider", f"{dns.provider[:40]!r} is not a DNS provider: use one such as cloudflare")
    # The challenge subdomain may be delegated as a zone of its own.
    yield from check_host(f"{path}.zone", dns.zone.removeprefix("_acme-challenge."))
    if dns.zone.startswith("*."):
        yield Problem(f"{path}.zone", f"{dns.zone} is not a zone: use its name at the provider, such as example.com")
    yield from check_config_or_secret_name(f"{path}.secret", dns.secret, "secret")
    if len(dns.wildcards) > MAX_WILDCARDS:
        yield Problem(f"{path}.wildcards", f"has {len(dns.wildcards)} wildcards: the maximum is {MAX_WILDCARDS}")
        return
    for host in dns.wildcards:
        yield from check_host(f"{path}.wildcards", host)
        if not host.startswith("*."):
            yield Problem(f"{path}.wildcards", f"{host} is not a wildcard: write '*.{host}'")


def _is_certificate_bundle(pem: str) -> bool:
    from cryptography import x509  # slow to import, and rarely needed

    try:
        x509.load_pem_x509_certificates(pem.encode())
    except ValueError:
        return False
    return "PRIVATE KEY" not in pem
