"""Routing of Raft messages: requests go on the outbound stream to a peer, responses on its inbound stream."""

from __future__ import annotations

import random
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping, Sequence
from concurrent.futures import Executor
from contextlib import aclosing
from typing import Any, Final, Protocol

import grpc.aio
import structlog

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft import files
from swarmpy.manager.raft.api import RaftPeer
from swarmpy.manager.raft.log.errors import LogFailedError
from swarmpy.manager.raft.log.snapshot_file import SnapshotReader
from swarmpy.manager.raft.thread_queue import ThreadQueue
from swarmpy.manager.raft.transport import snapshots
from swarmpy.manager.raft.transport.handshake import make_hello
from swarmpy.manager.raft.transport.inbound import InboundPeerStream
from swarmpy.manager.raft.transport.outbound import OutboundPeerStream, StreamListener, TransportConfig
from swarmpy.manager.raft.transport.wire import decode_batch, encode_batch
from swarmpy.manager.raft.types import RESPONSES, LogMetadata, Message
from swarmpy.util.clock import Clock

_log: Final = structlog.get_logger()
QueuedResponse = tuple[InboundPeerStream, bytes | None]  # None is a flow control wake-up for the stream's reader
SNAPSHOT_RETRY_S: Final = 1.0


class RouterListener(StreamListener, Protocol):
    """The callbacks of the `PeerRouter`, called on the Raft thread's loop."""

    def snapshot_sent(self, member_id: int, *, ok: bool) -> None:
        """A snapshot's transfer ended."""


