"""The client call that looks for the sources of bind mounts on the nodes."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING

import msgspec

from swarmpy.api.v1 import host_paths_pb2 as pb
from swarmpy.client.call import Caller
from swarmpy.model.storage.host_paths import PathLocations

if TYPE_CHECKING:
    from swarmpy.api.v1.host_paths_pb2_grpc import HostPathsAsyncStub  # exists only in the type stubs


class HostPaths:
    """Paths on the nodes (`client.host_paths`)."""

    def __init__(self, stub: HostPathsAsyncStub, call: Caller) -> None:
        self._stub = stub
        self._call = call

    async def locate(self, stack: str, paths: Iterable[str], *, timeout_s: float | None = None) -> PathLocations:
        """Return which nodes have these absolute paths.

        Paths that the caller may not mount in the stack are ignored.
        """
        response = await self._call(self._stub.LocatePaths, pb.LocatePathsRequest(stack=stack, paths=paths), timeout_s)
        return msgspec.msgpack.decode(response.locations, type=PathLocations)
