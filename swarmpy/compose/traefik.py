"""Suggestions of routes for services that have Traefik's labels. Nothing is converted automatically.

A suggestion is exact or has a note on how it differs, and never admits more than Traefik does. If a router of a host
cannot be translated, no route is suggested for that host at all, since a shorter path would get the router's requests.
"""

from __future__ import annotations

import json
import re
from collections import ChainMap
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from swarmpy.compose.order import StackService
from swarmpy.compose.traefik_middlewares import GUARDS, TRUE, Settings, Translation, listed, sections, translate
from swarmpy.errors import SwarmError, invalid
from swarmpy.model.deploys.restrictions import open_twins
from swarmpy.model.networking.route import RouteSpec
from swarmpy.model.networking.route_options import RedirectSpec
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.validate.routes import check_routes
from swarmpy.model.workload.route_claims import RouteClaims
from swarmpy.parsing.routes import format_options, normalize_host, normalize_path

_MATCHERS: Final = re.compile(r"Host\(((?:`[\w.-]+`,?)+)\)(?:&&PathPrefix\(`((?:/[\w.~-]+)*/?)`\))?", re.ASCII)
_CONDITION_GROUP: Final = re.compile(r"&&\((?:[^()]|\([^()]*\))*\)")
_CAVEAT: Final = "a route redirects HTTP to HTTPS with 308, and does not normalize paths"
_USUAL_ENTRY_POINT: Final = re.compile(r"https?|web|(?:web[_-]?)?secured?")


@dataclass
class Suggestion:
    """The routes for a service in the short syntax, and notes on how they differ or why some are missing."""

    routes: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    is_complete: bool = True


@dataclass(kw_only=True)
class _Router(Translation):
    """A router's translation for one host and path `prefix`. `obstacle` says why there is none, if so.

    If no route can express the rule, the prefix is empty, and the host may be `*`.
    """

    name: str
    service: ServiceSpec
    prefix: str
    priority: int
    obstacle: str = ""

    @property
    def only_redirects(self) -> bool:
        return self.redirects_http and self.scheme != "https"


def route_suggestions(services: Sequence[StackService]) -> Iterator[str]:
    """Yield a hint for each service without routes that has Traefik's routers."""
    suggestions = suggest([service.spec for service in services])
    for service in (service for service in services if not service.spec.routes):
        found = suggestions[service.spec.name]
        if found.routes:
            verb = "can do without Traefik" if found.is_complete else "can have some of its routes"
            yield "; ".join((f"services.{service.short} {verb} ({_CAVEAT}): {route_list(found.routes)}", *found.notes))
        elif not found.is_complete:
            yield f"services.{service.short}: {'; '.join(found.notes)}"


def route_list(routes: Iterable[str]) -> str:
    """Return the stack file's line for routes. JSON's strings are valid in YAML, and `$$` is a literal `$`."""
    return f"x-swarmpy: {{routes: {json.dumps(list(routes), ensure_ascii=False).replace('$', '$$')}}}"


def suggest(specs: Sequence[ServiceSpec]) -> dict[str, Suggestion]:
    """Return the suggestion for each service of a stack, by name."""
    routers = sorted(_routers(specs), key=lambda router: (router.scheme != "https", -router.priority))
    # Routes serve HTTPS, so a router for plain HTTP counts only if its host has no router for HTTPS.
    secure = {router.route.host for router in routers if router.scheme == "https"}
    serving = [router for router in routers if not (router.scheme == "http" and router.route.host in secure)]
    served = {"*", *(router.route.host for router in serving if not router.only_redirects)}
    serving = [router for router in serving if not (router.only_redirects and router.route.host in served)]
    # Each address gets the route of its first router, if that route may also get the requests of all competitors.
    chosen = {router.route.address: router for router in reversed(serving) if router.prefix}
    obstacles = {router.route.host: "its routers only redirect to HTTPS" for router in serving if router.only_redirects}
    obstacles |= {router.route.host: router.obstacle for router in serving if router.prefix and router.obstacle}
    for router in chosen.values():
        for other in (other for other in routers if _competes(other, router)):
            if obstacle := _compare(other, router):
                obstacles.setdefault(router.route.host, obstacle)
    suggestions = {spec.name: Suggestion() for spec in specs}
    for router in serving:
        found, route, notes = suggestions[router.service.name], router.route, []
        if not router.prefix:
            notes, found.is_complete = [f"no route can express the rule of router {router.name}"], False
        elif route.host in obstacles:
            notes, found.is_complete = [f"no route is suggested for {route.host}: {obstacles[route.host]}"], False
        elif chosen[route.address] is router:
            if router.prefix != route.path:  # `/api/` does not admit `/api`
                route = replace(route, redirects=(RedirectSpec(route.path, router.prefix, 307),))
            found.routes.append(",".join((f"{route.address}:{route.port}", *format_options(route))))
            notes = router.notes
        found.notes = list(dict.fromkeys((*found.notes, *notes)))
    return suggestions


