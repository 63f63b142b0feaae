"""The server side of peer streams, which runs on the manager's gRPC server and therefore on the main loop.

It only authenticates the caller. Batches are passed undecoded to the Raft thread, and its responses are sent back.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from typing import Any, Final, Protocol

import grpc
import grpc.aio

from swarmpy.api.v1 import raft_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft.transport.handshake import check_hello, make_hello, read_hello
from swarmpy.manager.raft.transport.inbound import InboundPeerStream
from swarmpy.manager.raft.transport.snapshots import SnapshotSink, receive
from swarmpy.manager.raft.types import LogMetadata, Message
from swarmpy.security.names import CertificateSubject

SERVICE: Final = "swarmpy.api.v1.Raft"
HELLO_TIMEOUT_S: Final = 5.0


class LocalRaftMember(Protocol):
    """The servicer's interface to the local Raft member, implemented by `InboundPeerHandler`."""

    @property
    def metadata(self) -> LogMetadata: ...

    def admit(self, hello: pb.RaftHello, name: CertificateSubject) -> bool:
        """Return whether the caller is a known member rather than a new one. Raises SwarmError if it is refused."""

    def addresses(self) -> Mapping[int, str]:
        """Return the known `host:port` of each member, by id."""

    def opened(self, inbound: InboundPeerStream) -> None:
        """Register a member's new stream, which replaces any earlier one."""

    def arrived(self, inbound: InboundPeerStream, data: bytes) -> None:
        """Pass on an encoded batch that was received on a stream."""

    def closed(self, inbound: InboundPeerStream) -> None:
        """Unregister a stream that has ended."""

    def receive_snapshot(self, message: Message) -> AbstractAsyncContextManager[SnapshotSink | None]:
        """Provide a sink for an incoming snapshot, or None if it is not needed. On exit, pass `message` to the core."""


class RaftServicer:
    """Serves the `Raft` gRPC service for one member.

    Args:
        peer: returns the node name in a call's client certificate.
        feature_level, addr: this member's feature level and `host:port`, which are advertised to peers.
        check_peer: raises SwarmError to refuse an authenticated member, given its hello.
    """

    def __init__(
        self,
        member: LocalRaftMember,
        peer: Callable[[Any], CertificateSubject],
        *,
        feature_level: int = 1,
        addr: str = "",
        check_peer: Callable[[pb.RaftHello], None] | None = None,
    ) -> None:
        self._member, self._peer, self._feature_level, self._addr = member, peer, feature_level, addr
        self._check_peer = check_peer

    def add_to(self, server: grpc.aio.Server) -> None:
        """Register the service; batches stay bytes, so that the main loop does not decode them."""
        handlers = {
            "Stream": grpc.stream_stream_rpc_method_handler(self.stream),
            "InstallSnapshot": grpc.stream_stream_rpc_method_handler(
                self.install_snapshot,
                request_deserializer=pb.SnapshotChunk.FromString,
                response_serializer=pb.InstallSnapshotResponse.SerializeToString,
            ),
        }
        server.add_generic_rpc_handlers((grpc.method_handlers_generic_handler(SERVICE, handlers),))

    async def stream(self, requests: AsyncIterator[bytes], context: Any) -> None:
        """Serve one member's stream until either side ends it."""
        hello = read_hello(await _read_first(requests))
        if not self._admit(hello, context):
            requests = self._while_admitted(requests, hello, context)
        addresses = {
            member_id: addr for member_id, addr in self._member.addresses().items() if member_id != hello.member_id
        }
        response = make_hello(
            self._member.metadata, hello.member_id, self._feature_level, addr=self._addr, member_addresses=addresses
        )
        await context.write(pb.RaftBatch(hello=response).SerializeToString())
        inbound = InboundPeerStream(hello.member_id, hello.addr)
        self._member.opened(inbound)
        try:
            async with asyncio.TaskGroup() as group:
                tasks = [
                    group.create_task(self._read(inbound, requests)),
                    group.create_task(self._write_responses(inbound, context)),
                ]
                await inbound.ended
                for task in tasks:
                    task.cancel()
        finally:
            self._member.closed(inbound)

    async def install_snapshot(self, requests: AsyncIterator[pb.SnapshotChunk], context: Any) -> None:
        """Store a snapshot from the leader and pass it to the core."""
        await receive(requests, context.write, self._member.receive_snapshot, lambda hello: self._admit(hello, context))

    def _admit(self, hello: pb.RaftHello, context: Any) -> bool:
        check_hello(hello, self._member.metadata)
        is_known = self._member.admit(hello, self._peer(context))
        if self._check_peer is not None:
            self._check_peer(hello)
        return is_known

    async def _while_admitted(
        self, requests: AsyncIterator[bytes], hello: pb.RaftHello, context: Any
    ) -> AsyncIterator[bytes]:
        """Yield the message batches of a member that this manager does not know yet.

        A manager that is in contact with a leader accepts no other unknown member. A leader may appear at any time, so
        the caller is checked again for each batch until it is known. The stream ends if the check fails.
        """
        is_known = False
        async for data in requests:
            try:
                is_known = is_known or self._admit(hello, context)
            except SwarmError:
                return  # the caller reconnects, and gets the error in the new handshake
            yield data

    async def _read(self, inbound: InboundPeerStream, requests: AsyncIterator[bytes]) -> None:
        async for data in requests:
            self._member.arrived(inbound, data)
            await inbound.wait_for_capacity(len(data))
        inbound.end()

    async def _write_responses(self, inbound: InboundPeerStream, context: Any) -> None:
        while True:
            await context.write(await inbound.next_response())


async def _read_first(requests: AsyncIterator[bytes]) -> bytes:
    try:
        async with asyncio.timeout(HELLO_TIMEOUT_S):
            return await anext(requests)
    except (TimeoutError, StopAsyncIteration):
        raise SwarmError(Code.DEADLINE_EXCEEDED, "a manager opened a stream but did not send a hello") from None
