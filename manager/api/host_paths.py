"""The HostPaths gRPC service. It runs on any manager, since each can open tunnels to the nodes."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from typing import Any, Final

import msgspec

from swarmpy.api.v1 import host_paths_pb2 as pb
from swarmpy.api.v1 import host_paths_pb2_grpc
from swarmpy.errors import SwarmError, invalid
from swarmpy.manager.access.admission import may_bind
from swarmpy.manager.access.caller import current_caller
from swarmpy.manager.node_calls.client import open_node_client
from swarmpy.manager.store.interface import ApiStore
from swarmpy.manager.store.tables import NODES
from swarmpy.model.access.users import Role
from swarmpy.model.storage.host_paths import MAX_PATHS, FoundPaths, PathLocations

_NODES_AT_ONCE: Final = 32
_TIMEOUT_S: Final = 4.0

FindPaths = Callable[[str, Sequence[str]], Awaitable[FoundPaths]]
"""Takes a node ID and paths, and returns the paths that exist on that node."""


async def find_through_tunnel(state_dir: Path, node_id: str, paths: Sequence[str]) -> FoundPaths:
    """Return the paths that exist on a node, asking through the manager that has this state directory."""
    async with open_node_client(state_dir, node_id) as node:
        return await node.examine_paths(paths, timeout_s=_TIMEOUT_S)


class HostPathsServicer(host_paths_pb2_grpc.HostPathsServicer):
    """Looks for paths on all nodes. A deployer learns only about paths that it could mount anyway."""

    def __init__(self, find: FindPaths, store: ApiStore) -> None:
        self._find, self._store = find, store
        self._slots = asyncio.Semaphore(_NODES_AT_ONCE)

    async def LocatePaths(self, request: pb.LocatePathsRequest, context: Any) -> pb.LocatePathsResponse:  # noqa: N802  # the proto's name
        caller, view = current_caller(), self._store.view()
        if not caller.may(Role.DEPLOYER, request.stack):
            raise caller.denied(f"deploy stack {request.stack}", Role.DEPLOYER, request.stack)
        if len(request.paths) > MAX_PATHS:
            raise invalid(f"a stack can have at most {MAX_PATHS} bind mount sources, not {len(request.paths)}")
        paths = [path for path in request.paths if may_bind(view, caller, request.stack, path)]
        locations = PathLocations(found={}, failed={}, forbidden=frozenset(request.paths) - frozenset(paths))

        async def query_node(node_id: str) -> None:
            try:
                async with self._slots:
                    result = await self._find(node_id, paths)
            except SwarmError as error:
                locations.failed[node_id] = error.message
            else:
                locations.found[node_id] = result.found
                locations.local[node_id], locations.empty[node_id] = result.local, result.empty

        async with asyncio.TaskGroup() as group:
            for node in view.all(NODES) if paths else ():
                if node.is_ready and not node.description.is_outdated:
                    group.create_task(query_node(node.id))
        return pb.LocatePathsResponse(locations=msgspec.msgpack.encode(locations))
