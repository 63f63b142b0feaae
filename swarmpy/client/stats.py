"""Client calls for the cluster's resource usage and traffic."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

import msgspec

from swarmpy.api.v1 import stats_pb2 as pb
from swarmpy.client.call import Caller
from swarmpy.errors import invalid
from swarmpy.model.reports.stats import HISTORY_S, NodeStats, ServiceStats, StatsPoint, TaskStats

if TYPE_CHECKING:
    from swarmpy.api.v1.stats_pb2_grpc import StatsAsyncStub  # exists only in the type stubs


class Stats:
    """Usage and traffic (`client.stats`). A value that is not known is None. A new leader starts without samples."""

    def __init__(self, stub: StatsAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call

    async def services(self, refs: Sequence[str] = (), *, timeout_s: float | None = None) -> list[ServiceStats]:
        """Return the latest usage of these services, or of all, in order of name."""
        response = await self._call(self._stub.ListServiceStats, pb.ListServiceStatsRequest(refs=refs), timeout_s)
        return msgspec.msgpack.decode(response.rows, type=list[ServiceStats])

    async def nodes(self, refs: Sequence[str] = (), *, timeout_s: float | None = None) -> list[NodeStats]:
        """Return the latest usage of these nodes, or of all, in order of name."""
        response = await self._call(self._stub.ListNodeStats, pb.ListNodeStatsRequest(refs=refs), timeout_s)
        return msgspec.msgpack.decode(response.rows, type=list[NodeStats])

    async def tasks(self, service: str, *, timeout_s: float | None = None) -> list[TaskStats]:
        """Return the latest usage of a service's running tasks, and the totals of stopped ones that had traffic."""
        response = await self._call(self._stub.ListTaskStats, pb.ListTaskStatsRequest(service=service), timeout_s)
        return msgspec.msgpack.decode(response.rows, type=list[TaskStats])

    async def history(
        self, *, service: str = "", node: str = "", since_s: float = HISTORY_S, timeout_s: float | None = None
    ) -> list[StatsPoint]:
        """Return the usage of one service or one node during the last `since_s` seconds, oldest first.

        Points are 5 s apart, or more in a large cluster. The leader keeps them for an hour.
        """
        if bool(service) == bool(node):
            raise invalid("stats history needs either a service or a node")
        request = pb.GetStatsHistoryRequest(service=service) if service else pb.GetStatsHistoryRequest(node=node)
        request.since_s = since_s
        response = await self._call(self._stub.GetStatsHistory, request, timeout_s)
        return msgspec.msgpack.decode(response.rows, type=list[StatsPoint])
