"""The direct connection between the two nodes of a move, which spares the leader from relaying rsync's stream.

The leader still opens and ends every pass, and relays everything but that stream:

    leader -> sender     `begin` names the receiver's node
    sender -> receiver   `header` has an offer: the sender's address, and a random id for this pass
    receiver -> sender   connects over mutual TLS, and presents the id
    receiver -> sender   `is_direct`, through the leader. If it cannot connect, it sends rsync's stream that way instead

An offer is valid for one connection from that node, and the connection is closed when the leader's call ends.

The connection has one gRPC call, whose messages are plain bytes, because protobuf would copy each byte five more times.
The first request is the id. An empty response accepts it, and a second empty response follows the end of the stream.
"""

from __future__ import annotations

import asyncio
import os
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass, field
from typing import Any, Final, TypeAlias

import grpc
import grpc.aio
import structlog

from swarmpy.api.v1 import transfers_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.model.states import NodeRole
from swarmpy.rpc.dial import peer_channel
from swarmpy.rpc.policy import PACKAGE
from swarmpy.rpc.status import to_error
from swarmpy.security.identity import Identity
from swarmpy.security.names import from_alternative_names
from swarmpy.util.aio.cancellation import race
from swarmpy.worker.volume.programs import Sink

RunSender: TypeAlias = Callable[[AsyncIterator[bytes], Sink], Awaitable[None]]
"""Runs the sending rsync, given its input and its output."""

METHOD: Final = f"{PACKAGE}VolumePeer/ReadVolume"
REQUEST_BYTES: Final = 60 * 1024
"""The maximum data in one message from the receiving node, because the sender's gRPC server limits request sizes."""
_PASS_ID_BYTES: Final = 16
_MAX_REMEMBERED_TRANSFERS: Final = 64

_log: Final = structlog.get_logger()


@dataclass(frozen=True, slots=True)
class _OfferedPass:
    receiver: tuple[str, str]
    """The ids of the cluster and of the node that may connect."""
    run_sender: RunSender
    ended: asyncio.Event = field(default_factory=asyncio.Event)


class VolumePeerServicer(grpc.GenericRpcHandler):
    """The gRPC handler that sends a volume straight to the node it is moving to, bypassing the leader.

    `identity` returns this node's identity, or None while the node is in no swarm.
    """

    def __init__(self, identity: Callable[[], Identity | None]) -> None:
        self._identity = identity
        self._address = ""
        self._passes: dict[bytes, _OfferedPass] = {}

    @contextmanager
    def reachable_at(self, address: str) -> Iterator[None]:
        """During the block, offer receivers a direct connection to `address`. An empty address disables the offers."""
        self._address = address
        try:
            yield
        finally:
            self._address = ""

    @contextmanager
    def offer(self, receiver_node_id: str, run_sender: RunSender) -> Iterator[pb.DirectOffer | None]:
        """Yield an offer that lets the receiving node connect directly during the block.

        Yield None if this node cannot accept connections.
        """
        if not (self._address and (identity := self._identity())):
            yield None
            return
        pass_id, is_manager = os.urandom(_PASS_ID_BYTES), identity.role is NodeRole.MANAGER
        self._passes[pass_id] = offered = _OfferedPass((identity.cluster_id, receiver_node_id), run_sender)
        try:
            yield pb.DirectOffer(
                pass_id=pass_id, node_id=identity.node_id, is_manager=is_manager, address=self._address
            )
        finally:
            self._passes.pop(pass_id, None)
            offered.ended.set()

    def service(self, details: grpc.HandlerCallDetails) -> grpc.RpcMethodHandler[Any, Any] | None:
        return grpc.stream_stream_rpc_method_handler(self._serve) if details.method == METHOD else None

    async def _serve(self, requests: AsyncIterator[bytes], context: Any) -> None:
        offered = self._claim(await anext(requests, b""), context)
        received = asyncio.Queue[bytes](1)

        async def receive() -> None:
            async for request in requests:
                await received.put(request)

        async def chunks() -> AsyncIterator[bytes]:
            while True:
                yield await received.get()

        async def send() -> None:
            await context.write(b"")
            await offered.run_sender(chunks(), context.write)
            await context.write(b"")
            # Let the receiver end the call. If it wrote to a call that had already ended, it would lose rsync's last
            # messages.
            while True:
                await received.get()

        await race(offered.ended.wait(), receive(), send())

    def _claim(self, pass_id: bytes, context: Any) -> _OfferedPass:
        """Remove and return the offer for `pass_id`. Raises PERMISSION_DENIED unless it was made to the caller."""
        caller = from_alternative_names(context.auth_context().get("x509_subject_alternative_name", ()))
        offered = self._passes.get(pass_id)
        if caller is None or offered is None or (caller.cluster_id, caller.node_id) != offered.receiver:
            raise SwarmError(
                Code.PERMISSION_DENIED,
                "only the destination node of a volume move may read the volume, and only during the move",
            )
        _log.info("volume_sent_directly", node=caller.node_id)
        return self._passes.pop(pass_id)


