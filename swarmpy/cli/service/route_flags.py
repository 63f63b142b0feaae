"""The service flags for routes: `--route`, `--route-add`, `--route-rm` and `--tls`."""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from swarmpy.cli.flags.flag import Flag
from swarmpy.cli.flags.values import FlagValues, usage_error
from swarmpy.model.spec import ServiceSpec
from swarmpy.parsing.routes import merge_routes, parse_address, parse_route, parse_tls

ROUTE_FLAG: Final = Flag(
    "route",
    "ROUTE",
    "HTTPS route: HOST[/PATH]:PORT[,OPTION...], with the options tls=MODE, strip-prefix, redirect-from=HOST, "
    "allow=CIDR, basic-auth=SECRET, hsts[=DURATION], timeout=DURATION, maintenance, sticky, scheme=https, "
    "http2=false and keep-redirects",
    many=True,
)
TLS_FLAG: Final = Flag(
    "tls",
    "acme|internal|secret:NAME|off",
    "Certificate source for the routes in this command, or else for all of the service's routes (default: acme)",
)


def apply_route_flags(spec: ServiceSpec, flags: FlagValues) -> ServiceSpec:
    """Return `spec` with its routes changed. `--tls` applies to the routes given with it, or else to all."""
    routes = {(route.host, route.path): route for route in spec.routes}
    for key in dict.fromkeys(flags.parse_items("route-rm", _parse_removed)):
        if routes.pop(key, None) is None:
            known = ", ".join(route.address for route in spec.routes) or "none"
            raise usage_error(f"service {spec.name} has no route {''.join(key).removesuffix('/')}; it has: {known}")
    kept = list(routes.values())
    added = [*flags.parse_items("route", parse_route), *flags.parse_items("route-add", parse_route)]
    if tls := flags.parse("tls", parse_tls):
        if added:
            added = [tls | fields for fields in added]
        elif kept:
            kept = [replace(route, **tls) for route in kept]
        else:
            raise usage_error("--tls applies to routes, and the service has none: add one, or remove --tls")
    return replace(spec, routes=merge_routes(kept, added))


def _parse_removed(text: str) -> tuple[str, str]:
    """Parse `HOST[/PATH]`. The text that added the route, with its port and options, is accepted too."""
    if ":" not in text:
        return parse_address(text)
    fields = parse_route(text)
    return fields["host"], fields["path"]
