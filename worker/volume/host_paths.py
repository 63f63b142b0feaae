"""The sources of bind mounts on this node: whether they exist, and which are directories or files on its own disks."""

from __future__ import annotations

import asyncio
import enum
import os
import time
from collections.abc import Collection, Mapping, Sequence
from functools import partial
from itertools import accumulate, takewhile
from pathlib import Path
from typing import Any, Final

import structlog

from swarmpy.api.v1 import host_paths_pb2 as pb
from swarmpy.api.v1 import host_paths_pb2_grpc
from swarmpy.errors import precondition
from swarmpy.model.storage.backup import MAX_UNNAMED_BYTES
from swarmpy.model.storage.mounts import NETWORK_FILE_SYSTEMS, is_system_path
from swarmpy.util.aio.dedicated_thread import run_in_dedicated_thread
from swarmpy.util.trees import walk_status
from swarmpy.worker.volume.data_search import SearchRoot, find_data
from swarmpy.worker.volume.directory_mounts import DirectoryMountLog, has_no_files
from swarmpy.worker.volume.mount_syscalls import mount_types

_TIMEOUT_S: Final = 3.0
_MAX_SEARCHED_FILES: Final = 2000

_log = structlog.get_logger()


class PathKind(enum.Enum):
    """What the source of a bind mount is. OTHER has no data on this node: a system path, a socket, or a remote path."""

    LOCAL_DIRECTORY = enum.auto()
    LOCAL_FILE = enum.auto()
    OTHER = enum.auto()


class NodePathsServicer(host_paths_pb2_grpc.NodePathsServicer):
    async def FindPaths(self, request: pb.FindPathsRequest, context: Any) -> pb.FindPathsResponse:  # noqa: N802  # the proto's name
        try:
            return await run_in_dedicated_thread(partial(_find, request.paths, request.measured), _TIMEOUT_S)
        except TimeoutError as error:
            raise precondition(f"the node's file system did not respond within {_TIMEOUT_S:g} s") from error


async def examine_directories(paths: Collection[str], mounts: DirectoryMountLog) -> dict[str, PathKind | None]:
    """Return the kind of each path, and record its mount point. None means that it is unknown."""

    def classify(path: str) -> PathKind | None:
        if mounts.absent_mount(path):
            return None  # the empty mount point of a file server would look local
        mounts.record(path)
        return _kind_of(path)

    async def examine(path: str) -> PathKind | None:
        try:
            return await run_in_dedicated_thread(partial(classify, path), _TIMEOUT_S)
        except TimeoutError:
            _log.warning("directory_unresponsive", path=path)
            return None

    return dict(zip(paths, await asyncio.gather(*map(examine, paths)), strict=True))


async def find_databases(paths: Mapping[str, PathKind | None]) -> frozenset[str]:
    """Return the local directories that have a database among their first files."""

    def has_database(path: str) -> bool:
        files = find_data([SearchRoot(Path(path).resolve(), "/", 0)], _MAX_SEARCHED_FILES)
        return any(file.is_database for file in files)

    found = set()
    for path in (path for path, kind in paths.items() if kind is PathKind.LOCAL_DIRECTORY):
        try:
            if await run_in_dedicated_thread(partial(has_database, path), _TIMEOUT_S):
                found.add(path)
        except OSError as error:  # includes the timeout
            _log.warning("directory_not_searched", path=path, error=str(error))
    return frozenset(found)


def is_on_file_server(path: str, mounts: Sequence[tuple[str, str]]) -> bool:
    """Return whether a path without symlinks is on a known network file system. `mounts` is from `mount_types`."""
    kind = next((kind for point, kind in mounts if f"{path}/".startswith(f"{point.rstrip('/')}/")), "")
    return kind.removeprefix("fuse.") in NETWORK_FILE_SYSTEMS


def _find(paths: Sequence[str], measured: Sequence[str]) -> pb.FindPathsResponse:
    found = list(filter(_may_exist, paths))
    local = (path for path in found if _kind_of(path) in (PathKind.LOCAL_DIRECTORY, PathKind.LOCAL_FILE))
    large = filter(partial(_is_large, time.monotonic() + _TIMEOUT_S / 2), measured)
    return pb.FindPathsResponse(found=found, local=local, empty=filter(has_no_files, found), large=large)


def _is_large(deadline_s: float, path: str) -> bool:
    """Return whether a local directory is seen to exceed `MAX_UNNAMED_BYTES` in time. Its backup counts all files."""
    entries = walk_status(f"{path}/.", lambda *_: None) if _kind_of(path) is PathKind.LOCAL_DIRECTORY else ()
    sizes = (info.st_size for _, info in takewhile(lambda _: time.monotonic() < deadline_s, entries))
    return any(size_bytes > MAX_UNNAMED_BYTES for size_bytes in accumulate(sizes))


def _kind_of(path: str) -> PathKind | None:
    """Return None if the path cannot be examined."""
    if is_system_path(path):
        return PathKind.OTHER
    try:
        kind = _kind_if_local(path)
        mounts = mount_types(Path("/proc/self/mountinfo").read_text(errors="surrogateescape"))
    except (OSError, ValueError):
        return None
    return PathKind.OTHER if is_on_file_server(os.path.realpath(path), mounts) else kind


def _kind_if_local(path: str) -> PathKind:
    try:
        os.stat(f"{path}/.")  # noqa: PTH116  # Path drops the dot, which triggers an automount
    except NotADirectoryError:
        return PathKind.LOCAL_FILE if Path(path).is_file() else PathKind.OTHER
    return PathKind.LOCAL_DIRECTORY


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
