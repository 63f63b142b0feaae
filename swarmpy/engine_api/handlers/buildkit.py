"""BuildKit endpoints: build requests, and the sessions through which builds call back to the client.

buildx and Compose use gRPC over a hijacked connection (`control`); `docker build` without buildx uses `POST /build`.
"""

from __future__ import annotations

import base64
import os
from collections.abc import Iterable
from functools import partial
from typing import Final

from aiohttp import web

from swarmpy.docker_json.build_request import SESSION_REMOTE, parse_build_query
from swarmpy.docker_json.solve_request import BuildInputs
from swarmpy.engine_api.call import JSON, ApiCall, empty_response
from swarmpy.engine_api.errors import ApiError
from swarmpy.engine_api.hijack import HijackedConnection
from swarmpy.engine_api.progress import Document, ProgressQueue, stream_progress
from swarmpy.errors import Code, SwarmError
from swarmpy.image_build.buildkit import tunnel
from swarmpy.image_build.buildkit.api.control_pb2 import StatusResponse
from swarmpy.image_build.buildkit.control import SESSION_HEADER
from swarmpy.util.ids import new_id

_PROTOCOL: Final = "h2c"


async def control(call: ApiCall) -> web.StreamResponse:
    """Serve BuildKit's gRPC control API over a hijacked connection."""
    connection = await _hijack(call)
    await tunnel.serve(connection, call.engine.buildkit.server())
    return await connection.close()


async def session(call: ApiCall) -> web.StreamResponse:
    """Open a session through which builds fetch the client's files; it lasts until the client disconnects."""
    name = call.request.headers.get(SESSION_HEADER, "")
    if not name:
        raise ApiError(400, f"missing header {SESSION_HEADER}, which identifies the session")
    connection = await _hijack(call)
    await tunnel.run_client(connection, partial(call.engine.buildkit.sessions.register, name))
    return await connection.close()


async def build(call: ApiCall) -> web.StreamResponse:
    """Build an image from the files of a client session, streaming BuildKit status updates as progress messages."""
    query = call.request.query
    if call.query("session"):  # wait first: a client that gets an error while opening its session hangs
        await call.engine.buildkit.sessions.find(call.query("session"))
    if call.query("remote") != SESSION_REMOTE:
        raise SwarmError(
            Code.NOT_SUPPORTED, "the build context must be a directory: to build from an archive, set DOCKER_BUILDKIT=0"
        )
    options = parse_build_query(lambda key: query.getall(key, []), call.query_bool)
    source = BuildInputs.default(call.query("session"))

    async def work(messages: ProgressQueue) -> Iterable[Document]:
        async def on_status(status: StatusResponse) -> None:
            if not options.quiet:
                data = base64.b64encode(status.SerializeToString()).decode()
                await messages.put({"id": "moby.buildkit.trace", "aux": data})

        image_id = await call.engine.buildkit.builder.build(
            call.query("buildid") or new_id(os.urandom), options, source, on_status
        )
        if options.quiet:
            return ({"stream": f"{image_id}\n"},)
        return ({"id": "moby.image.id", "aux": {"ID": image_id}},) if image_id else ()

    return await call.send(stream_progress(work), JSON)


async def cancel(call: ApiCall) -> web.Response:
    """Cancel a running build."""
    call.engine.buildkit.builder.cancel(call.query("id"))
    return empty_response(200)


async def _hijack(call: ApiCall) -> HijackedConnection:
    if call.request.headers.get("Upgrade", "") != _PROTOCOL:
        raise ApiError(400, f"this endpoint requires a protocol upgrade: send the header Upgrade: {_PROTOCOL}")
    return await HijackedConnection.open(call.request, "application/grpc")
