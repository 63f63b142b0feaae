"""Endpoints that copy files to and from containers as tar archives."""

from __future__ import annotations

import base64
import json
import stat as modes
from typing import Final

from aiohttp import web

from swarmpy.client.containers import FileStat
from swarmpy.docker_json.timestamps import format_timestamp_or_zero
from swarmpy.engine_api.call import TAR, ApiCall, empty_response
from swarmpy.engine_api.errors import ApiError
from swarmpy.errors import SwarmError
from swarmpy.reasons import Reason
from swarmpy.util.archive.compression import decompress_stream

STAT_HEADER: Final = "X-Docker-Container-Path-Stat"
_GO_DIRECTORY: Final = 1 << 31
_GO_LINK: Final = 1 << 27
_GO_BITS: Final = ((modes.S_ISUID, 1 << 23), (modes.S_ISGID, 1 << 22), (modes.S_ISVTX, 1 << 20))


async def stat(call: ApiCall) -> web.Response:
    return web.Response(headers={STAT_HEADER: await _stat_header(call)})


def _path(call: ApiCall) -> str:
    path = call.query("path")
    if not path:
        raise ApiError(400, "bad parameter: path cannot be empty")
    if "\0" in path:
        raise ApiError(400, "bad parameter: path cannot contain a NUL character")
    return path


async def _stat_header(call: ApiCall) -> str:
    """Return the metadata of the requested path as base64-encoded JSON, for Docker's path stat header."""
    path = _path(call)
    try:
        found = await call.client.containers.stat(await call.path_container(), path)
    except SwarmError as error:
        if error.reason is Reason.FILE_NOT_FOUND:
            raise ApiError(404, f"Could not find the file {path} in container {call.path_param('id')}") from error
        raise
    return base64.b64encode(json.dumps(_document(found)).encode()).decode()


def _document(found: FileStat) -> dict[str, object]:
    mode = found.mode & 0o777
    mode |= _GO_DIRECTORY if found.directory else 0
    mode |= _GO_LINK if found.link_target else 0
    mode |= sum(go for bit, go in _GO_BITS if found.mode & bit)
    return {
        "name": found.name,
        "size": found.size_bytes,
        "mode": mode,
        "mtime": format_timestamp_or_zero(found.modified_at),
        "linkTarget": found.link_target,
    }


async def get_archive(call: ApiCall) -> web.StreamResponse:
    """Send the files at a container path as a tar archive, with the path's metadata in a response header."""
    headers = {STAT_HEADER: await _stat_header(call)}
    return await call.send(
        call.client.containers.copy_out(await call.path_container(), call.query("path")), TAR, headers
    )


async def export(call: ApiCall) -> web.StreamResponse:
    """Send a container's whole file system as a tar archive."""
    return await call.send(call.client.containers.copy_out(await call.path_container(), ""), TAR)


async def put_archive(call: ApiCall) -> web.Response:
    """Extract a tar archive into a container.

    The files keep the owners that the archive gives them. With `copyUIDGID`, the container's user owns them instead.
    """
    path = _path(call)
    chunks = decompress_stream(call.request.content.iter_chunked(256 * 1024))
    replace, as_user = not call.query_bool("noOverwriteDirNonDir"), call.query_bool("copyUIDGID")
    container = await call.path_container()
    await call.client.containers.copy_in(container, path, chunks, owners=True, replace=replace, as_user=as_user)
    return empty_response(200)
