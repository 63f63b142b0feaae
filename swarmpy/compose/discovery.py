"""Detection of reverse proxies that use Docker's socket, and so see only the containers on their own node."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from swarmpy.compose import traefik
from swarmpy.model.spec.service_spec import ServiceSpec
from swarmpy.model.storage.mount_records import Origin, mounts_of

_DOCKER_PROVIDER: Final = re.compile(r"(?:providers[._]|--)docker(?!=false)")
_SWARM_PROVIDER: Final = re.compile(r"(?:providers[._]swarm|swarmmode)(?!=false)")
_NGINX_IMAGE: Final = re.compile(r"nginx-proxy(?![-/])|docker-gen")
_NGINX_PASSWORDS: Final = "/etc/nginx/htpasswd"
_OPEN_CADDY_DIRECTIVES: Final = ("reverse_proxy", "encode", "header", "log", "redir", "tls", "request_body")
"""The directives without which a site admits no more clients."""
_CADDY_SITE_LABEL: Final = re.compile(r"caddy(?:_\d+)?")
_CADDY_UPSTREAMS: Final = re.compile(r"\{\{\s*upstreams(?:\s+https?)?\s+(\d+)\s*\}\}")
_HOST: Final = re.compile(r"(?:\*\.)?[\w-]+(?:\.[\w-]+)*")


@dataclass(frozen=True)
class Backend:
    """A service that a reverse proxy must discover.

    `routes` are routes for the swarm's built-in HTTP proxy that could replace the reverse proxy for this service.
    `differences` lists how those routes would behave differently from the reverse proxy.
    """

    spec: ServiceSpec
    routes: tuple[str, ...]
    differences: tuple[str, ...] = ()


@dataclass(frozen=True)
class DiscoveringProxy:
    """A reverse proxy that discovers containers through Docker's socket, and the services that it must find.

    `observer` is the service that mounts the socket: the proxy itself, or a socket proxy that it connects to.
    """

    product: str
    spec: ServiceSpec
    observer: ServiceSpec
    backends: tuple[Backend, ...]


def mounts_docker_socket(spec: ServiceSpec) -> bool:
    binds = (record for record in mounts_of(spec.task).all if record.origin is Origin.NODE)
    return any(path.endswith("/docker.sock") for bind in binds for path in (bind.source, bind.target))


def is_marked_for_a_proxy(spec: ServiceSpec) -> bool:
    """Return whether a service's containers have the labels or environment variables that a known proxy looks for."""
    return any(find(spec) is not None for find in (_traefik_backend, _nginx_backend, _caddy_backend))


def discovering_proxies(specs: Sequence[ServiceSpec]) -> Iterator[DiscoveringProxy]:
    """Yield the reverse proxies that discover containers through Docker's socket, each with its backend services."""
    with_socket = [spec for spec in specs if mounts_docker_socket(spec)]
    for spec in specs if with_socket else ():
        observer = (
            spec if spec in with_socket else next((proxy for proxy in with_socket if _connects(spec, proxy)), None)
        )
        if observer is None or (known := _identify(spec, specs)) is None:
            continue
        product, find = known
        found = (
            find(other) for other in specs if other is not spec and not other.routes and not other.mode.kind.is_job
        )
        yield DiscoveringProxy(product, spec, observer, _with_routes(product, spec, [*filter(None, found)], specs))


def _with_routes(
    product: str, proxy: ServiceSpec, backends: Sequence[Backend], specs: Sequence[ServiceSpec]
) -> tuple[Backend, ...]:
    """Return the backends with the routes that depend on the whole stack, and without any that would open a site."""
    if product == "Traefik":
        suggestions = traefik.suggest(specs)
        pairs = ((backend.spec, suggestions[backend.spec.name]) for backend in backends)
        return tuple(
            Backend(spec, tuple(own.routes if own.is_complete else ()), tuple(own.notes)) for spec, own in pairs
        )
    container = proxy.task.container
    files = (*container.secrets, *container.configs)
    targets = (*(mount.target for mount in container.mounts), *(file.target for file in files))
    may_restrict = any(target.startswith(_NGINX_PASSWORDS) for target in targets)
    return tuple(Backend(backend.spec, ()) if may_restrict else backend for backend in backends)


def reads_services(spec: ServiceSpec) -> bool:
    """Return whether a service is a Traefik whose arguments or environment enable the swarm provider."""
    return _SWARM_PROVIDER.search(_settings(spec)) is not None


