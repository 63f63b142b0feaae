"""Outbound streams, one to each peer. Everything here runs on the Raft thread's loop."""

from __future__ import annotations

import asyncio
import random
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, Protocol, TypeAlias

import grpc.aio
import structlog

from swarmpy.api.v1 import raft_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft.transport.handshake import check_hello, make_hello, read_hello
from swarmpy.manager.raft.transport.wire import decode_batch, encode_batch
from swarmpy.manager.raft.types import LogMetadata, Message
from swarmpy.rpc.dial import peer_channel
from swarmpy.security.identity import Identity
from swarmpy.util.aio.cancellation import raise_if_cancelled
from swarmpy.util.aio.exception_groups import unwrap_exception_group
from swarmpy.util.backoff import exponential_s
from swarmpy.util.clock import Clock

MESSAGE_OVERHEAD_BYTES = 64

STREAM_METHOD: Final = "/swarmpy.api.v1.Raft/Stream"
_log: Final = structlog.get_logger()
_Call: TypeAlias = "grpc.aio.StreamStreamCall[bytes, bytes]"


class PeerSendQueue:
    """The queue of messages to send to one peer. Use it on one event loop only.

    When the queue is full, messages with entries are dropped first, since Raft resends them.

    Args:
        max_messages: the max number of messages.
        max_bytes: their approximate max total size.
        batch_bytes: the max size of a batch, unless a single message is larger.
    """

    def __init__(
        self, *, max_messages: int = 1024, max_bytes: int = 96 * 1024 * 1024, batch_bytes: int = 128 * 1024
    ) -> None:
        self._max_messages, self._max_bytes, self._batch_bytes = max_messages, max_bytes, batch_bytes
        self._messages: deque[tuple[Message, int]] = deque()
        self._size_bytes = 0
        self._waiting: asyncio.Future[None] | None = None

    def __len__(self) -> int:
        return len(self._messages)

    def put(self, message: Message) -> bool:
        """Add a message. Return False if the queue was full and entries were dropped."""
        size_bytes = MESSAGE_OVERHEAD_BYTES + sum(len(entry.data) + MESSAGE_OVERHEAD_BYTES for entry in message.entries)
        lost = self._is_full(size_bytes)
        if lost:
            self._drop_entries()
        if not message.entries or not self._is_full(size_bytes):
            if len(self._messages) >= self._max_messages:
                self._size_bytes -= self._messages.popleft()[1]
            self._messages.append((message, size_bytes))
            self._size_bytes += size_bytes
        if self._waiting is not None and not self._waiting.done():
            self._waiting.set_result(None)
        return not lost

    async def take(self) -> list[Message]:
        """Wait for messages, and take a batch of them."""
        while not self._messages:
            self._waiting = asyncio.get_running_loop().create_future()
            await self._waiting
        batch: list[Message] = []
        size_bytes = 0
        while self._messages and (not batch or size_bytes + self._messages[0][1] <= self._batch_bytes):
            message, message_bytes = self._messages.popleft()
            batch.append(message)
            size_bytes += message_bytes
        self._size_bytes -= size_bytes
        return batch

    def clear(self) -> None:
        """Drop all queued messages."""
        self._messages.clear()
        self._size_bytes = 0

    def _is_full(self, more_bytes: int) -> bool:
        too_large = bool(self._messages) and self._size_bytes + more_bytes > self._max_bytes
        return too_large or len(self._messages) >= self._max_messages

    def _drop_entries(self) -> None:
        kept = [item for item in self._messages if not item[0].entries]
        self._messages = deque(kept)
        self._size_bytes = sum(size for _, size in kept)


@dataclass(frozen=True, slots=True)
class TransportConfig:
    """Settings for connecting to other members.

    Args:
        identity: returns this node's current key and certificate.
        feature_level: this member's feature level, advertised to peers.
        addr: this member's `host:port`, advertised to peers.
        contact_addr: the `host:port` of any one member. It is tried in case every member's stored address is outdated.
        check_peer: raises SwarmError to refuse a peer, given its hello. It is called on the Raft thread.
        hello_s: the handshake timeout.
        retry_s: the initial reconnect delay, which doubles after each failure.
        max_retry_s: the max reconnect delay.
    """

    identity: Callable[[], Identity]
    feature_level: int = 1
    addr: str = ""
    contact_addr: str = ""
    check_peer: Callable[[pb.RaftHello], None] | None = None
    hello_s: float = 3.0
    retry_s: float = 0.05
    max_retry_s: float = 1.0


class StreamListener(Protocol):
    """Callbacks for events on outbound streams, called on the Raft thread's loop."""

    def on_messages(self, messages: Sequence[Message]) -> None:
        """Response messages arrived from a member."""

    def on_dropped(self, member_id: int) -> None:
        """Messages to a member were lost."""

    def on_connected(self, member_id: int) -> None:
        """The stream to a member is up."""

    def on_disconnected(self, member_id: int) -> None:
        """The stream to a member ended."""


