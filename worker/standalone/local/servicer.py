"""The LocalNetworks gRPC service on node.sock: a thin adapter over `api`."""

from __future__ import annotations

from typing import Any, cast

from swarmpy.api.v1 import local_networks_pb2 as pb
from swarmpy.api.v1 import local_networks_pb2_grpc
from swarmpy.api.v1 import types_pb2 as types
from swarmpy.model.networking.network import BRIDGE, Network, NetworkSpec
from swarmpy.rpc.convert import from_proto, to_proto
from swarmpy.worker.standalone.local.api import NetworkApi

# ruff: noqa: N802  # the methods have the names that the proto gives them


class LocalNetworksServicer(local_networks_pb2_grpc.LocalNetworksServicer):
    def __init__(self, api: NetworkApi) -> None:
        self._api = api

    async def Create(self, request: pb.CreateLocalNetworkRequest, context: Any) -> pb.LocalNetworkResponse:
        return _to_response(await self._api.create(from_proto(request.spec, NetworkSpec)))

    async def List(self, request: pb.ListLocalNetworksRequest, context: Any) -> pb.ListLocalNetworksResponse:
        joined = (cast(types.NetworkRow, to_proto(row)) for row in self._api.attached_cluster_networks())
        return pb.ListLocalNetworksResponse(networks=map(_network_to_proto, self._api.list()), joined=joined)

    async def Get(self, request: pb.LocalNetworkRequest, context: Any) -> pb.LocalNetworkResponse:
        return _to_response(await self._api.bridge() if request.ref == BRIDGE else self._api.get(request.ref))

    async def Remove(self, request: pb.LocalNetworkRequest, context: Any) -> pb.LocalNetworkResponse:
        return _to_response(await self._api.remove(request.ref))


def _network_to_proto(network: Network) -> types.Network:
    return cast(types.Network, to_proto(network))


def _to_response(network: Network) -> pb.LocalNetworkResponse:
    return pb.LocalNetworkResponse(network=_network_to_proto(network))
