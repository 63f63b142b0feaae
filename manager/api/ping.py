"""The Ping gRPC service. It runs on any manager, since each can open tunnels to the nodes."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any

import msgspec

from swarmpy.api.v1 import ping_pb2 as pb
from swarmpy.api.v1 import ping_pb2_grpc
from swarmpy.errors import precondition
from swarmpy.manager.api.resolve import find_node
from swarmpy.manager.ping.pinger import NodePinger
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import NODES
from swarmpy.manager.store.view import cluster_spec


class PingServicer(ping_pb2_grpc.PingServicer):
    """Serves requests to test the network between nodes, and streams the results."""

    def __init__(self, pinger: NodePinger, store: ApiStore) -> None:
        self._pinger, self._store = pinger, store

    async def PingNodes(self, request: pb.PingNodesRequest, context: Any) -> AsyncIterator[pb.PingNodesResponse]:  # noqa: N802  # the proto's name
        view = self._store.view()
        spec = cluster_spec(view)
        if request.on_mesh and spec.mesh is None:
            raise precondition("this swarm has no mesh: ping without --mesh, or run `swarmpy swarm update --mesh`")
        named = list({node.id: node for node in (find_node(view, ref) for ref in request.refs)}.values())
        nodes = named if len(named) > 1 else list(view.all(NODES))
        only_with = named[0] if len(named) == 1 else None
        yield pb.PingNodesResponse()  # tells the client that it has reached a manager
        async with aclosing(self._pinger.ping(nodes, spec, on_mesh=request.on_mesh, only_with=only_with)) as batches:
            async for results in batches:
                yield pb.PingNodesResponse(results=msgspec.msgpack.encode(results))
