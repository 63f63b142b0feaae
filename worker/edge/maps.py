"""Translation of routes into the maps that HAProxy's fixed configuration reads.

| map | key | value |
|---|---|---|
| settings | `ready` or `cut_off`, `access_log`, `thumbprint` | |
| trusted | a trusted proxy's network | |
| allow | route ID, address length and a prefix of the address, in hex | |
| ports | route ID | the port on which its tasks listen |
| slots | route ID, and `ID/gzip` if it compresses | the number of its backends |
| waiting | ID of a route without a ready task | the service's ID if it expects a task, or `1` |
| latency | ID of a route whose rollout has a latency limit | the limit (ms) |
| sticky | the cookie of a task that gets requests, and its route's ID | the name of the task's servers |
| guards | lower-case `host/path/` and `host/`, for guarded hosts | route ID if that route needs the guard, or `-` |
| options | route ID, if it has any | `RouteOptions`; `option_maps.py` adds more keys |
| routes | `host/path/` | route ID |
| hosts | host | `Site` |

The fields of a value are separated by `|`. A host is guarded if it has several routes, of which one is restricted or
has a rate limit. The health path passes only with `ready`. `cut_off` takes its place while the node reaches none of
the routes' tasks.
"""

from __future__ import annotations

import math
import re
from collections import Counter
from collections.abc import Container, Iterator, Mapping
from dataclasses import dataclass
from ipaddress import ip_network
from typing import Final

from swarmpy.model.networking.route import RouteSpec, TlsMode
from swarmpy.model.networking.route_options import MAX_COMPRESSED_ROUTES
from swarmpy.worker.edge.config import MAX_ROUTES, RouteOptions, Site
from swarmpy.worker.edge.option_maps import has_usual_response_headers, identity_headers, option_entries, page_entries
from swarmpy.worker.edge.state import EdgeState, Route, short_digest

Maps = dict[str, dict[str, str]]

MAPS_BY_ROUTE_ID: Final = ("allow", "waiting", "latency", "sticky", "options", "ports", "slots")
"""The maps with a route ID among the `/`-separated parts of each key."""
MAPS_BY_PATH: Final = ("guards", "routes")
MAP_NAMES: Final = ("trusted", *MAPS_BY_ROUTE_ID, *MAPS_BY_PATH, "hosts", "settings")
"""Entries are added in this order and removed in reverse, so that a request never sees an incomplete route."""
PRESENT: Final = "1"
READY: Final = "ready"
CUT_OFF: Final = "cut_off"
_HOST: Final = re.compile(r"(\*\.)?[a-z0-9_.-]{1,253}")
_PATH: Final = re.compile(r"/[A-Za-z0-9._~/-]{0,1024}")
_ID: Final = re.compile(r"[A-Za-z0-9_-]{1,64}")
_MAX_TIMEOUT_MS: Final = 2**31 - 1


@dataclass(frozen=True, slots=True)
class RouteTable:
    """The routes that can be served, by ID, and their HAProxy maps.

    `routes` includes those of auth services. `maps` lacks the entries that depend on tasks. `problems` explains
    why other routes were left out.
    """

    routes: dict[str, Route]
    maps: Maps
    problems: tuple[str, ...]


