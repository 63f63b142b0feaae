"""The Stats gRPC service: a thin adapter over `ClusterStats`. Calls reach it only on the leader."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import msgspec

from swarmpy.api.v1 import stats_pb2 as pb
from swarmpy.api.v1 import stats_pb2_grpc
from swarmpy.errors import invalid
from swarmpy.manager.api.resolve import find_node, find_service
from swarmpy.manager.stats.cluster_stats import ClusterStats
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import SERVICES
from swarmpy.model.base import Model


class StatsServicer(stats_pb2_grpc.StatsServicer):
    """The gRPC handlers for stats. Each looks up the requested services or nodes, and returns their usage."""

    def __init__(self, stats: ClusterStats, store: ApiStore) -> None:
        self._stats, self._store = stats, store

    async def ListServiceStats(self, request: pb.ListServiceStatsRequest, context: Any) -> pb.StatsResponse:  # noqa: N802  # the proto's name
        view = self._store.view()
        chosen = [find_service(view, ref) for ref in dict.fromkeys(request.refs)] or list(view.all(SERVICES))
        return _response(await self._stats.services(chosen) if chosen else ())

    async def ListNodeStats(self, request: pb.ListNodeStatsRequest, context: Any) -> pb.StatsResponse:  # noqa: N802  # the proto's name
        return _response(self._stats.nodes([find_node(self._store.view(), ref) for ref in dict.fromkeys(request.refs)]))

    async def ListTaskStats(self, request: pb.ListTaskStatsRequest, context: Any) -> pb.StatsResponse:  # noqa: N802  # the proto's name
        return _response(self._stats.tasks(find_service(self._store.view(), request.service)))

    async def GetStatsHistory(self, request: pb.GetStatsHistoryRequest, context: Any) -> pb.StatsResponse:  # noqa: N802  # the proto's name
        if not request.since_s > 0:
            raise invalid(f"stats history: since_s must be a positive number of seconds, not {request.since_s:g}")
        view = self._store.view()
        subject = find_node(view, request.node) if request.HasField("node") else find_service(view, request.service)
        return _response(self._stats.history(subject, request.since_s))


def _response(rows: Sequence[Model]) -> pb.StatsResponse:
    return pb.StatsResponse(rows=msgspec.msgpack.encode(rows))
