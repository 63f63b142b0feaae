"""Conversion of routes to and from `Routes`, swarmpy's own field in a service spec document."""

from __future__ import annotations

from swarmpy.docker_json.fields import JsonObject
from swarmpy.docker_json.fragments import Document, to_nanoseconds
from swarmpy.model.route import RouteSpec
from swarmpy.parsing.routes import normalize_host, normalize_network, normalize_path, parse_scheme, parse_tls
from swarmpy.template.optional_fields import OmitEmptyDocument


def route_document(route: RouteSpec) -> Document:
    return OmitEmptyDocument(
        {"Host": route.host, "Path": route.path, "Port": route.port, "TLS": route.tls_setting},
        StripPrefix=route.strip_prefix,
        RedirectFrom=list(route.redirect_from),
        Allow=list(route.allow),
        BasicAuth=route.basic_auth,
        HSTS=to_nanoseconds(route.hsts_s),
        Timeout=to_nanoseconds(route.timeout_s),
        Maintenance=route.maintenance,
        Sticky=route.sticky,
        Scheme="https" if route.backend_tls else "",
        DisableHTTP2=not route.http2,
        KeepRedirects=route.keep_redirects,
    )


def parse_route_document(row: JsonObject) -> RouteSpec:
    return RouteSpec(
        host=normalize_host(row.get_str("Host")),
        path=normalize_path(row.get_str("Path")),
        port=row.get_int("Port"),
        **parse_tls(row.get_str("TLS") or "acme"),
        strip_prefix=row.get_bool("StripPrefix"),
        redirect_from=tuple(map(normalize_host, row.get_strings("RedirectFrom"))),
        allow=tuple(map(normalize_network, row.get_strings("Allow"))),
        basic_auth=row.get_str("BasicAuth"),
        hsts_s=row.get_seconds("HSTS"),
        timeout_s=row.get_seconds("Timeout"),
        maintenance=row.get_bool("Maintenance"),
        sticky=row.get_bool("Sticky"),
        **parse_scheme(row.get_str("Scheme") or "http"),
        http2=not row.get_bool("DisableHTTP2"),
        keep_redirects=row.get_bool("KeepRedirects"),
    )
