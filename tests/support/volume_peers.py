"""The port on which the old node of a move accepts the new node's connection."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import grpc.aio

from swarmpy.rpc.server import AuthAndErrorInterceptor, serving
from swarmpy.rpc.tls import live_server_credentials
from swarmpy.security.identity import Identity
from swarmpy.worker.holder.server import MAX_REQUEST_BYTES
from swarmpy.worker.volume.peers import VolumePeerServicer


@asynccontextmanager
async def serve_volume_peer(identity: Identity) -> AsyncIterator[VolumePeerServicer]:
    servicer, options = VolumePeerServicer(lambda: identity), [("grpc.max_receive_message_length", MAX_REQUEST_BYTES)]
    server = grpc.aio.server(handlers=(servicer,), interceptors=(AuthAndErrorInterceptor(),), options=options)
    port = server.add_secure_port("127.0.0.1:0", live_server_credentials(lambda: identity))
    async with serving(server, 0):
        with servicer.reachable_at(f"127.0.0.1:{port}"):
            yield servicer