def _identify(
    spec: ServiceSpec, specs: Sequence[ServiceSpec]
) -> tuple[str, Callable[[ServiceSpec], Backend | None]] | None:
    """Return the name of the proxy that a service runs, and the function that recognizes its backends."""
    image = spec.task.container.image.partition("@")[0].rpartition("/")[2]
    if _NGINX_IMAGE.search(image):
        return "nginx-proxy", _nginx_backend
    if "caddy" in image:
        return "Caddy", _caddy_backend
    has_docker, has_swarm = _DOCKER_PROVIDER.search(_settings(spec)) is not None, reads_services(spec)
    if has_docker and "swarmmode" not in _settings(spec):
        return (
            "Traefik",
            lambda spec: None if has_swarm and _has_traefik_labels(spec.labels) else _traefik_backend(spec),
        )
    # Traefik's providers may be set in a file that we cannot see. Traefik labels on services then show that it uses the
    # swarm provider, since no other provider reads them.
    if (has_docker or "traefik" in image) and not has_swarm and not any(_has_traefik_labels(s.labels) for s in specs):
        return "Traefik", _traefik_backend
    return None


def _settings(spec: ServiceSpec) -> str:
    container = spec.task.container
    return " ".join((*container.command, *container.args, *container.env)).lower()


def _connects(spec: ServiceSpec, socket_proxy: ServiceSpec) -> bool:
    """Return whether a service's arguments or environment contain the address of `socket_proxy`."""
    names = {socket_proxy.name, *(alias for network in socket_proxy.task.networks for alias in network.aliases)}
    return any(f"//{name.lower()}:" in _settings(spec) for name in names)


def _has_traefik_labels(labels: Mapping[str, str]) -> bool:
    own = {key.lower(): value.lower() for key, value in labels.items() if key.lower().startswith("traefik.")}
    return bool(own) and own.get("traefik.enable") != "false"


def _traefik_backend(spec: ServiceSpec) -> Backend | None:
    return Backend(spec, ()) if _has_traefik_labels(spec.task.container.labels) else None


def _nginx_backend(spec: ServiceSpec) -> Backend | None:
    env = dict(entry.partition("=")[::2] for entry in spec.task.container.env)
    if not env.get("VIRTUAL_HOST"):
        return None
    path, port = env.get("VIRTUAL_PATH", "").removesuffix("/"), env.get("VIRTUAL_PORT") or _default_port(spec, "80")
    scheme = ",scheme=https" if env.get("VIRTUAL_PROTO") == "https" else ""
    is_expressible = env.get("VIRTUAL_PROTO", "http") in ("http", "https") and not path.startswith("~")
    is_open = env.get("NETWORK_ACCESS") != "internal"
    hosts = _hosts(env["VIRTUAL_HOST"]) if is_expressible and is_open and not env.get("VIRTUAL_DEST") else []
    return Backend(spec, tuple(f"{host}{path}:{port}{scheme}" for host in hosts))


def _caddy_backend(spec: ServiceSpec) -> Backend | None:
    labels = spec.task.container.labels
    sites = [key for key in labels if _CADDY_SITE_LABEL.fullmatch(key) and f"{key}.reverse_proxy" in labels]
    if not sites or any(map(_CADDY_SITE_LABEL.fullmatch, spec.labels)):
        return None
    routes: list[str] = []
    for site in sites:
        match = _CADDY_UPSTREAMS.fullmatch(labels[f"{site}.reverse_proxy"].strip())
        routes += (f"{host}:{match[1] if match else _default_port(spec, 'PORT')}" for host in _hosts(labels[site]))
    own = (key.partition(".")[2] for key in labels if key.partition(".")[0] in sites)
    others = [key for key in own if key not in ("", "reverse_proxy")]
    if any("client_auth" in key or not key.lstrip("0123456789_").startswith(_OPEN_CADDY_DIRECTIVES) for key in others):
        return Backend(spec, ())
    return Backend(spec, tuple(routes), ("its other Caddy directives are not included",) if others else ())


def _hosts(text: str) -> list[str]:
    """Split a text at commas and spaces into host names.

    Return an empty list if any item is not a host name, such as a regular expression.
    """
    hosts = [word.rpartition("://")[2] for word in text.replace(",", " ").split()]
    return hosts if all(map(_HOST.fullmatch, hosts)) else []


def _default_port(spec: ServiceSpec, fallback: str) -> str:
    """Return the port that a proxy would use by default: the service's only container port, or else `fallback`."""
    targets = {port.target for port in spec.endpoint.ports}
    return str(targets.pop()) if len(targets) == 1 else fallback
