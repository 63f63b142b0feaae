"""Suggestions of routes for services that have Traefik's labels. Nothing is converted automatically.

A suggestion must never admit more clients than Traefik does. If one router of a host cannot be translated and may
restrict access, no route is suggested for that host at all, since a shorter path would get the router's requests.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from msgspec.structs import replace

from swarmpy.compose import traefik_middlewares as middlewares
from swarmpy.compose.order import StackService
from swarmpy.compose.traefik_middlewares import Translation, listed, split_list
from swarmpy.model.networking.route import RouteSpec
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.parsing.routes import format_options

_RULE_LABEL: Final = re.compile(r"traefik\.http\.routers\.([^.]+)\.rule")
_SERVICE_LABEL: Final = re.compile(r"traefik\.http\.services\.([^.]+)\.loadbalancer\.(.+)")
_MATCHERS: Final = re.compile(r"Host\(([^()]*)\)(?:&&PathPrefix\(`(/[\w./~-]*)`\))?")
_HOST: Final = re.compile(r"`([\w.-]+)`")
_ENTRY_POINT: Final = re.compile(r"(?:--|traefik_)entrypoints[._]([\w-]+?)[._](address|http[._]middlewares)=(.*)")
_PRIVATE_NAME: Final = re.compile(r"intern|priv|local|lan\b|vpn|tail|admin")
_SECURE_NAME: Final = re.compile(r"(?<!in)secure|https|tls|ssl|443")
_ANY_HOST: Final = "*"


@dataclass
class Suggestion:
    """The routes for a service in the short syntax, and notes on what they leave out or why some are missing."""

    routes: list[str] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    is_complete: bool = True


@dataclass(frozen=True)
class _Router:
    """A router's translation for one host and path. `target` is empty if a route cannot express its rule."""

    service: str
    route: RouteSpec
    target: str
    translation: Translation


def route_suggestions(services: Sequence[StackService]) -> Iterator[str]:
    """Yield a hint for each service without routes that has Traefik's routers."""
    suggestions = suggest([service.spec for service in services], {})
    for service in (service for service in services if not service.spec.routes):
        found = suggestions[service.spec.name]
        if found.routes:
            verb = "can do without Traefik" if found.is_complete else "can have some of its routes"
            yield "; ".join((f"services.{service.short} {verb}: {route_list(found.routes)}", *found.notes))
        elif not found.is_complete:
            yield f"services.{service.short}: {'; '.join(found.notes)}"


def route_list(routes: Iterable[str]) -> str:
    """Return the stack file's line for routes. JSON's strings are valid in YAML, and `$$` is a literal `$`."""
    return f"x-swarmpy: {{routes: {json.dumps(list(routes), ensure_ascii=False).replace('$', '$$')}}}"


def suggest(specs: Sequence[ServiceSpec], default_ports: Mapping[str, str]) -> dict[str, Suggestion]:
    """Return the suggestion for each service of a stack, by name. A port that is unknown is written as `PORT`."""
    labels = {spec.name: _labels(spec) for spec in specs}
    defined, entry_points = middlewares.definitions(labels.values()), _entry_points(specs)
    routers = [
        router
        for name, own in labels.items()
        for router in _routers(name, own, default_ports.get(name, "PORT"), defined, entry_points)
    ]
    obstacles = {router.route.host: router.translation.obstacle for router in routers if router.translation.obstacle}
    chosen: dict[str, _Router] = {}
    # Several routers may share an address, such as one for HTTP without middlewares, and one for HTTPS with a password.
    for router in sorted((router for router in routers if router.target), key=_strictness):
        chosen[router.route.address] = router
    suggestions = {name: Suggestion(notes=list(_differences(own))) for name, own in labels.items()}
    for router in (router for router in routers if chosen.get(router.route.address) is router):
        found, host = suggestions[router.service], router.route.host
        if obstacle := obstacles.get(host) or obstacles.get(_ANY_HOST):
            found.notes, found.is_complete = [*found.notes, f"no route is suggested for {host}: {obstacle}"], False
        else:
            options = format_options(replace(router.route, **router.translation.fields))
            found.routes.append(",".join((f"{router.route.address}:{router.target}", *options)))
            found.notes += router.translation.notes
            if router.translation.restrictions and (path := router.route.path) != "/":
                found.notes.append(f"the route restricts {path} and {path}/*, but not a path such as {path}.php")
        found.notes = list(dict.fromkeys(found.notes))
    return suggestions


def _strictness(router: _Router) -> tuple[int, int]:
    return router.translation.restrictions, len(router.translation.options)


def _labels(spec: ServiceSpec) -> dict[str, str]:
    labels = {key.lower(): value for key, value in (spec.task.container.labels | spec.labels).items()}
    return {} if labels.get("traefik.enable", "").lower() == "false" else labels


def _entry_points(specs: Iterable[ServiceSpec]) -> dict[str, dict[str, str]]:
    """Return the address and the middlewares of each entry point that a Traefik of the stack has in its settings."""
    found: dict[str, dict[str, str]] = {}
    for container in (spec.task.container for spec in specs):
        for match in filter(None, map(_ENTRY_POINT.fullmatch, map(str.lower, (*container.args, *container.env)))):
            found.setdefault(match[1], {})["address" if match[2] == "address" else "middlewares"] = match[3]
    return found


