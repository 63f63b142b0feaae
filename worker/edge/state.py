"""The routes and certificates that this node serves, and their copy on disk for a start without managers."""

from __future__ import annotations

import hashlib
from pathlib import Path
from typing import Final

import msgspec
import structlog
from msgspec.structs import replace

from swarmpy.api.v1 import edge_pb2
from swarmpy.model.base import Model
from swarmpy.model.networking.route import DEFAULT_EDGE, EdgeSpec, RouteSpec
from swarmpy.rpc.convert import from_proto

log = structlog.get_logger()


def short_digest(text: str) -> str:
    """Return 128 bits of the text's SHA-256, in hex."""
    return hashlib.sha256(text.encode()).hexdigest()[:32]


class Route(Model, frozen=True):
    """A service's route. `htpasswd` is the content of the secret that `spec.basic_auth` names.

    The pages are the contents of its configs, and `auth_service_id` is empty if its auth service does not exist.
    """

    service_id: str
    spec: RouteSpec
    htpasswd: str = ""
    auth_service_id: str = ""
    error_page: bytes = b""
    maintenance_page: bytes = b""
    service_name: str = ""
    stack: str = ""

    @property
    def auth_route(self) -> Route | None:
        """The route for the requests to the auth service, which no host leads to."""
        if not (self.spec.forward_auth and self.auth_service_id):
            return None
        port = self.spec.forward_auth.port
        return Route(service_id=self.auth_service_id, spec=RouteSpec(host=f"forward-auth:{port}", port=port))

    @property
    def id(self) -> str:
        """The route's name in HAProxy's maps."""
        return short_digest(f"{self.service_id} {self.spec.address}")


class EdgeState(Model, frozen=True):
    """Everything that the leader has sent: routes by address, and PEM texts (chain, then key) by host.

    `excluded_sources` are the addresses (CIDR) of nodes and containers. They may not send PROXY protocol headers,
    although they lie within the allowed source ranges.
    """

    settings: EdgeSpec = DEFAULT_EDGE
    thumbprint: str = ""
    routes: dict[str, Route] = msgspec.field(default_factory=dict)
    certificates: dict[str, str] = msgspec.field(default_factory=dict)
    excluded_sources: tuple[str, ...] = ()
    new_rules: bool = False  # COMPAT(0.11.0): without it in the saved state, 0.9.0 replaces HAProxy after a rollback

    @property
    def http1_hosts(self) -> set[str]:
        """The hosts without HTTP/2.

        A client chooses the protocol before it sends a path, so one route that disables HTTP/2 does so for its whole
        host.
        """
        return {route.spec.host for route in self.routes.values() if not route.spec.http2}


EMPTY: Final = EdgeState()


def apply_update(state: EdgeState, update: edge_pb2.EdgeUpdate) -> EdgeState:
    """Return the state after an update. Raises ValueError if the update has an unknown enum value."""
    routes, certificates = ({}, {}) if update.complete else (dict(state.routes), dict(state.certificates))
    for key in update.removed_routes:
        routes.pop(RouteSpec(host=key.host, port=0, path=key.path).address, None)
    for message in update.routes:
        spec = from_proto(message.spec, RouteSpec)
        routes[spec.address] = Route(
            service_id=message.service_id,
            spec=spec,
            htpasswd=message.htpasswd,
            auth_service_id=message.auth_service_id,
            error_page=message.error_page,
            maintenance_page=message.maintenance_page,
            service_name=message.service_name,
            stack=message.stack,
        )
    for host in update.removed_certificates:
        certificates.pop(host, None)
    for certificate in update.certificates:
        certificates[certificate.host] = (certificate.chain_pem + b"\n" + certificate.key_pem).decode()
    settings = from_proto(update.settings, EdgeSpec)
    return EdgeState(
        settings=settings,
        thumbprint=update.acme_thumbprint,
        routes=_share_contents(routes),
        certificates=certificates,
        excluded_sources=tuple(update.excluded_sources),
        new_rules=True,
    )


def load_state(path: Path) -> EdgeState | None:
    """Return the saved state, or None if there is none or it is unreadable."""
    try:
        state = msgspec.msgpack.decode(path.read_bytes(), type=EdgeState)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError) as error:
        log.error("saved_routes_unreadable", path=str(path), error=str(error))
        return None
    return replace(state, routes=_share_contents(state.routes))


def _share_contents(routes: dict[str, Route]) -> dict[str, Route]:
    """Return the routes with one copy in memory of each page and htpasswd file. Every route arrives with its own."""
    pages: dict[bytes, bytes] = {}
    passwords: dict[str, str] = {}
    return {
        address: replace(
            route,
            htpasswd=passwords.setdefault(route.htpasswd, route.htpasswd),
            error_page=pages.setdefault(route.error_page, route.error_page),
            maintenance_page=pages.setdefault(route.maintenance_page, route.maintenance_page),
        )
        for address, route in routes.items()
    }
