"""The flags of `swarm init` and `swarm update` for access from outside: routes, certificates and the user port."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import msgspec

from swarmpy.cli.flags.flag import Flag
from swarmpy.cli.flags.values import FlagValues
from swarmpy.model.access.settings import AccessSpec
from swarmpy.model.base import replace_fields
from swarmpy.model.cluster.constraints import normalize_constraint
from swarmpy.model.networking.route import HEADER_LIMIT_KIB, LARGE_HEADER_LIMIT_KIB, AcmeDnsSpec, EdgeSpec
from swarmpy.parsing.routes import normalize_host, normalize_network

EDGE_FLAGS: Final = (
    Flag(
        "acme-ca-file",
        "FILE",
        "Additional root certificates (PEM) that verify a private ACME server; empty for none",
        alias="acme-ca",
    ),
    Flag("acme-directory", "URL", "Directory URL of the ACME CA (default: Let's Encrypt)"),
    Flag("acme-eab-kid", "ID", "Key ID for external account binding, if the CA requires it"),
    Flag("acme-eab-secret", "SECRET", "Secret that contains the HMAC key for external account binding"),
    Flag("acme-email", "ADDRESS", "Turn on ACME with this contact, and accept the CA's terms; empty turns it off"),
    Flag("route-access-log", "", "Log every request to a route; disable with --route-access-log=false"),
    Flag(
        "route-constraint",
        "EXPRESSION",
        "Serve routes only on matching nodes, such as node.labels.edge==true; replaces the list, empty clears it",
        many=True,
    ),
    Flag("route-http-port", "PORT", "Port on which nodes serve routes over HTTP (default: 80)"),
    Flag("route-https-port", "PORT", "Port on which nodes serve routes over HTTPS (default: 443)"),
    Flag(
        "route-large-headers",
        "",
        f"Allow {LARGE_HEADER_LIMIT_KIB} KB of headers instead of {HEADER_LIMIT_KIB} KB, which is slower",
    ),
    Flag(
        "route-proxy-protocol-from",
        "CIDR",
        "Load balancer that may connect to two more ports, which require the PROXY protocol; replaces the list, empty "
        "closes the ports",
        many=True,
    ),
    Flag("route-proxy-protocol-http-port", "PORT", "Port for HTTP with the PROXY protocol (default: 10080)"),
    Flag("route-proxy-protocol-https-port", "PORT", "Port for HTTPS with the PROXY protocol (default: 10443)"),
    Flag(
        "route-trusted-proxy",
        "CIDR",
        "Proxy whose X-Forwarded-* headers are kept; replaces the list, empty clears it",
        many=True,
    ),
)
DNS_FLAGS: Final = (
    Flag(
        "acme-dns", "PROVIDER", "DNS provider for wildcards and private names, such as cloudflare; empty turns it off"
    ),
    Flag("acme-dns-secret", "SECRET", "Secret with the DNS provider's token, or with its options as NAME=VALUE lines"),
    Flag(
        "acme-dns-wildcard",
        "*.DOMAIN",
        "Keep a wildcard certificate, which the routes that it covers share; replaces the list, empty clears it",
        many=True,
    ),
    Flag("acme-dns-zone", "ZONE", "Zone at the DNS provider, such as example.com"),
)
"""The flags for DNS-01 challenges.

Only `swarm update` has them, because they need a secret and a new swarm has none.
"""
USER_PORT_FLAGS: Final = (
    Flag("user-port", "PORT", "TLS port on which managers serve users, usually 2376; 0 closes it (default: 0)"),
    Flag(
        "user-port-name",
        "NAME",
        "Other DNS name or IP address at which Docker's client reaches it; replaces the list, empty clears it",
        many=True,
    ),
)


def apply_user_port_flags(access: AccessSpec, flags: FlagValues) -> AccessSpec:
    """Return `access` with the given flags applied."""
    if (port := flags.number("user-port", lowest=0, highest=65_535)) is not None:
        access = msgspec.structs.replace(access, port=port)
    if names := flags.items("user-port-name"):
        access = msgspec.structs.replace(access, names=tuple(name.lower() for name in names if name))
    return access


def apply_edge_flags(edge: EdgeSpec, flags: FlagValues) -> EdgeSpec:
    """Return `edge` with the given flags applied."""
    proxy_protocol = {
        "sources": _parse_list(flags, "route-proxy-protocol-from", normalize_network),
        "http_port": flags.number("route-proxy-protocol-http-port", lowest=1, highest=65_535),
        "https_port": flags.number("route-proxy-protocol-https-port", lowest=1, highest=65_535),
    }
    values: dict[str, Any] = {
        "http_port": flags.number("route-http-port", lowest=1, highest=65_535),
        "https_port": flags.number("route-https-port", lowest=1, highest=65_535),
        "constraints": _parse_list(flags, "route-constraint", normalize_constraint),
        "trusted_proxies": _parse_list(flags, "route-trusted-proxy", normalize_network),
        "proxy_protocol": replace_fields(edge.proxy_protocol, **proxy_protocol),
        "access_log": flags.optional_bool("route-access-log"),
        "large_headers": flags.optional_bool("route-large-headers"),
        "acme_email": flags.text("acme-email"),
        "acme_directory": flags.text("acme-directory"),
        "acme_ca_pem": flags.parse("acme-ca-file", lambda path: path and _read_roots(Path(path))),
        "acme_eab_kid": flags.text("acme-eab-kid"),
        "acme_eab_secret": flags.text("acme-eab-secret"),
    }
    return replace_fields(edge, **values)


def apply_dns_flags(edge: EdgeSpec, flags: FlagValues) -> EdgeSpec:
    """Return `edge` with the given flags of `DNS_FLAGS` applied."""
    values = {
        "provider": flags.parse("acme-dns", str.lower),
        "zone": flags.parse("acme-dns-zone", lambda text: text and normalize_host(text)),
        "secret": flags.text("acme-dns-secret"),
        "wildcards": _parse_list(flags, "acme-dns-wildcard", normalize_host),
    }
    current = AcmeDnsSpec() if values["provider"] == "" else edge.acme_dns
    return msgspec.structs.replace(edge, acme_dns=replace_fields(current, **values))


def _parse_list(flags: FlagValues, name: str, parser: Callable[[str], str]) -> tuple[str, ...] | None:
    items = flags.parse_items(name, lambda text: text and parser(text))
    return tuple(filter(None, items)) if items else None


def _read_roots(path: Path) -> str:
    from swarmpy.model.validate.routes import MAX_CA_BYTES
    from swarmpy.parsing.data import read_data_file

    # Return a newline for an empty file, so that validation rejects it. An empty string would clear the setting.
    return read_data_file(path, MAX_CA_BYTES).decode(errors="replace") or "\n"