def _routers(
    service: str,
    labels: Mapping[str, str],
    default_port: str,
    defined: middlewares.Definitions,
    entry_points: Mapping[str, Mapping[str, str]],
) -> Iterator[_Router]:
    targets = {name: _target(settings, default_port) for name, settings in _backends(labels).items()}
    distinct = set(targets.values())
    default_target = distinct.pop() if len(distinct) == 1 else default_port
    for match in filter(None, map(_RULE_LABEL.fullmatch, labels)):
        prefix = match[0].removesuffix("rule")
        settings = {key.removeprefix(prefix): value for key, value in labels.items() if key.startswith(prefix)}
        own = [name.lower() for name in listed(settings, "entrypoints")]
        inherited = (entry_points.get(name, {}).get("middlewares", "") for name in own or entry_points)
        names = [*split_list(",".join(inherited)), *listed(settings, "middlewares")]
        backend, rule = settings.get("service", "").lower(), "".join(settings["rule"].replace('"', "`").split())
        obstacle = _router_obstacle(settings, {name: entry_points.get(name, {}).get("address", "") for name in own})
        is_plain = len(own) == 1 and not _SECURE_NAME.search(own[0]) and not any(key[:3] == "tls" for key in settings)
        routes = [] if backend.endswith("@internal") else _routes(rule)  # `@internal` is Traefik's dashboard or API
        for route in routes:
            translation = Translation(obstacle=obstacle) if obstacle else middlewares.translate(route, names, defined)
            if not (is_plain and translation.redirects_to_https):  # such a router passes no request on
                yield _Router(service, route, targets.get(backend.partition("@")[0], default_target), translation)
        if not routes and backend != "api@internal":
            translation = middlewares.translate(RouteSpec("", 0), names, defined)
            is_denied = backend == "noop@internal" and not names
            if obstacle or translation.obstacle or translation.restrictions or is_denied:
                blocked = Translation(obstacle=f"router {match[1]} may restrict access, and no route has such a rule")
                hosts = [host for text in re.findall(r"Host\(([^()]*)\)", rule) for host in _HOST.findall(text)]
                yield from (_Router(service, RouteSpec(host.lower(), 0), "", blocked) for host in hosts or [_ANY_HOST])


def _router_obstacle(settings: Mapping[str, str], addresses: Mapping[str, str]) -> str:
    """Return how a router's own settings may restrict access. `addresses` has those of its entry points, if known."""
    if (options := settings.get("tls.options", "default")) != "default":
        return f"its TLS options {options} are defined elsewhere, and may require a client certificate"
    public = (name for name, address in addresses.items() if address.rpartition(":")[0] in ("", "0.0.0.0", "[::]"))
    if addresses and all(map(_PRIVATE_NAME.search, public)):
        return f"its entry point {next(iter(addresses))} may be private, whereas routes are served on every address"
    return ""


def _differences(labels: Mapping[str, str]) -> Iterator[str]:
    """Yield a note on each load balancer setting in a service's labels that would work differently with routes."""
    settings = [setting for backend in _backends(labels).values() for setting in backend.items()]
    if any(key.startswith("sticky.cookie.") for key, _ in settings):
        yield "the sticky cookie's name and attributes cannot be set"
    if ("server.scheme", "h2c") in settings:
        yield "only gRPC requests reach the tasks over HTTP/2"
    if any(key == "serverstransport" for key, _ in settings):
        yield "routes do not verify the tasks' certificates"


def _backends(labels: Mapping[str, str]) -> dict[str, dict[str, str]]:
    """Return the load balancer settings of each Traefik service, in lower case."""
    backends: dict[str, dict[str, str]] = {}
    for key, value in labels.items():
        if match := _SERVICE_LABEL.fullmatch(key):
            backends.setdefault(match[1], {})[match[2]] = value.lower()
    return backends


def _target(settings: Mapping[str, str], default_port: str) -> str:
    """Convert a Traefik service's load balancer settings to the target of a route, such as `8080,sticky`."""
    port = settings.get("server.port", "")
    has_cookie = any(key.startswith("sticky") for key in settings)
    is_sticky = has_cookie and "false" not in (settings.get("sticky"), settings.get("sticky.cookie"))
    scheme = ",scheme=https" if settings.get("server.scheme") == "https" else ""
    return f"{port if port.isdecimal() else default_port}{',sticky' if is_sticky else ''}{scheme}"


def _routes(rule: str) -> list[RouteSpec]:
    """Return the host and path of each alternative in a rule without spaces; none if routes cannot express the rule."""
    matches = [match for part in rule.split("||") if (match := _MATCHERS.fullmatch(part))]
    if len(matches) <= rule.count("||"):
        return []
    paths = ((match[1], (match[2] or "").removesuffix("/") or "/") for match in matches)
    return [RouteSpec(host.lower(), 0, path) for hosts, path in paths for host in _HOST.findall(hosts)]
