"""The sources of bind mounts on this node: whether they exist, and which are directories on its own disks."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Collection, Sequence
from functools import partial
from pathlib import Path
from typing import Any, Final

import structlog

from swarmpy.aio.dedicated_thread import run_in_dedicated_thread
from swarmpy.api.v1 import host_paths_pb2 as pb
from swarmpy.api.v1 import host_paths_pb2_grpc
from swarmpy.errors import precondition
from swarmpy.model.mounts import NETWORK_FILE_SYSTEMS, is_system_path
from swarmpy.worker.volume.directory_mounts import DirectoryMountLog, has_no_files
from swarmpy.worker.volume.mount_syscalls import mount_types

_TIMEOUT_S: Final = 3.0

_log = structlog.get_logger()


class NodePathsServicer(host_paths_pb2_grpc.NodePathsServicer):
    async def FindPaths(self, request: pb.FindPathsRequest, context: Any) -> pb.FindPathsResponse:  # noqa: N802  # the proto's name
        try:
            return await run_in_dedicated_thread(partial(_find, request.paths), _TIMEOUT_S)
        except TimeoutError as error:
            raise precondition(f"the node's file system did not respond within {_TIMEOUT_S:g} s") from error


async def examine_directories(paths: Collection[str], mounts: DirectoryMountLog) -> dict[str, bool | None]:
    """Return whether each path is a local directory, and record its mount point. None means that it is unknown."""

    def classify(path: str) -> bool | None:
        if mounts.absent_mount(path):
            return None  # the empty mount point of a file server would look local
        mounts.record(path)
        return _is_local_directory(path)

    async def examine(path: str) -> bool | None:
        try:
            return await run_in_dedicated_thread(partial(classify, path), _TIMEOUT_S)
        except TimeoutError:
            _log.warning("directory_unresponsive", path=path)
            return None

    return dict(zip(paths, await asyncio.gather(*map(examine, paths)), strict=True))


def is_on_file_server(path: str, mounts: Sequence[tuple[str, str]]) -> bool:
    """Return whether a path without symlinks is on a known network file system. `mounts` is from `mount_types`."""
    kind = next((kind for point, kind in mounts if f"{path}/".startswith(f"{point.rstrip('/')}/")), "")
    return kind.removeprefix("fuse.") in NETWORK_FILE_SYSTEMS


def _find(paths: Sequence[str]) -> pb.FindPathsResponse:
    found = list(filter(_may_exist, paths))
    return pb.FindPathsResponse(
        found=found, local=filter(_is_local_directory, found), empty=filter(has_no_files, found)
    )


def _is_local_directory(path: str) -> bool | None:
    """Return whether a path is a directory for data on one of the node's own disks; None if it cannot be examined."""
    if is_system_path(path):
        return False
    try:
        os.stat(f"{path}/.")  # noqa: PTH116  # Path drops the dot, which triggers an automount
        mounts = mount_types(Path("/proc/self/mountinfo").read_text(errors="surrogateescape"))
    except NotADirectoryError:
        return False
    except (OSError, ValueError):
        return None
    return not is_on_file_server(os.path.realpath(path), mounts)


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
