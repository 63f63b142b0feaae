"""The routes and certificates that serving nodes receive, and each session's position in their changes."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple, TypeAlias, cast

import msgspec

from swarmpy.api.v1 import edge_pb2 as pb
from swarmpy.api.v1 import types_pb2
from swarmpy.manager.certificates.needs import HostCertificates
from swarmpy.manager.certificates.rows import read_secret, unseal_key
from swarmpy.manager.dispatcher.mesh import checked_address
from swarmpy.manager.policy.proxy_protocol import excluded_sources, unknown_addresses_problem
from swarmpy.manager.policy.route_handovers import changing_services, served_routes
from swarmpy.manager.policy.routes import (
    affects_routes,
    edge_settings,
    find_auth_service,
    find_page,
    find_secret,
    serves_routes,
)
from swarmpy.manager.store.commit import Commit
from swarmpy.manager.store.tables import CONFIGS, ISSUER_KEYS, NODES, ROUTE_HANDOVERS, SERVICES, TASKS
from swarmpy.manager.store.view import StoreView
from swarmpy.model.cluster.node import Node
from swarmpy.model.cluster.version_order import version_key
from swarmpy.model.networking.certificate import ACME_ACCOUNT
from swarmpy.model.networking.route import DEFAULT_EDGE, RouteSpec, TlsMode, closed_route
from swarmpy.model.validate.route_options import page_problem
from swarmpy.rpc.convert import to_proto

MAX_REMOVALS: Final = 10_000
"""After this many removals of routes or certificates, the change history is reset and nodes get the complete set."""
ENTRY_BYTES: Final = 2048
"""The approximate average size of one route or certificate in an update."""
MAX_ADDRESSES: Final = 32
MAX_PROBLEMS: Final = 10
MAX_PROBLEM_LENGTH: Final = 1000
_OUTDATED_PROBLEM: Final = (
    "its release is too old for this swarm, so it may not support the options of routes or the PROXY protocol: upgrade "
    "the node, or exclude it with `--route-constraint`"
)
_WITHOUT_ACME: Final = {
    name: value for name, value in msgspec.structs.asdict(DEFAULT_EDGE).items() if name.startswith("acme_")
}


class _Route(NamedTuple):
    service_id: str
    service_name: str
    stack: str
    spec: RouteSpec
    htpasswd_payload: str
    auth_service_id: str
    pages: tuple[bytes, bytes]
    trusts_identity: bool  # a route of its service has forward auth


class _Certificate(NamedTuple):
    row_id: str
    chain_pem: bytes
    sealed_key: bytes


_Key: TypeAlias = tuple[str, str]
"""A route's host and path, or a certificate's host and an empty string."""


class EdgeSet:
    """The current routes and certificates, and the revision at which each last changed.

    Keys and passwords are decrypted only while a message is built.

    Args:
        revision: at least the last revision of the previous set, so that revisions never go back.
    """

    def __init__(self, revision: int = 0) -> None:
        self.revision = revision
        self.settings = DEFAULT_EDGE
        self._thumbprint = ""
        self._entries: dict[_Key, _Route | _Certificate] = {}
        self._changed_at: dict[_Key, int] = {}  # oldest first, including removed entries
        self._complete_before = 0
        self._excluded_sources: tuple[str, ...] = ()
        self._unknown_addresses_problem = ""
        self._changing_services: set[str] = set()
        self._has_pages = self._has_forward_auth = False

    def is_affected_by(self, commit: Commit) -> bool:
        """Return whether a commit may have changed the routes, or the service that gets a moving route's requests."""
        if affects_routes(commit) or (self._has_pages and CONFIGS in commit.tables):
            return True
        if self._has_forward_auth and any(not (row.before and row.after) for row in commit.changes_to(SERVICES)):
            return True  # it may have created or removed an auth service
        if not self._changing_services:
            return False
        tasks = filter(None, (change.after or change.before for change in commit.changes_to(TASKS)))
        changed = {*(task.service_id for task in tasks), *(change.id for change in commit.changes_to(SERVICES))}
        return NODES in commit.tables or not changed.isdisjoint(self._changing_services)

    def is_served_by(self, node: Node | None) -> bool:
        return bool(self._entries) and node is not None and serves_routes(node, self.settings)

    def release_problems(self, node: Node) -> tuple[str, ...]:
        """Return the routing problems that a node has because it, or another node, runs an outdated release."""
        if node.description.is_outdated:
            return (_OUTDATED_PROBLEM,)
        return (self._unknown_addresses_problem,) if self._unknown_addresses_problem else ()

    @property
    def estimated_bytes(self) -> int:
        """The approximate size of a complete update."""
        return len(self._entries) * ENTRY_BYTES

    def refresh(self, view: StoreView) -> bool:
        """Reread routes and certificates from the store; return whether the nodes that serve routes need an update."""
        entries, self._changing_services = dict(_read_entries(view)), changing_services(view)
        specs = [entry.spec for entry in entries.values() if isinstance(entry, _Route)]
        self._has_pages = any(spec.config_names for spec in specs)
        self._has_forward_auth = any(spec.forward_auth for spec in specs)
        changed = [key for key, entry in entries.items() if self._entries.get(key) != entry]
        changed += self._entries.keys() - entries.keys()
        account = view.get(ISSUER_KEYS, ACME_ACCOUNT)
        thumbprint = "" if account is None else account.thumbprint
        settings = msgspec.structs.replace(edge_settings(view), **_WITHOUT_ACME)
        excluded = excluded_sources(view)
        self._unknown_addresses_problem = unknown_addresses_problem(view, settings.proxy_protocol.sources)
        shared = (settings, thumbprint, excluded)
        if not changed and shared == (self.settings, self._thumbprint, self._excluded_sources):
            return False
        self.revision += 1
        self._entries = entries
        self.settings, self._thumbprint, self._excluded_sources = shared
        for key in changed:
            self._changed_at.pop(key, None)
            self._changed_at[key] = self.revision
        if len(self._changed_at) > len(entries) + MAX_REMOVALS:
            self._changed_at, self._complete_before = {}, self.revision
        return True

    def update_since(
        self, view: StoreView, revision: int, *, ignores_tls: bool = False, ignores_auth: bool = False
    ) -> pb.EdgeUpdate:
        """Return the changes to routes and certificates for a node that is at `revision`; 0 gets a complete update.

        `view` must be the view that was last passed to `refresh`.
        """
        is_complete = revision == 0 or revision < self._complete_before
        update = pb.EdgeUpdate(
            revision=self.revision,
            complete=is_complete,
            settings=cast(types_pb2.EdgeSpec, to_proto(self.settings)),
            acme_thumbprint=self._thumbprint,
            excluded_sources=self._excluded_sources,
            new_rules=True,  # COMPAT(0.11.0): workers of 0.9.0 would return to the rules of 0.8.0
        )
        for host, path in self._entries if is_complete else self._keys_changed_since(revision):
            entry = self._entries.get((host, path))
            if isinstance(entry, _Route):
                if ignores_tls and entry.spec.backend_tls:
                    entry = entry._replace(spec=msgspec.structs.replace(entry.spec, maintenance=True))
                if ignores_auth and entry.trusts_identity:
                    entry = entry._replace(spec=closed_route(entry.spec))
                update.routes.append(_route_message(view, entry))
            elif isinstance(entry, _Certificate):
                key_pem = unseal_key(view, entry.row_id, entry.sealed_key)
                update.certificates.add(host=host, chain_pem=entry.chain_pem, key_pem=key_pem)
            elif path:
                update.removed_routes.add(host=host, path=path)
            else:
                update.removed_certificates.append(host)
        return update

    def _keys_changed_since(self, revision: int) -> Iterator[_Key]:
        for key, changed_at in reversed(self._changed_at.items()):
            if changed_at <= revision:
                return
            yield key


