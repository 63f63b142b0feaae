"""The Routes gRPC service: the status of routes, forced renewals, and the internal root certificate."""

from __future__ import annotations

from typing import Any, Final, Protocol

import msgspec

from swarmpy.api.v1 import edge_pb2 as pb
from swarmpy.api.v1 import edge_pb2_grpc
from swarmpy.errors import not_found, precondition
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.access.visibility import unfiltered, visible
from swarmpy.manager.api.preconditions import checked_request_id
from swarmpy.manager.certificates.needs import HostCertificates, NeededCertificate
from swarmpy.manager.certificates.orders import EdgeNodes
from swarmpy.manager.certificates.rows import update_row
from swarmpy.manager.certificates.status import SET_DNS_PROVIDER, replace_secret_fix, route_statuses, wildcard_statuses
from swarmpy.manager.policy.drill import END_COMMAND
from swarmpy.manager.policy.route_tasks import with_ready_tasks
from swarmpy.manager.policy.routes import all_routes, edge_settings
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import ISSUER_KEYS, SERVICES
from swarmpy.manager.store.transaction import Transaction
from swarmpy.model.networking.certificate import INTERNAL_ROOT
from swarmpy.model.networking.route import TlsMode
from swarmpy.model.networking.route_status import EdgeNodeStatus, RouteListing
from swarmpy.rpc.convert import pack
from swarmpy.util.clock import Clock

# ruff: noqa: N802  # the methods have the names that the proto gives them

_HIDDEN_PROBLEMS: Final = ("it has a problem, which an admin can see",)


class RouteNodes(EdgeNodes, Protocol):
    def unusable_edge_nodes(self) -> list[EdgeNodeStatus]:
        """Return the nodes that would serve routes if their HAProxy could."""


class RoutesServicer(edge_pb2_grpc.RoutesServicer):
    def __init__(self, store: ApiStore, clock: Clock, edge: RouteNodes) -> None:
        self._store, self._clock, self._edge = store, clock, edge

    async def ListRoutes(self, request: pb.ListRoutesRequest, context: Any) -> pb.ListRoutesResponse:
        view = self._store.view()
        nodes = [*self._edge.edge_nodes(self._edge.edge_revision()), *self._edge.unusable_edge_nodes()]
        nodes.sort(key=lambda node: node.name)
        if not current_caller().is_admin:  # a node's problems may name the routes of any stack
            nodes = [msgspec.structs.replace(node, problems=_public_problems(node)) for node in nodes]
        statuses = route_statuses(unfiltered(view), self._clock.now())
        visible = (route for route in statuses if view.get(SERVICES, route.service_id))
        routes = tuple(with_ready_tasks(unfiltered(view), visible))
        wildcards = wildcard_statuses(HostCertificates(unfiltered(view)), self._clock.now())
        listing = RouteListing(routes, tuple(nodes), edge_settings(view), wildcards, leader_time=self._clock.now())
        return pb.ListRoutesResponse(listing=pack(listing))

    async def GetInternalRoot(self, request: pb.GetInternalRootRequest, context: Any) -> pb.GetInternalRootResponse:
        root = unfiltered(self._store.view()).get(ISSUER_KEYS, INTERNAL_ROOT)
        if root is None:
            raise not_found("there is no internal root certificate yet: add a route with `--tls internal` first")
        return pb.GetInternalRootResponse(cert_pem=root.cert_pem)

    async def ForceRenewal(self, request: pb.ForceRenewalRequest, context: Any) -> pb.ForceRenewalResponse:
        host = request.host

        def change(tx: Transaction) -> int:
            certificates = HostCertificates(tx)
            routes = (*(route for _, route in all_routes(visible(tx))), *certificates.listed_wildcards)
            route = next((route for route in routes if host in route.hosts), None)
            if route is None:
                raise not_found(f"no route has the host {host[:255]}: see `swarmpy route ls`")
            row = certificates.row(certificates.owner(route, host))
            _check_renewable(host, certificates.needed().get(row.id), certificates)
            number = 1 + row.renewals_requested
            update_row(tx, row.id, renewals_requested=number)
            return number

        number = await self._store.update(change, request_id=checked_request_id(request))
        return pb.ForceRenewalResponse(number=number)


def _public_problems(node: EdgeNodeStatus) -> tuple[str, ...]:
    closed = tuple(f"cannot listen on port {port}; an admin can see why" for port in node.closed_ports)
    return closed or (node.problems and _HIDDEN_PROBLEMS)


def _check_renewable(host: str, need: NeededCertificate | None, certificates: HostCertificates) -> None:
    if need is None:
        raise precondition(f"{host} has no certificate, because its route has `tls=off`")
    if need.tls is TlsMode.SECRET:
        fix = replace_secret_fix(need.secret_name)
        raise precondition(f"the certificate of {host} comes from secret {need.secret_name}: {fix}")
    if need.tls is TlsMode.ACME and certificates.is_drill:
        raise precondition(f"cannot renew {host}, because this swarm is a drill: see `{END_COMMAND}`")
    if not need.source and certificates.settings.acme_email:
        raise precondition(f"cannot renew {host} without a DNS provider: an admin must run {SET_DNS_PROVIDER}")
    if not need.source:
        raise precondition(
            f"cannot renew {host}, because ACME is off: an admin must run `swarmpy swarm update --acme-email ADDRESS`"
        )
