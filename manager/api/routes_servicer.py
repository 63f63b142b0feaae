"""The Routes gRPC service: the status of routes, and the internal root certificate."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from swarmpy.api.v1 import edge_pb2 as pb
from swarmpy.api.v1 import edge_pb2_grpc
from swarmpy.clock import Clock
from swarmpy.errors import not_found
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.access.visibility import unfiltered
from swarmpy.manager.certificates.orders import EdgeNodes
from swarmpy.manager.certificates.routes import edge_settings
from swarmpy.manager.certificates.status import route_statuses
from swarmpy.manager.policy.route_tasks import with_ready_tasks
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import ISSUER_KEYS, SERVICES
from swarmpy.model.certificate import INTERNAL_ROOT
from swarmpy.model.route_status import RouteListing
from swarmpy.rpc.convert import pack

# ruff: noqa: N802  # the methods have the names that the proto gives them

_HIDDEN_PROBLEMS: Final = ("it has a problem, which an admin can see",)


class RoutesServicer(edge_pb2_grpc.RoutesServicer):
    def __init__(self, store: ApiStore, clock: Clock, edge: EdgeNodes) -> None:
        self._store, self._clock, self._edge = store, clock, edge

    async def ListRoutes(self, request: pb.ListRoutesRequest, context: Any) -> pb.ListRoutesResponse:
        view = self._store.view()
        nodes = sorted(self._edge.edge_nodes(self._edge.edge_revision()), key=lambda node: node.name)
        if not current_caller().is_admin:  # a node's problems may name the routes of any stack
            nodes = [msgspec.structs.replace(node, problems=node.problems and _HIDDEN_PROBLEMS) for node in nodes]
        statuses = route_statuses(unfiltered(view), self._clock.now())
        visible = (route for route in statuses if view.get(SERVICES, route.service_id))
        routes = tuple(with_ready_tasks(unfiltered(view), visible))
        listing = RouteListing(routes=routes, nodes=tuple(nodes), settings=edge_settings(view))
        return pb.ListRoutesResponse(listing=pack(listing))

    async def GetInternalRoot(self, request: pb.GetInternalRootRequest, context: Any) -> pb.GetInternalRootResponse:
        root = unfiltered(self._store.view()).get(ISSUER_KEYS, INTERNAL_ROOT)
        if root is None:
            raise not_found("there is no internal root certificate yet: add a route with `--tls internal` first")
        return pb.GetInternalRootResponse(cert_pem=root.cert_pem)
