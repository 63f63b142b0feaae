"""Queries on stored routes: which certificates they need, and which nodes serve them. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from swarmpy.manager.store.commit import Commit
from swarmpy.manager.store.tables import CERTIFICATES, CLUSTERS, ISSUER_KEYS, SECRETS, SERVICES
from swarmpy.manager.store.view import StoreView, cluster_spec
from swarmpy.model import constraints
from swarmpy.model.node import Capability, Node
from swarmpy.model.route import LETS_ENCRYPT_DIRECTORY, EdgeSpec, RouteSpec, TlsMode
from swarmpy.model.secret import Secret
from swarmpy.model.service import Service

ROUTE_TABLES: Final = (CERTIFICATES, CLUSTERS, ISSUER_KEYS, SECRETS, SERVICES)
"""The tables to watch for `affects_routes`."""

INTERNAL_SOURCE: Final = "internal"
ACME_PREFIX: Final = "acme:"


class Need(NamedTuple):
    """The certificate that a host should have. `source` is empty if ACME is off or the secret does not exist."""

    tls: TlsMode
    source: str
    secret_name: str = ""


def edge_settings(view: StoreView) -> EdgeSpec:
    return cluster_spec(view).edge


def all_routes(view: StoreView) -> Iterator[tuple[Service, RouteSpec]]:
    return ((service, route) for service in view.all(SERVICES) for route in service.spec.routes)


def find_secret(view: StoreView, name_or_id: str) -> Secret | None:
    return view.get(SECRETS, name_or_id) or next(iter(view.find(SECRETS, "name", name_or_id)), None)


def acme_directory(settings: EdgeSpec) -> str:
    return settings.acme_directory or LETS_ENCRYPT_DIRECTORY


def need_of(view: StoreView, route: RouteSpec, settings: EdgeSpec) -> Need:
    """Return the need of each host of a route that uses TLS."""
    if route.tls is TlsMode.INTERNAL:
        return Need(route.tls, INTERNAL_SOURCE)
    if route.tls is TlsMode.SECRET:
        secret = find_secret(view, route.tls_secret)
        return Need(route.tls, f"secret:{secret.payload}" if secret else "", route.tls_secret)
    return Need(route.tls, ACME_PREFIX + acme_directory(settings) if settings.acme_email else "")


def needed_certificates(view: StoreView) -> dict[str, Need]:
    """Return the need of every host that is served with TLS."""
    settings = edge_settings(view)
    return {
        host: need_of(view, route, settings)
        for _, route in all_routes(view)
        if route.tls is not TlsMode.OFF
        for host in route.hosts
    }


def serves_routes(node: Node, settings: EdgeSpec) -> bool:
    """Return whether a node may have the routes and their keys."""
    return Capability.EDGE in node.description.capabilities and meets_route_constraints(node, settings)


def meets_route_constraints(node: Node, settings: EdgeSpec) -> bool:
    return all(constraints.matches(constraints.parse(text), node) for text in settings.constraints)


def affects_routes(commit: Commit) -> bool:
    """Return whether a commit may have changed routes, their settings, their secrets or their certificates."""
    if not commit.tables.isdisjoint((CERTIFICATES, CLUSTERS, ISSUER_KEYS, SECRETS)):
        return True
    return any(_routing(change.before) != _routing(change.after) for change in commit.changes_to(SERVICES))


def _routing(service: Service | None) -> tuple[str, tuple[RouteSpec, ...]] | None:
    return (service.name, service.spec.routes) if service is not None and service.spec.routes else None