def build_table(state: EdgeState) -> RouteTable:
    """Return the route table for a state. Routes are validated again here, although the managers have done so."""
    valid = [route for route in state.routes.values() if _is_valid(route)]
    problems, identity = tuple(_problems(state, valid)), identity_headers(valid)
    # Routes beyond the limit stay in the maps and get a 503. If they were left out, their requests would go to a
    # route with a shorter path prefix.
    routes = {route.id: route for route in valid}
    maps: Maps = {name: {} for name in MAP_NAMES}
    route_counts = Counter(route.spec.host for route in valid)
    guarded = {route.spec.host for route in valid if _is_guarded(route.spec) and route_counts[route.spec.host] > 1}
    maps["guards"] = {f"{host}/": "-" for host in guarded}
    maps["options"] = dict(page_entries(valid))
    http1_hosts = state.http1_hosts
    unusual_hosts = set(route_counts) if state.settings.access_log else guarded | http1_hosts
    for route_id, route in sorted(
        routes.items(), key=lambda item: (item[1].spec.is_restricted, _is_guarded(item[1].spec))
    ):
        spec, key = route.spec, route.spec.address + "/"
        maps["routes"][key] = route_id
        maps["ports"][route_id] = str(spec.port)
        entries = option_entries(route, identity.get(route.service_id, ()))
        if any(options := _option_fields(route, entries, has_identity=route.service_id in identity)):
            maps["options"] |= entries | {route_id: "|".join(options)}
        maps["allow"].update((f"{route_id}/{prefix}", PRESENT) for cidr in spec.allow for prefix in hex_prefixes(cidr))
        if spec.host in guarded:
            maps["guards"][key.lower()] = route_id if _is_guarded(spec) else "-"
        site = Site(
            host=spec.host,
            acme="acme" if spec.tls is TlsMode.ACME and state.thumbprint else "",
            https_only="" if spec.tls is TlsMode.OFF else "https",
            http1_only="http1" if spec.host in http1_hosts else "",
            ordinary="" if spec.host in unusual_hosts else "ordinary",
        )
        for alias in spec.redirect_from:
            redirect = Site(alias, site.acme, site.https_only, http1_only="", redirect_to=spec.host)
            maps["hosts"].setdefault(alias, "|".join(redirect))
        maps["hosts"][spec.host] = "|".join(site)
    maps["trusted"] = {str(ip_network(cidr, strict=False)): PRESENT for cidr in state.settings.trusted_proxies}
    maps["settings"][READY] = PRESENT
    if _ID.fullmatch(state.thumbprint):
        maps["settings"]["thumbprint"] = state.thumbprint
    if state.settings.access_log:
        maps["settings"]["access_log"] = PRESENT
    auth_routes = {auth.id: auth for route in valid if (auth := route.auth_route)}
    return RouteTable(routes | auth_routes, maps, problems)


def _problems(state: EdgeState, valid: list[Route]) -> Iterator[str]:
    if len(valid) < len(state.routes):
        invalid = ", ".join(repr(address) for address, route in state.routes.items() if not _is_valid(route))
        yield f"this node cannot serve the routes {invalid[:500]}: remove them, or upgrade the node"
    if len(valid) > MAX_ROUTES:
        yield f"a node serves at most {MAX_ROUTES} routes, but there are {len(valid)}: remove some"
    if (count := sum(route.spec.compress for route in valid)) > MAX_COMPRESSED_ROUTES:
        yield f"a node compresses at most {MAX_COMPRESSED_ROUTES} routes, but {count} have that option: remove some"


def has_loaded_routes(settings: Container[str]) -> bool:
    """Return whether an HAProxy with this `settings` map has got its routes."""
    return READY in settings or CUT_OFF in settings


def hex_prefixes(cidr: str) -> Iterator[str]:
    """Yield the prefixes that the addresses of a network have when written as `<number of digits>/<hex digits>`.

    HAProxy's address maps cannot be keyed by route as well, but its string maps can match a prefix.
    """
    network = ip_network(cidr, strict=False)
    digits = math.ceil(network.prefixlen / 4)
    for subnet in network.subnets(new_prefix=4 * digits):
        text = subnet.network_address.packed.hex().upper()
        yield f"{len(text)}/{text[:digits]}"


def _option_fields(route: Route, entries: Mapping[str, str], *, has_identity: bool) -> RouteOptions:
    spec, limit = route.spec, route.spec.rate_limit
    strips = spec.strip_prefix and spec.path != "/"
    return RouteOptions(
        allow="allow" if spec.allow else "",
        maintenance="maintenance" if spec.maintenance else "",
        users=short_digest(route.htpasswd) if spec.basic_auth else "",
        hsts_s=str(math.ceil(spec.hsts_s)) if spec.hsts_s else "",
        timeout_ms=str(min(_MAX_TIMEOUT_MS, math.ceil(spec.timeout_s * 1000))) if spec.timeout_s else "",
        prefix=spec.path if strips else "",
        redirect_port=str(spec.port) if strips and not spec.keep_redirects else "",
        cookie_path=spec.path if spec.sticky else "",
        request_headers="request" if f"{route.id}/request" in entries else "",
        response_headers=("usual" if has_usual_response_headers(spec) else "any") if spec.response_headers else "",
        compress="gzip" if spec.compress else "",
        redirects="redirects" if spec.redirects else "",
        rate=f"{limit.requests}/{limit.period_s}/{route.id[:16]}" if limit else "",
        auth="auth" if spec.forward_auth else "",
        pages="pages" if spec.config_names else "",
        identity="identity" if has_identity else "",
    )


def _is_guarded(spec: RouteSpec) -> bool:
    return spec.is_restricted or spec.rate_limit is not None


def _is_valid(route: Route) -> bool:
    spec = route.spec
    return bool(
        all(map(_HOST.fullmatch, spec.hosts)) and _PATH.fullmatch(spec.path) and _ID.fullmatch(route.service_id)
    )