def _competes(other: _Router, router: _Router) -> bool:
    """Return whether Traefik may give `other` a request that the route of `router` would get."""
    if other.route.host not in ("*", router.route.host) or {router.scheme, other.scheme} == {"http", "https"}:
        return False
    if other.priority < router.priority or (other.name, other.service) == (router.name, router.service):
        return False
    has_own_route = other.prefix.endswith("/") and not other.only_redirects
    return router.prefix.startswith(other.prefix) or (router.route.covers(other.route.path) and not has_own_route)


def _compare(other: _Router, router: _Router) -> str:
    """Return why the route of `router` must not get requests of `other`. If it may, add a note on any difference."""
    is_below = len(other.route.path) > len(router.route.path)
    requests = f"paths such as {other.prefix}.php" if is_below else "requests"
    lost = f"the route for {router.route.address} would get {requests} that Traefik gives to router {other.name}"
    is_looser = any(getattr(other.route, key) not in (getattr(router.route, key), (), "", None) for key in GUARDS)
    if other.obstacle or is_looser or other.route.host == "*" or (other.only_redirects and router.scheme == "http"):
        return f"{lost}, which may restrict them"
    if not is_below and (other.service, other.route.port) != (router.service, router.route.port):
        return f"{lost}, which sends them elsewhere"
    if not other.only_redirects and format_options(other.route) != format_options(router.route):
        router.notes.append(lost)
    return ""


def _routers(specs: Sequence[ServiceSpec]) -> Iterator[_Router]:
    flags: dict[str, str] = {}  # Traefik's own settings, if it is in the stack
    for container in (spec.task.container for spec in specs):
        words = (*container.args, *(re.sub("^TRAEFIK_", "--", entry).replace("_", ".") for entry in container.env))
        flags |= re.findall(r"(?<!\S)--([^\s=]+)[=\s](?!--)(.+)", "\n".join(words).lower().replace(" --", "\n--"))
    default = "false" if any(key.endswith(".exposedbydefault") and flags[key] not in TRUE for key in flags) else "true"
    labeled = [(spec, {k.lower(): v for k, v in (spec.task.container.labels | spec.labels).items()}) for spec in specs]
    labeled = [(spec, labels) for spec, labels in labeled if labels.get("traefik.enable", default).lower() in TRUE]
    defined = sections(ChainMap(*(labels for _, labels in labeled)), "traefik.http.middlewares.")
    for spec, labels in labeled:
        claims = RouteClaims()
        claims.add("another service", (route for other in specs if other is not spec for route in other.routes))
        for name, settings in sections(labels, "traefik.http.routers.").items():
            for router in _alternatives(name, spec, settings):
                try:
                    translate(router, [*_inherited(settings, flags), *listed(settings, "middlewares")], defined)
                    _set_backend(router, settings.get("service", ""), sections(labels, "traefik.http.services."))
                    _check(router, claims)
                except SwarmError as error:
                    router.obstacle = error.message
                yield router


