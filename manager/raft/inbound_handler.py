"""The main loop's bridge from inbound peer streams to the Raft thread."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Set
from concurrent.futures import Executor
from contextlib import asynccontextmanager

from swarmpy.api.v1 import raft_pb2 as pb
from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft import files
from swarmpy.manager.raft.api import RaftPeer
from swarmpy.manager.raft.engine import RaftEngine
from swarmpy.manager.raft.log.errors import LogFailedError
from swarmpy.manager.raft.node import RaftNode
from swarmpy.manager.raft.thread_messages import InboundMessageBatch, PeerRouterCommand, RaftNodeCommand
from swarmpy.manager.raft.transport.handshake import check_caller
from swarmpy.manager.raft.transport.inbound import InboundPeerStream
from swarmpy.manager.raft.types import LogMetadata, Message, SnapshotMark
from swarmpy.security.names import CertificateSubject


class InboundPeerHandler:
    """Implements `transport.servicer.LocalRaftMember` for a running Raft member.

    Args:
        check: raises if the member has failed or is stopping.
        fail: fails the member after a disk error.
        order: runs a function on the Raft thread.
        file_thread: the executor that writes snapshot files.
    """

    def __init__(
        self,
        metadata: LogMetadata,
        engine: RaftEngine,
        node: RaftNode,
        *,
        check: Callable[[], None],
        fail: Callable[[SwarmError], None],
        order: Callable[[Callable[[RaftNode], None]], Awaitable[None]],
        file_thread: Executor,
    ) -> None:
        self.metadata = metadata
        self.peers: Mapping[int, RaftPeer] = {}
        self.next_member_id: int | None = None
        self.removed_nodes: Set[str] = frozenset()
        self._advertised: dict[int, str] = {}  # addresses that members advertised
        self._engine, self._node, self._files = engine, node, file_thread
        self._check, self._fail, self._call = check, fail, order
        self._receiving = asyncio.Lock()
        self._receive_timeout: asyncio.Timeout | None = None  # set while a snapshot is being received

    def admit(self, hello: pb.RaftHello, name: CertificateSubject) -> bool:
        """Return whether the caller is a known member, and record its address. Raises SwarmError if it is refused."""
        self._check()
        check_caller(
            hello,
            name,
            self.metadata,
            self.peers,
            self.next_member_id,
            leader_id=self._engine.status.leader_id,
            removed_nodes=self.removed_nodes,
        )
        if hello.addr:  # record the address now, so that concurrent handshakes can pass it on to other members
            self._advertised[hello.member_id] = hello.addr
        return hello.member_id in self.peers

    def addresses(self) -> Mapping[int, str]:
        """Return each Raft member's `host:port` by id, preferring the address that it has advertised."""
        return {member_id: self._advertised.get(member_id, peer.addr) for member_id, peer in self.peers.items()}

    def opened(self, inbound: InboundPeerStream) -> None:
        self._check()
        self._engine.inbox.post(PeerRouterCommand(lambda streams: streams.opened(inbound)))

    def arrived(self, inbound: InboundPeerStream, data: bytes) -> None:
        self._check()
        self._engine.inbox.post(InboundMessageBatch(inbound, data))

    def closed(self, inbound: InboundPeerStream) -> None:
        if not self._engine.is_closed:
            self._engine.inbox.post(PeerRouterCommand(lambda streams: streams.closed(inbound)))

    async def close(self) -> None:
        """Abort any incoming snapshot and wait until its file is released.

        Call this only once the Raft member has failed or is stopping, so that no new transfer can start.
        """
        if self._receive_timeout is not None and not self._receive_timeout.expired():
            self._receive_timeout.reschedule(0.0)
        async with self._receiving:
            pass

    @asynccontextmanager
    async def receive_snapshot(self, message: Message) -> AsyncIterator[files.AsyncSnapshotWriter | None]:
        """Provide a sink for a snapshot from the leader. Snapshots are large, so only one is received at a time."""
        self._check()
        mark = message.snapshot
        assert mark is not None, "a SNAPSHOT message names its snapshot"
        needed = mark.index > self._engine.status.commit_index
        if not needed:
            yield None
        elif self._receiving.locked():
            raise SwarmError(Code.UNAVAILABLE, "another snapshot is already being received: try again in a moment")
        else:
            async with self._receiving, self._store_snapshot(mark) as sink:
                yield sink
        await self._call(lambda node: node.snapshot_received(message, stored=needed))

    @asynccontextmanager
    async def _store_snapshot(self, mark: SnapshotMark) -> AsyncIterator[files.AsyncSnapshotWriter]:
        """Create the file of an incoming snapshot. `close` can abort it until it is stored."""
        try:
            async with (
                asyncio.timeout(None) as self._receive_timeout,
                files.open_writer(self._files, lambda: self._node.snapshot_receiver(mark), self._check) as sink,
            ):
                yield sink
        except BaseException as error:
            if not self._engine.is_closed:  # the file may have been finished despite the error
                self._engine.inbox.post(RaftNodeCommand(lambda node: node.snapshot_aborted(mark)))
            if isinstance(error, LogFailedError):
                self._fail(error)
            if isinstance(error, TimeoutError):
                self._check()
            raise
        finally:
            self._receive_timeout = None