class DirectStream:
    """The receiving node's direct connection to the sender of a volume, which carries rsync's data.

    If the connection fails, the methods raise the error that `on_failure` returns.
    """

    def __init__(self, call: Any, on_failure: Callable[[str], SwarmError]) -> None:
        self._call, self._on_failure = call, on_failure

    async def open(self, pass_id: bytes) -> None:
        """Wait until the sender has accepted. The channel's timeouts end the wait for a node that does not respond."""
        await self._write(pass_id)
        await self._read()

    async def chunks(self) -> AsyncIterator[bytes]:
        while chunk := await self._read():
            yield chunk

    async def write(self, data: bytes) -> None:
        for start in range(0, len(data), REQUEST_BYTES):
            await self._write(data[start : start + REQUEST_BYTES])

    async def _write(self, request: bytes) -> None:
        try:
            await self._call.write(request)
        except (grpc.RpcError, asyncio.InvalidStateError) as error:
            raise self._on_failure(await self._call.details() or "the call has ended") from error

    async def _read(self) -> bytes:
        try:
            response = await self._call.read()
        except grpc.RpcError as error:
            raise self._on_failure(to_error(error).message) from error
        if not isinstance(response, bytes):  # the end of the call
            raise self._on_failure("the old node has ended the pass")
        return response


class SenderDialer:
    """The receiving node's end of a direct volume move. `identity` returns None while this node is in no swarm.

    After a direct connection has failed, the leader relays the rest of that transfer. Later rsync passes, which may run
    while the tasks are stopped, then lose no time on a blocked port. A path that drops only large packets also cannot
    fail every attempt.
    """

    def __init__(self, identity: Callable[[], Identity | None]) -> None:
        self._identity = identity
        self._relayed_transfers = deque[str](maxlen=_MAX_REMEMBERED_TRANSFERS)

    @asynccontextmanager
    async def connect(self, transfer_id: str, offer: pb.DirectOffer) -> AsyncIterator[DirectStream | None]:
        """Yield a connection to the sender, or None if the leader has to relay this pass."""
        if not offer.pass_id or transfer_id in self._relayed_transfers or (identity := self._identity()) is None:
            yield None
            return

        def on_failure(cause: str) -> SwarmError:
            if transfer_id not in self._relayed_transfers:
                self._relayed_transfers.append(transfer_id)
                _log.info("volume_relayed_by_leader", transfer=transfer_id, address=offer.address, reason=cause)
            return SwarmError(Code.UNAVAILABLE, f"lost the connection to the old node at {offer.address}: {cause}")

        role = NodeRole.MANAGER if offer.is_manager else NodeRole.WORKER
        async with peer_channel(identity, offer.node_id, offer.address, role) as channel:  # closing it ends the call
            stream = DirectStream(channel.stream_stream(METHOD)(), on_failure)
            try:
                await stream.open(offer.pass_id)
            except SwarmError:  # `on_failure` has logged it
                yield None
            else:
                yield stream