def _alternatives(name: str, spec: ServiceSpec, settings: Settings) -> Iterator[_Router]:
    """Yield a router without options for each host and path of its rule."""
    text, priority = settings.get("rule", ""), re.fullmatch(r"-?[1-9][0-9]{0,18}", settings.get("priority", ""))
    rule = re.sub(r" ?([(),&|]) ?", r"\1", " ".join(text.replace('"', "`").split()))
    matches = [_MATCHERS.match(part) for part in _CONDITION_GROUP.sub("&&", rule).split("||")]
    is_exact = all(match and match[0] == match.string for match in matches)
    places = [(host, match[2] or "/") for match in filter(None, matches) for host in re.findall(r"[^`,]+", match[1])]
    entry_points = {name.lower() for name in listed(settings, "entrypoints")}
    has_tls = any(key.startswith("tls") for key in settings) and settings.get("tls", "true").lower() in TRUE
    scheme = "https" if has_tls or entry_points - {"web", "http"} else "http" if entry_points else ""
    rank = int(priority[0]) if priority else len(text)
    for host, prefix in places if all(matches) or not rule else [("*", "/")]:
        route = RouteSpec(normalize_host(host), 0, normalize_path(prefix) if is_exact else "/")
        yield _Router(route, scheme, name=name, service=spec, prefix=prefix if is_exact else "", priority=rank)


def _inherited(settings: Settings, flags: Settings) -> Iterator[str]:
    """Yield the middlewares of a router's entry points. Raise INVALID_ARGUMENT if those or TLS may restrict access."""
    entry_points = sections(flags, "entrypoints.")
    own = {name: entry_points.get(name, {}) for name in map(str.lower, listed(settings, "entrypoints"))}
    for name, known in (own or entry_points or {"web": {}}).items():
        host, _, port = known.get("address", "").rpartition(":")
        is_public = host in ("", "0.0.0.0", "[::]") and (port in ("80", "443") or _USUAL_ENTRY_POINT.fullmatch(name))
        if not is_public and (own or host):
            raise invalid(f"its entry point {name} may be private, whereas routes are served on every address")
        if (options := settings.get("tls.options", known.get("http.tls.options", "default"))) != "default":
            raise invalid(f"its TLS options {options} are defined elsewhere, and may require a client certificate")
        yield from listed(known, "http.middlewares")


def _set_backend(router: _Router, name: str, backends: Mapping[str, Settings]) -> None:
    """Set a route's port and balancing from the Traefik service `name`. `backends` are those in the same labels."""
    name = re.sub("@(docker|swarm)$", "", name.lower()) or ", ".join(backends)
    own = {key.removeprefix("loadbalancer."): value.lower() for key, value in backends.get(name, {}).items()}
    if name and (not own or any(key.startswith(("server.url", "middlewares", "weighted")) for key in own)):
        raise invalid(f"its service {name} is not simply one port of these containers")
    exposed = [str(port.target) for port in router.service.endpoint.ports if not port.publish]
    if not (port := own.pop("server.port", "")) and len(exposed) == len(router.service.endpoint.ports) == 1:
        port = exposed[0]
        router.notes.append(f"port {port} is from `expose`, but Traefik prefers a lower one that the image exposes")
    if not re.fullmatch("[0-9]{1,5}", port):
        raise invalid("its port is unknown; add the label traefik.http.services.NAME.loadbalancer.server.port")
    has_cookie = any(key.startswith("sticky") for key in own)
    sticky = has_cookie and "false" not in (own.pop("sticky", ""), own.pop("sticky.cookie", ""))
    router.route = replace(router.route, port=int(port), sticky=sticky, backend_tls=own.get("server.scheme") == "https")
    left_out = (key for key, value in own.items() if (key, value[:4]) != ("server.scheme", "http"))
    router.notes += (f"the load balancer's {key} has no equivalent" for key in left_out)


def _check(router: _Router, claims: RouteClaims) -> None:
    """Raise INVALID_ARGUMENT if the stack file would not accept a router's route, and note what else it needs."""
    route, spec = router.route, replace(router.service, routes=(router.route,))
    problems = (claims.conflict(route), *(problem.message for problem in check_routes(spec)))
    if router.prefix and (problem := next(filter(None, problems), "")):
        raise invalid(f"a stack file would refuse its route ({problem})")
    router.notes += (f"port {port.target} is open to all: remove it or give it `x-allow`" for port in open_twins(spec))
    if (path := route.path) != "/":
        router.notes.append(f"a path matches whole segments as spelled: {path} and {path}/*, but not {path}.php")