class OutboundPeerStream:
    """The outbound stream to one member. It reconnects with backoff until `run` is cancelled.

    Args:
        addresses: the candidate addresses, tried in turn. TLS ensures that only the right node is accepted.
        on_peer_address: called with (member id, `host:port`) for each peer address in the member's hello.
    """

    def __init__(
        self,
        local: LogMetadata,
        member_id: int,
        node_id: str,
        addresses: Sequence[str],
        network: TransportConfig,
        listener: StreamListener,
        on_peer_address: Callable[[int, str], None],
        *,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        self._local, self._member_id, self._node_id = local, member_id, node_id
        self._addresses, self._address_index, self._on_peer_address = tuple(addresses), 0, on_peer_address
        self._network, self._listener, self._clock, self._rng = network, listener, clock, rng
        self._outbox = PeerSendQueue()
        self._failures = 0
        self._backoff_timeout: asyncio.Timeout | None = None
        self.channel: grpc.aio.Channel | None = None  # while the stream is up
        self.hello: pb.RaftHello | None = None  # the peer's hello on the current stream

    @property
    def address(self) -> str:
        """The address currently being dialed."""
        return self._addresses[self._address_index % len(self._addresses)]

    def send(self, message: Message) -> bool:
        """Queue a message if the stream is up, and return whether it is."""
        if self.channel is None:
            return False
        if not self._outbox.put(message):
            self._listener.on_dropped(self._member_id)
        return True

    async def run(self) -> None:
        """Keep the stream up; never returns."""
        while True:
            try:
                await self._serve()
            except (grpc.aio.AioRpcError, asyncio.InvalidStateError, SwarmError, TimeoutError) as error:
                self._log_failure(error)
            finally:
                self._on_stream_end()
            raise_if_cancelled()
            delay_s = exponential_s(self._failures, base_s=self._network.retry_s, cap_s=self._network.max_retry_s)
            self._failures += 1
            await self._back_off(delay_s * self._rng.uniform(0.5, 1.0))

    def reconnect_now(self) -> None:
        """Cut the backoff short and reconnect now, because the member was just heard from."""
        if self._backoff_timeout is not None and not self._backoff_timeout.expired():
            self._backoff_timeout.reschedule(0.0)

    async def _back_off(self, delay_s: float) -> None:
        try:
            async with asyncio.timeout(None) as self._backoff_timeout:
                await self._clock.sleep(delay_s)
        except TimeoutError:
            self._failures = 0
        finally:
            self._backoff_timeout = None

    async def _serve(self) -> None:
        channel = peer_channel(self._network.identity(), self._node_id, self.address)
        try:
            call: _Call = channel.stream_stream(STREAM_METHOD)()
            try:
                self.hello = await self._handshake(call)
                self.channel = channel
                self._failures = 0
                self._listener.on_connected(self._member_id)
                for entry in self.hello.places:
                    self._on_peer_address(entry.member_id, entry.addr)
                await self._exchange(call)
            finally:
                call.cancel()
        finally:
            self.channel = None
            await channel.close()

    async def _handshake(self, call: _Call) -> pb.RaftHello:
        own_hello = make_hello(self._local, self._member_id, self._network.feature_level, addr=self._network.addr)
        async with asyncio.timeout(self._network.hello_s):
            await call.write(pb.RaftBatch(hello=own_hello).SerializeToString())
            first = _require_data(await call.read())
        hello = read_hello(first)
        check_hello(hello, self._local)
        if self._network.check_peer is not None:
            self._network.check_peer(hello)
        _log.info("raft_peer_connected", member=self._member_id, address=self.address, version=hello.version)
        return hello

    async def _exchange(self, call: _Call) -> None:
        with unwrap_exception_group():
            async with asyncio.TaskGroup() as group:
                sender = group.create_task(self._send(call))
                try:
                    await self._read(call)
                finally:
                    sender.cancel()

    async def _send(self, call: _Call) -> None:
        while True:
            await call.write(encode_batch(await self._outbox.take()))

    async def _read(self, call: _Call) -> None:
        while True:
            self._listener.on_messages(decode_batch(_require_data(await call.read())))

    def _on_stream_end(self) -> None:
        self._outbox.clear()
        if self.hello is None:
            self._address_index += 1
        else:
            self.hello = None
            self._listener.on_disconnected(self._member_id)

    def _log_failure(self, error: Exception) -> None:
        """Log why a member is unreachable, once per outage."""
        reason = error.details() if isinstance(error, grpc.aio.AioRpcError) else str(error) or "timed out"
        if self._failures == 0:
            _log.warning("raft_peer_lost", member=self._member_id, address=self.address, reason=reason)


def _require_data(data: object) -> bytes:
    if not isinstance(data, bytes):
        raise SwarmError(Code.UNAVAILABLE, "the other manager ended the stream: it is stopping")
    return data
