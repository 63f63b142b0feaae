"""Suggestions of routes for services that have Traefik's labels. Nothing is converted automatically."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from swarmpy.compose.order import StackService

_RULE_LABEL: Final = re.compile(r"traefik\.http\.routers\.([^.]+)\.rule")
_SERVICE_LABEL: Final = re.compile(r"traefik\.http\.services\.([^.]+)\.loadbalancer\.(.+)")
_MATCHERS: Final = re.compile(r"Host\(([^()]*)\)(?:&&PathPrefix\(`(/[\w./~-]*)`\))?")
_HOST: Final = re.compile(r"`([\w.-]+)`")


def route_suggestions(services: Iterable[StackService]) -> Iterator[str]:
    """Yield a hint for each service without routes whose Traefik rules can be written as routes."""
    for service in services:
        spec = service.spec
        labels = {key.lower(): value for key, value in (spec.task.container.labels | spec.labels).items()}
        if spec.routes or labels.get("traefik.enable", "").lower() == "false":
            continue
        if quoted := dict.fromkeys(f'"{route}"' for route in routes(labels, "PORT")):
            hint = f"services.{service.short} can do without Traefik: x-swarmpy: {{routes: [{', '.join(quoted)}]}}"
            yield "; ".join((hint, *differences(labels)))


def differences(labels: Mapping[str, str]) -> Iterator[str]:
    """Yield a note on each feature in a service's Traefik labels that would work differently with swarmpy's routes."""
    settings = [setting for backend in _backends(labels).values() for setting in backend.items()]
    if any(key.startswith("sticky.cookie.") for key, _ in settings):
        yield "the sticky cookie's name and attributes cannot be set"
    if ("server.scheme", "h2c") in settings:
        yield "only gRPC requests reach the tasks over HTTP/2"
    if any(key == "serverstransport" for key, _ in settings):
        yield "routes do not verify the tasks' certificates"
    if any(key.startswith("traefik.") and key.endswith(".middlewares") for key in labels):
        yield "its middlewares, such as authentication, are not included"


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


def routes(labels: Mapping[str, str], default_port: str) -> Iterator[str]:
    """Yield the routes for a service's labels, whose keys must be in lower case."""
    targets = {name: _target(settings, default_port) for name, settings in _backends(labels).items()}
    distinct = set(targets.values())
    default_target = distinct.pop() if len(distinct) == 1 else default_port
    for key, rule in labels.items():
        if router := _RULE_LABEL.fullmatch(key):
            backend = labels.get(f"traefik.http.routers.{router[1]}.service", "").lower()
            if backend.endswith("@internal"):  # Traefik's own dashboard or API
                continue
            target = targets.get(backend.partition("@")[0], default_target)
            yield from (f"{address}:{target}" for address in _addresses(rule))


def _addresses(rule: str) -> list[str]:
    """Return the `HOST[/PATH]` of each alternative in a Traefik rule; none if routes cannot express the rule."""
    matches = [_MATCHERS.fullmatch(part) for part in "".join(rule.replace('"', "`").split()).split("||")]
    if not all(matches):
        return []
    return [host + (match[2] or "").removesuffix("/") for match in matches if match for host in _HOST.findall(match[1])]