class EdgeSubscription:
    """Tracks which routes and certificates one session has sent, and what its node has reported about them."""

    def __init__(self) -> None:
        self.applied = 0
        self.problems: tuple[str, ...] = ()
        self.closed_ports: tuple[int, ...] = ()
        self.addresses: tuple[str, ...] = ()
        self._sent = 0  # 0 while the node is not serving
        self._has_reported = self._may_hold_routes = False

    @property
    def is_serving(self) -> bool:
        """Whether the session has sent the routes, and has not withdrawn them."""
        return self._sent != 0

    def record_status(self, status: pb.EdgeStatus) -> None:
        if not self._has_reported and status.revision == 0:
            self._may_hold_routes = True  # the node may still have routes from an earlier session
        self._has_reported = True
        self.applied = min(status.revision, self._sent)
        self.problems = tuple(problem[:MAX_PROBLEM_LENGTH] for problem in status.problems)[:MAX_PROBLEMS]
        self.closed_ports = tuple(status.closed_ports[:MAX_PROBLEMS])
        self.addresses = tuple(filter(None, map(checked_address, status.addresses[:MAX_ADDRESSES])))

    def take_update(self, view: StoreView, edge: EdgeSet, node: Node | None) -> pb.EdgeUpdate | None:
        """Return the update that the node needs now, if any. The update is recorded as sent."""
        if node is not None and edge.is_served_by(node):
            if self._sent == edge.revision:
                return None
            update = edge.update_since(
                view, self._sent, ignores_tls=_ignores_backend_tls(node), ignores_auth=_ignores_forward_auth(node)
            )
            self._sent, self._may_hold_routes = edge.revision, True
            return update
        if not self._may_hold_routes:
            return None
        self._sent, self.applied, self._may_hold_routes = 0, 0, False
        return pb.EdgeUpdate(revision=edge.revision, complete=True)


