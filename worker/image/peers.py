"""Other nodes as the source of a swarm image, in place of a registry."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import AsyncExitStack, aclosing, asynccontextmanager
from typing import Any, Final

import grpc
import grpc.aio

from swarmpy.api.v1 import swarm_images_pb2 as pb
from swarmpy.api.v1 import swarm_images_pb2_grpc
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.model.states import NodeRole
from swarmpy.registry.manifests import MAX_MANIFEST_BYTES, Descriptor, digest_of, media_type_of
from swarmpy.registry.reference import Reference
from swarmpy.rpc.dial import peer_channel
from swarmpy.rpc.status import to_error
from swarmpy.security.identity import Identity
from swarmpy.worker.containerd.client import ContainerdConnection
from swarmpy.worker.manager_connection import CALL_DEADLINE_S, ManagerConnection

IDLE_TIMEOUT_S: Final = 30.0
_MAX_REPORTED_FAILURES: Final = 3


class ImagePeers:
    """Finds the nodes that have an image which was uploaded to the swarm.

    `identity` returns this node's identity, or None while the node is in no swarm.
    """

    def __init__(
        self, client: ContainerdConnection, managers: ManagerConnection, identity: Callable[[], Identity | None]
    ) -> None:
        self._client, self._managers, self._identity = client, managers, identity
        self._unreachable_nodes: frozenset[str] = frozenset()

    def set_unreachable_nodes(self, node_ids: frozenset[str]) -> None:
        """Make downloads try these nodes last. A download in progress does so from its next blob on."""
        self._unreachable_nodes = node_ids

    @asynccontextmanager
    async def open(self, image_id: str) -> AsyncIterator[PeerReader]:
        """Yield a reader that fetches an image from other nodes.

        Raises PERMISSION_DENIED unless the leader allows this node to fetch the image.
        """
        if (identity := self._identity()) is None:
            raise precondition(f"{image_id} is a swarm image, and this node is not in a swarm")

        async def locate(channel: grpc.aio.Channel) -> Any:
            stub = swarm_images_pb2_grpc.ImageDirectoryStub(channel)
            return await stub.LocateImage(pb.LocateImageRequest(image_id=image_id), timeout=CALL_DEADLINE_S)

        location = await self._managers.request(locate)
        async with AsyncExitStack() as stack:
            stubs: dict[str, Any] = {}

            def connect(source: pb.ImageSource) -> Any:
                if source.node_id not in stubs:
                    role = NodeRole.MANAGER if source.is_manager else NodeRole.WORKER
                    channel = peer_channel(identity, source.node_id, source.address, role)
                    stack.push_async_callback(channel.close)
                    stubs[source.node_id] = swarm_images_pb2_grpc.ImagePeerStub(channel)
                return stubs[source.node_id]

            yield PeerReader(self._client, image_id, location, connect, lambda: self._unreachable_nodes)


class PeerReader:
    """An `ImageSource` that reads from other nodes, trying one after another.

    The nodes in `unreachable()` are tried last. `connect` returns the gRPC stub for a node.
    """

    def __init__(
        self,
        client: ContainerdConnection,
        image_id: str,
        location: pb.ImageLocation,
        connect: Callable[[pb.ImageSource], Any],
        unreachable: Callable[[], frozenset[str]],
    ) -> None:
        self._client, self._image_id, self._location, self._connect = client, image_id, location, connect
        self._unreachable = unreachable
        self._failures: dict[str, str] = {}
        """Why each node is no longer tried, by its id."""
        self._is_unreachable = False
        self._last_sender: dict[str, pb.ImageSource] = {}

    async def manifest(self, name: Reference) -> tuple[Descriptor, bytes]:
        raw = await self.blob_bytes(name, Descriptor("", name.digest, MAX_MANIFEST_BYTES))
        return Descriptor(media_type_of(raw, "", self._image_id), name.digest, len(raw)), raw

    async def blob_bytes(self, name: Reference, wanted: Descriptor) -> bytes:
        if await self._client.content.exists(wanted.digest):
            return await self._client.content.read_all(wanted.digest)
        while True:
            async with aclosing(self.blob(name, wanted)) as chunks:
                raw = b"".join([chunk async for chunk in chunks])
            if digest_of(raw) == wanted.digest:
                return raw
            self.skip_corrupt_source(name, wanted)

    async def blob(
        self, name: Reference, wanted: Descriptor, offset: int = 0, *, verify: bool = False
    ) -> AsyncGenerator[bytes, None]:
        """Yield a blob from `offset` on, trying the next node if one fails. The caller verifies the digest."""
        for source in sorted(self._location.sources, key=lambda peer: peer.node_id in self._unreachable()):
            if source.node_id in self._failures:
                continue
            self._last_sender[wanted.digest] = source
            call = self._connect(source).ReadBlob(
                pb.ReadBlobRequest(image_id=self._image_id, digest=wanted.digest, offset=offset)
            )
            try:
                while (chunk := await asyncio.wait_for(call.read(), IDLE_TIMEOUT_S)) is not grpc.aio.EOF:
                    offset += len(chunk.data)
                    if offset > wanted.size:
                        raise SwarmError(
                            Code.CORRUPT,
                            f"node {source.name} sent more than the expected {wanted.size} bytes of {wanted.digest}",
                        )
                    yield chunk.data
                return
            except TimeoutError:
                self._failures[source.node_id] = f"{source.name} sent nothing for {IDLE_TIMEOUT_S:g} s"
            except grpc.RpcError as failure:
                # A node that lacks this blob may still have others.
                if (error := to_error(failure)).code is not Code.NOT_FOUND:
                    self._failures[source.node_id] = f"{source.name} at {source.address}: {error.message}"
                    self._is_unreachable |= error.code is Code.UNAVAILABLE
            finally:
                call.cancel()
        raise self._unavailable_error()

    def skip_corrupt_source(self, name: Reference, blob: Descriptor) -> bool:
        source = self._last_sender.pop(blob.digest, None)
        if source is not None:
            self._failures[source.node_id] = f"{source.name} has a damaged copy of {blob.digest}"
        return source is not None

    def _unavailable_error(self) -> SwarmError:
        down, reasons = self._location.down_holders, list(self._failures.values())[:_MAX_REPORTED_FAILURES]
        if down:
            reasons.insert(
                0, f"its holder {down[0]} is down" if len(down) == 1 else f"its holders {', '.join(down)} are down"
            )
        fix = "check that nodes can reach those addresses" if self._is_unreachable else "bring a holder back"
        problem = "; ".join(reasons) or "no node holds it"
        return SwarmError(Code.UNAVAILABLE, f"cannot fetch the image: {problem}; {fix}, or upload the image again")
