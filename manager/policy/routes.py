"""Queries on stored routes: their settings, the nodes that serve them, and the commits that change them. Pure."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from swarmpy.manager.store.commit import Commit
from swarmpy.manager.store.tables import (
    CERTIFICATES,
    CLUSTERS,
    CONFIGS,
    ISSUER_KEYS,
    ROUTE_HANDOVERS,
    SECRETS,
    SERVICES,
)
from swarmpy.manager.store.view import StoreView, cluster_spec
from swarmpy.model.cluster import constraints
from swarmpy.model.cluster.node import Capability, Node
from swarmpy.model.networking.route import EdgeSpec, RouteSpec
from swarmpy.model.networking.route_options import ForwardAuthSpec
from swarmpy.model.spec.config import Config
from swarmpy.model.spec.secret import Secret
from swarmpy.model.workload.service import Service

ROUTE_TABLES: Final = (CERTIFICATES, CLUSTERS, CONFIGS, ISSUER_KEYS, ROUTE_HANDOVERS, SECRETS, SERVICES)
"""The tables to watch for `affects_routes`."""


def edge_settings(view: StoreView) -> EdgeSpec:
    return cluster_spec(view).edge


def all_routes(view: StoreView) -> Iterator[tuple[Service, RouteSpec]]:
    return ((service, route) for service in view.all(SERVICES) for route in service.spec.routes)


def find_secret(view: StoreView, name_or_id: str) -> Secret | None:
    return view.get(SECRETS, name_or_id) or next(iter(view.find(SECRETS, "name", name_or_id)), None)


def find_page(view: StoreView, name: str) -> Config | None:
    """Return the config that a route shows as a page. It is looked up as the check of a deployer's rights does."""
    return (view.get(CONFIGS, name) or next(iter(view.find(CONFIGS, "name", name)), None)) if name else None


def find_auth_service(view: StoreView, auth: ForwardAuthSpec) -> Service | None:
    return view.get(SERVICES, auth.service) or next(iter(view.find(SERVICES, "name", auth.service)), None)


def find_dns_secret(view: StoreView) -> Secret | None:
    """Return the secret that holds the DNS provider's credentials. This secret never leaves the managers."""
    name = edge_settings(view).acme_dns.secret
    return find_secret(view, name) if name else None


def serves_routes(node: Node, settings: EdgeSpec) -> bool:
    """Return whether a node may serve routes, and so may receive their TLS private keys."""
    return (
        Capability.EDGE in node.description.capabilities
        and not node.is_off_mesh
        and meets_route_constraints(node, settings)
    )


def meets_route_constraints(node: Node, settings: EdgeSpec) -> bool:
    return all(constraints.matches(constraints.parse(text), node) for text in settings.constraints)


def affects_routes(commit: Commit) -> bool:
    """Return whether a commit may have changed routes, their settings, their secrets or their certificates."""
    if not commit.tables.isdisjoint((CERTIFICATES, CLUSTERS, ISSUER_KEYS, ROUTE_HANDOVERS, SECRETS)):
        return True
    return any(_routing(change.before) != _routing(change.after) for change in commit.changes_to(SERVICES))


def _routing(service: Service | None) -> tuple[str, str, tuple[RouteSpec, ...]] | None:
    return (service.name, service.stack, service.spec.routes) if service is not None and service.spec.routes else None