class PeerRouter:
    """Manages the Raft thread's streams to and from all peers, and routes messages over them.

    Args:
        network: the connection settings; None for a member that runs alone.
        responses: the queue to the main loop, which serves the inbound streams.
        spawn: runs a coroutine as a task on the Raft thread, and returns a function that cancels it.
        file_thread: the executor that reads snapshot files.
    """

    def __init__(
        self,
        local: LogMetadata,
        network: TransportConfig | None,
        listener: RouterListener,
        responses: ThreadQueue[QueuedResponse],
        *,
        spawn: Callable[[Coroutine[Any, Any, None]], Callable[[], object]],
        file_thread: Executor,
        clock: Clock,
        rng: random.Random,
    ) -> None:
        self._local, self._network, self._listener, self._responses = local, network, listener, responses
        self._spawn, self._files, self._clock, self._rng = spawn, file_thread, clock, rng
        self._links: dict[int, tuple[RaftPeer, OutboundPeerStream, Callable[[], object]]] = {}
        self._advertised: dict[int, str] = {}  # addresses that members advertised when they last connected
        self._reported: dict[int, str] = {}  # addresses reported by other members; possibly stale
        self._inbound: dict[int, InboundPeerStream] = {}
        self._ignored: set[InboundPeerStream] = set()  # streams that were opened by a possible clone

    def set_peers(self, peers: Mapping[int, RaftPeer]) -> None:
        """Connect to new and moved peers, and disconnect from removed ones."""
        if self._network is None:
            return
        for member_id, (peer, _, cancel) in list(self._links.items()):
            if peers.get(member_id) != peer:
                cancel()
                del self._links[member_id]
            if member_id not in peers:
                self._advertised.pop(member_id, None)
                self._reported.pop(member_id, None)
        for member_id, peer in sorted(peers.items()):
            if member_id not in self._links and member_id != self._local.member_id:
                self._dial(member_id, peer)

    def _dial(self, member_id: int, peer: RaftPeer) -> None:
        assert self._network is not None, "dialing requires a network"
        known = (self._reported.get(member_id), self._advertised.get(member_id, self._network.contact_addr), peer.addr)
        addresses = dict.fromkeys(addr for addr in known if addr)
        link = OutboundPeerStream(
            self._local,
            member_id,
            peer.node_id,
            tuple(addresses),
            self._network,
            self._listener,
            self.set_reported_address,
            clock=self._clock,
            rng=self._rng,
        )
        self._links[member_id] = (peer, link, self._spawn(link.run()))

    def _set_advertised_address(self, member_id: int, addr: str) -> None:
        """Record the address that a member itself advertised, and reconnect there if the address has changed."""
        self._advertised[member_id] = addr
        self._reported.pop(member_id, None)
        if self._links[member_id][1].address == addr:
            self._links[member_id][1].reconnect_now()
        else:
            self._redial(member_id, addr)

    def set_reported_address(self, member_id: int, addr: str) -> None:
        """Record a member's address as reported by another member.

        The address is used only while there is no stream to or from `member_id`. It may be stale, so it is tried in
        turn with the known addresses.
        """
        lost = member_id in self._links and member_id not in self._inbound and not self.is_connected(member_id)
        if lost and addr not in ("", self._links[member_id][1].address, self._reported.get(member_id)):
            self._reported[member_id] = addr
            self._redial(member_id, addr)

    def _redial(self, member_id: int, addr: str) -> None:
        peer, link, cancel = self._links[member_id]
        _log.info("raft_peer_moved", member=member_id, address=addr, before=link.address)
        cancel()
        self._dial(member_id, peer)

    def is_connected(self, member_id: int) -> bool:
        """Return whether the stream to a member is up."""
        return member_id in self._links and self._links[member_id][1].channel is not None

    def send(self, messages: Sequence[Message]) -> bool:
        """Route each message, dropping those without a stream. Return whether any was queued on an outbound stream."""
        responses: dict[int, list[Message]] = {}
        sent = False
        for message in messages:
            if message.kind in RESPONSES:
                responses.setdefault(message.to, []).append(message)
            elif message.to in self._links:
                sent = self._links[message.to][1].send(message) or sent
        for member_id, batch in responses.items():
            inbound = self._inbound.get(member_id)
            if inbound is not None:
                self._responses.post((inbound, encode_batch(batch)))
        return sent

    def opened(self, inbound: InboundPeerStream) -> None:
        """Register an inbound stream. It carries the responses to its member until that member uses another stream."""
        if self._is_from_clone(inbound):
            _log.warning("raft_peer_has_two_addresses", member=inbound.member_id, ignored=inbound.addr)
            self._ignored.add(inbound)
            return
        self._inbound[inbound.member_id] = inbound
        if inbound.member_id in self._links:
            self._set_advertised_address(inbound.member_id, inbound.addr or self._links[inbound.member_id][1].address)

    def _is_from_clone(self, inbound: InboundPeerStream) -> bool:
        """Return whether a stream's member is still connected, in both directions, at another address.

        A clone of a manager's machine would otherwise vote and acknowledge entries in the original's name. A member
        that has really moved is heard once the connection to its old address has failed.
        """
        current = self._inbound.get(inbound.member_id)
        if current is None or inbound.addr in ("", current.addr) or not self.is_connected(inbound.member_id):
            return False
        return self._links[inbound.member_id][1].address == current.addr

    def closed(self, inbound: InboundPeerStream) -> None:
        """Unregister an inbound stream, and report the member as lost if its outbound stream is down too."""
        self._ignored.discard(inbound)
        if self._inbound.get(inbound.member_id) is inbound:
            del self._inbound[inbound.member_id]
            if not self.is_connected(inbound.member_id):
                self._listener.on_disconnected(inbound.member_id)

    def decode_inbound(self, inbound: InboundPeerStream, data: bytes) -> list[Message]:
        """Decode an inbound batch, dropping it if invalid and skipping messages with a wrong sender or recipient."""
        inbound.consumed_bytes += len(data)
        if inbound.is_waiting:
            self._responses.post((inbound, None))
        if self._is_from_clone(inbound):
            return []
        # Register this stream again, since it is evidently alive. An older, dead stream from the same member may have
        # replaced it, if that stream's handshake arrived late.
        self._inbound[inbound.member_id] = inbound
        if inbound in self._ignored:
            self._ignored.remove(inbound)
            self.opened(inbound)
        try:
            messages = decode_batch(data)
        except SwarmError as error:
            _log.warning("raft_message_rejected", member=inbound.member_id, reason=error.message)
            return []
        return [m for m in messages if m.sender == inbound.member_id and m.to == self._local.member_id]

    def send_snapshot(self, message: Message, reader: SnapshotReader) -> None:
        """Stream a snapshot to `message.to` in the background. The result goes to `RouterListener.snapshot_sent`."""
        self._spawn(self._stream_snapshot(message, reader))

    async def _stream_snapshot(self, message: Message, reader: SnapshotReader) -> None:
        ok = False
        try:
            async with aclosing(files.read(self._files, reader)) as chunks:
                ok = await self._try_send_snapshot(message, reader, chunks)
            if not ok:
                await self._clock.sleep(SNAPSHOT_RETRY_S)  # otherwise the core would retry immediately
        finally:
            reader.close()
            self._listener.snapshot_sent(message.to, ok=ok)

    async def _try_send_snapshot(self, message: Message, reader: SnapshotReader, chunks: AsyncIterator[bytes]) -> bool:
        """Try once to send a snapshot, and return whether it succeeded. A disk failure ends the Raft thread."""
        assert self._network is not None, "sending requires a network"
        progress = snapshots.SnapshotTransferLogger("sent", message.to, reader.mark, self._clock)
        try:
            link = self._links.get(message.to)
            if link is None or (channel := link[1].channel) is None:
                raise SwarmError(Code.UNAVAILABLE, f"member {message.to} cannot be reached")
            hello = make_hello(self._local, message.to, self._network.feature_level)
            if await snapshots.send(channel, hello, message, chunks, progress):
                progress.done()
        except LogFailedError:
            raise
        except (grpc.aio.AioRpcError, SwarmError) as error:
            reason = error.details() if isinstance(error, grpc.aio.AioRpcError) else error.message
            _log.warning("raft_snapshot_send_failed", member=message.to, index=reader.mark.index, reason=reason)
            return False
        return True
