"""The mutual TLS server from which other nodes fetch the blobs of uploaded images, and volumes that are being moved."""

from __future__ import annotations

from collections.abc import AsyncIterator, Awaitable, Callable, Container
from contextlib import asynccontextmanager
from typing import Any, Final

import grpc.aio
import structlog

from swarmpy.api.v1 import swarm_images_pb2 as pb
from swarmpy.api.v1 import swarm_images_pb2_grpc
from swarmpy.errors import Code, SwarmError
from swarmpy.rpc.dial import SPARE_DESCRIPTORS, server_options
from swarmpy.rpc.server import AuthAndErrorInterceptor, serving
from swarmpy.rpc.tls import live_server_credentials
from swarmpy.security.identity import Identity
from swarmpy.security.names import from_alternative_names
from swarmpy.util.addresses import TASK_PORTS, Address
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.manager_connection import CALL_DEADLINE_S, ManagerConnection
from swarmpy.worker.volume.peers import REQUEST_BYTES, VolumePeerServicer

PORTS: Final = TASK_PORTS[:-101:-1]
"""The ports that this server tries, in order: the last 100 task ports, which firewalls already allow between nodes."""
MAX_CONNECTIONS: Final = 512
MAX_REQUEST_BYTES: Final = REQUEST_BYTES + 4096

_log: Final = structlog.get_logger()


class ImagePeerServicer(swarm_images_pb2_grpc.ImagePeerServicer):
    """Sends image blobs to the nodes that the leader allows to read them. A blob found to be damaged is deleted.

    `report` tells the leader which blobs this node has.
    """

    def __init__(
        self,
        client: ContainerdConnection,
        managers: ManagerConnection,
        cluster_id: str,
        report: Callable[[], Awaitable[None]],
    ) -> None:
        self._report = report
        self._client, self._managers, self._cluster_id = client, managers, cluster_id

    async def ReadBlob(self, request: pb.ReadBlobRequest, context: Any) -> None:  # type: ignore[override]  # noqa: N802  # gRPC's name; a coroutine handler
        reader = from_alternative_names(context.auth_context().get("x509_subject_alternative_name", ()))
        if reader is None or reader.cluster_id != self._cluster_id:
            raise SwarmError(Code.PERMISSION_DENIED, "only the nodes of this swarm may read its images")
        query = pb.AuthorizeReadRequest(image_id=request.image_id, reader_node_id=reader.node_id, digest=request.digest)

        async def authorize(channel: grpc.aio.Channel) -> None:
            await swarm_images_pb2_grpc.ImageDirectoryStub(channel).AuthorizeRead(query, timeout=CALL_DEADLINE_S)

        await self._managers.request(authorize)
        content = self._client.content
        chunks = (
            content.read(request.digest, request.offset) if request.offset else content.read_verified(request.digest)
        )
        try:
            async for data in chunks:
                await context.write(pb.BlobChunk(data=data))
        except SwarmError as error:
            if error.code is not Code.CORRUPT:
                raise
            # The stream ends normally, because the reading node checks the digest itself and then tries another node.
            _log.error("swarm_image_blob_damaged", image=request.image_id, digest=request.digest)
            await content.delete(request.digest)
            await self._report()  # the leader then arranges a new copy of the deleted blob


@asynccontextmanager
async def serve_peers(
    servicer: ImagePeerServicer,
    volumes: VolumePeerServicer,
    identity: Callable[[], Identity],
    host: str,
    taken: Container[int],
) -> AsyncIterator[int]:
    """Serve blobs and volumes to other nodes during the block. Yield the server's port, or 0 if no port is free.

    Args:
        taken: the ports of running tasks, which the kernel forwards without a socket.
    """
    options = dict(server_options(MAX_CONNECTIONS + SPARE_DESCRIPTORS))
    options["grpc.max_receive_message_length"] = MAX_REQUEST_BYTES
    server = grpc.aio.server(interceptors=(AuthAndErrorInterceptor(),), options=tuple(options.items()))
    swarm_images_pb2_grpc.add_ImagePeerServicer_to_server(servicer, server)
    server.add_generic_rpc_handlers((volumes,))
    port = next((port for port in PORTS if port not in taken and _listen(server, Address(host, port), identity)), 0)
    if not port:
        _log.warning("swarm_images_not_served", reason=f"cannot listen on {host}, ports {PORTS[-1]} to {PORTS[0]}")
    async with serving(server, 0.0):
        with volumes.reachable_at(str(Address(host, port)) if port else ""):
            yield port


def _listen(server: grpc.aio.Server, address: Address, identity: Callable[[], Identity]) -> bool:
    try:
        server.add_secure_port(str(address), live_server_credentials(identity))
    except RuntimeError:
        return False
    return True
