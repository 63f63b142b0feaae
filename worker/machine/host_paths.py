"""The NodePaths gRPC service, which tells a deploy whether this node has the sources of its bind mounts."""

from __future__ import annotations

import os
from typing import Any, Final

from swarmpy.aio.dedicated_thread import run_in_dedicated_thread
from swarmpy.api.v1 import host_paths_pb2 as pb
from swarmpy.api.v1 import host_paths_pb2_grpc
from swarmpy.errors import precondition

_TIMEOUT_S: Final = 3.0


class NodePathsServicer(host_paths_pb2_grpc.NodePathsServicer):
    async def FindPaths(self, request: pb.FindPathsRequest, context: Any) -> pb.FindPathsResponse:  # noqa: N802  # the proto's name
        try:
            found = await run_in_dedicated_thread(lambda: list(filter(_may_exist, request.paths)), _TIMEOUT_S)
        except TimeoutError as error:
            raise precondition(f"the node's file system did not respond within {_TIMEOUT_S:g} s") from error
        return pb.FindPathsResponse(found=found)


def _may_exist(path: str) -> bool:
    """Return False only if the path is known to be missing.

    Other errors prove nothing, because the path may be on a file server that is down or denies access to root.
    """
    try:
        os.stat(path)  # noqa: PTH116  # an empty Path would be the working directory
    except (FileNotFoundError, NotADirectoryError, ValueError):
        return False
    except OSError:
        return True
    return True