def _ignores_backend_tls(node: Node) -> bool:
    """Return whether a node would send requests in plain text to tasks that speak HTTPS.

    An outdated node keeps serving routes, so it gets such a route in maintenance mode, unless it supports the option.
    """
    return _predates(node, "0.4.0")


def _ignores_forward_auth(node: Node) -> bool:
    """Return whether a node would admit every client. It gets the routes of a service with forward auth closed."""
    return _predates(node, "0.9.0")


def _predates(node: Node, release: str) -> bool:
    return node.description.is_outdated and version_key(node.description.engine_version) < version_key(release)


def _read_entries(view: StoreView) -> Iterator[tuple[_Key, _Route | _Certificate]]:
    certificates, routes = HostCertificates(view), served_routes(view)
    with_forward_auth = {route.service_id for route in routes if route.spec.forward_auth}
    for service_id, service_name, route in routes:
        secret = find_secret(view, route.basic_auth) if route.basic_auth else None
        auth = find_auth_service(view, route.forward_auth) if route.forward_auth else None
        pages = _read_page(view, route.error_page), _read_page(view, route.maintenance_page)
        resolved = (secret.payload if secret else "", auth.id if auth else "", pages, service_id in with_forward_auth)
        owner = view.get(SERVICES, service_id) or view.get(ROUTE_HANDOVERS, service_id)
        stack = owner.stack if owner else ""
        yield (route.host, route.path), _Route(service_id, service_name, stack, route, *resolved)
        if route.tls is not TlsMode.OFF:
            for host in route.hosts:
                if (row := certificates.served(route, host)).chain_pem:
                    yield (host, ""), _Certificate(row.id, row.chain_pem, row.sealed_key)


def _read_page(view: StoreView, name: str) -> bytes:
    """Return a page, or no bytes for the default page. A rollback may name a config that is gone or has changed."""
    config = find_page(view, name)
    return b"" if config is None or page_problem(config.spec.data) else config.spec.data


def _route_message(view: StoreView, route: _Route) -> pb.EdgeRoute:
    htpasswd = read_secret(view, route.spec.basic_auth) if route.htpasswd_payload else b""
    return pb.EdgeRoute(
        service_id=route.service_id,
        service_name=route.service_name,
        stack=route.stack,
        spec=cast(types_pb2.RouteSpec, to_proto(route.spec)),
        htpasswd=htpasswd.decode(errors="replace"),
        auth_service_id=route.auth_service_id,
        error_page=route.pages[0],
        maintenance_page=route.pages[1],
    )
