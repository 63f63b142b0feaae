"""The Raft thread's event loop, which feeds input from the main loop and from peers to the `RaftNode`.

All input goes through one ordered inbox and is processed in batches of up to one WAL frame. Input that arrives while a
frame is being written shares the next one.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import Executor
from typing import Any, Final

import structlog

from swarmpy.errors import SwarmError
from swarmpy.manager.raft.delivery import ApplyBatch, Waiter
from swarmpy.manager.raft.election import EARLY_ELECTION_JITTER_S, campaign_delays_s
from swarmpy.manager.raft.log.errors import LogFailedError
from swarmpy.manager.raft.node import RaftNode
from swarmpy.manager.raft.thread_messages import (
    InboundMessageBatch,
    InboxItem,
    MainLoopItem,
    PeerResponses,
    PeerRouterCommand,
    Proposal,
    RaftNodeCall,
    RaftNodeCommand,
    RaftThreadExit,
    StateMachineWorkItem,
    StopRequest,
)
from swarmpy.manager.raft.thread_queue import ThreadQueue
from swarmpy.manager.raft.transport.outbound import TransportConfig
from swarmpy.manager.raft.transport.router import PeerRouter, QueuedResponse
from swarmpy.manager.raft.types import NO_MEMBER, EntryKind, LogMetadata, Message
from swarmpy.util.aio.exception_groups import first_exception
from swarmpy.util.clock import Clock

_log: Final = structlog.get_logger()
MESSAGE_BYTES: Final = 64
STREAM_SHUTDOWN_TIMEOUT_S: Final = 1.0


class RaftEngine:
    """Runs a `RaftNode` on its own event loop until it is stopped or fails, and serves as its `RaftOutput`.

    An idle node processes proposals and messages immediately. The fsync runs on this thread, because nothing else needs
    the loop meanwhile and another thread would cost two more context switches. The loop runs one iteration before the
    fsync, so that the streams can write a leader's outgoing messages first.
    """

    def __init__(
        self,
        node: RaftNode,
        metadata: LogMetadata,
        to_main: ThreadQueue[MainLoopItem],
        responses: ThreadQueue[QueuedResponse],
        *,
        network: TransportConfig | None,
        clock: Clock,
        rng: random.Random,
        file_thread: Executor,
        tick_s: Callable[[], float],
        max_frame_bytes: int,
    ) -> None:
        self._node, self._to_main = node, to_main
        self._clock, self._rng, self._tick_s, self._max_frame_bytes = clock, rng, tick_s, max_frame_bytes
        self._loop = asyncio.new_event_loop()
        self.inbox: Final[ThreadQueue[InboxItem]] = ThreadQueue(self._loop, self._receive)
        self._streams = PeerRouter(
            metadata, network, self, responses, spawn=self._spawn, file_thread=file_thread, clock=clock, rng=rng
        )
        self._done: asyncio.Future[None] = self._loop.create_future()
        self._tasks: set[asyncio.Task[None]] = set()
        self._cancel_early_election: Callable[[], object] = lambda: None
        self._is_busy = True  # input is queued until the node has started
        self._has_sent = self._is_stopping = False
        self._has_input = asyncio.Event()
        self._applied = node.applied_index
        self.status = node.status()
        self.ticks = 0

    # The thread

    def run(self) -> None:
        """The thread's target: run the loop until it is stopped or fails. Call `close` afterwards."""
        failure = _capture_error(lambda: self._loop.run_until_complete(self._serve()))
        closing = _capture_error(self._node.close)
        error = failure or closing
        try:
            self._to_main.post(RaftThreadExit(error))
        except RuntimeError:
            _log.error("raft_thread_outlived_main_loop", error=str(error) if error else None)

    def close(self) -> None:
        """Close the Raft thread's event loop.

        The main loop calls this, because it may keep posting input until it learns that the thread has ended.
        """
        self._loop.close()

    @property
    def is_closed(self) -> bool:
        return self._loop.is_closed()

    async def _serve(self) -> None:
        try:
            async with asyncio.TaskGroup() as self._group:
                self._spawn(self._tick())
                self._run_guarded(self._start)
                try:
                    await self._done
                finally:
                    for task in self._tasks:
                        task.cancel()
            self._node.persist_commit()
        except ExceptionGroup as group:
            raise first_exception(group) from None
        finally:
            await _wait_for_streams()

    async def _tick(self) -> None:
        """Tick until cancelled. A leader without other members has no timeouts, so it pauses until the next input."""
        previous = None
        while True:
            await self._clock.sleep(self._tick_s())
            self.inbox.put(RaftNodeCommand(RaftNode.tick))
            self.status = status = self._node.status()
            self.ticks += 1
            has_backlog = status.log_full is not None or status.applied_index < status.last_index
            if len(status.peers) == 1 and not has_backlog and status == previous:
                self._has_input.clear()
                await self._has_input.wait()
            previous = status

    def _spawn(self, work: Coroutine[Any, Any, None]) -> Callable[[], object]:
        task = self._group.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task.cancel

    # Inbox processing

    @property
    def has_work(self) -> bool:
        """Whether the Raft thread is busy or has queued input. Read by the main loop."""
        return self._is_busy or len(self.inbox) > 0

    def applied(self, index: int) -> None:
        """Record that all entries up to `index` are applied. Called on the main loop."""
        self._applied = index
        # A Raft thread whose apply backlog is full waits for this index, so wake it. No wake-up is lost: this thread
        # sets the index before it checks the backlog, and the Raft thread fills the backlog before it reads the index.
        if self._node.is_backlog_full:
            self.inbox.post(RaftNodeCommand(lambda node: None))

    def _start(self) -> None:
        self._node.start(self)
        self._process_ready()

    def _receive(self) -> None:
        """Process as much queued input as fits in one WAL write. The rest follows in a later loop iteration."""
        self._has_input.set()
        if self._is_busy or self._done.done():
            return
        self._is_busy = True
        self._run_guarded(self._process_batch)

    def _run_guarded(self, step: Callable[[], None]) -> None:
        try:
            step()
        except Exception as error:  # noqa: BLE001 - a callback has nobody above it: `_serve` raises it
            if not self._done.done():
                self._done.set_exception(error)

    def _process_batch(self) -> None:
        proposals: list[tuple[bytes, Waiter]] = []
        size_bytes = 0
        while size_bytes < self._max_frame_bytes and (item := self.inbox.pop()) is not None:
            if isinstance(item, Proposal):
                proposals.append((item.data, item.waiter))
                size_bytes += len(item.data)
                continue
            if proposals:
                self._node.propose(proposals)
                proposals = []
            if isinstance(item, StopRequest):
                self._is_stopping = True
                self._process_ready()
                self._done.set_result(None)
                return
            size_bytes += self._handle_item(item)
        if proposals:
            self._node.propose(proposals)
        self._process_ready()

    def _handle_item(
        self, item: RaftNodeCommand | RaftNodeCall | InboundMessageBatch | PeerResponses | PeerRouterCommand
    ) -> int:
        """Process one inbox item and return the size of its data, in bytes."""
        if isinstance(item, InboundMessageBatch):
            self._node.step(self._streams.decode_inbound(item.inbound, item.data))
            return len(item.data)
        if isinstance(item, PeerResponses):
            self._node.step(item.messages)
            return len(item.messages) * MESSAGE_BYTES
        if isinstance(item, RaftNodeCommand):
            item.action(self._node)
        elif isinstance(item, PeerRouterCommand):
            item.action(self._streams)
        else:
            self._handle_call(item)
        return 0

    def _handle_call(self, call: RaftNodeCall) -> None:
        """Run an action and deliver its result or error to its waiter. A `LogFailedError` ends the thread instead."""
        self._sync_applied()
        try:
            result: object = call.action(self._node)
        except LogFailedError:
            raise
        except SwarmError as error:
            result = error
        self.deliver(ApplyBatch(settled=((call.waiter, result),)))

    def _process_ready(self) -> None:
        """Process the Raft core's pending work batches.

        If a batch sends messages ahead of its fsync, yield to the event loop first, so that the messages go out.
        """
        self._sync_applied()
        while self._node.prepare():
            will_sync = self._node.will_sync
            if self._has_sent and will_sync and not self._is_stopping:
                self._loop.call_soon(self._run_guarded, self._finish_ready)
                return
            self._has_sent = False
            self._node.process_ready()
            if self._should_yield_to_inbox(will_sync):
                break
        self._sync_applied()
        self._is_busy = self._has_sent = False
        self.inbox.reschedule()

    def _should_yield_to_inbox(self, has_synced: bool) -> bool:
        """Return whether to handle queued input before the core's remaining work. Never true right after an fsync.

        A member that catches up on a long log has thousands of apply batches ready, each of which waits for the GIL.
        Meanwhile, other members' writes may be waiting for its responses.
        """
        return not has_synced and len(self.inbox) > 0 and not self._is_stopping

    def _finish_ready(self) -> None:
        self._has_sent = False
        self._node.process_ready()
        self._process_ready()

    def _sync_applied(self) -> None:
        if self._applied > self._node.applied_index:
            self._node.applied(self._applied)

    # `RaftOutput` implementation

    def send(self, messages: Sequence[Message]) -> None:
        self._has_sent = self._streams.send(messages) or self._has_sent

    def send_snapshot(self, message: Message) -> None:
        reader = self._node.snapshot_reader()
        assert reader is not None, "the core sends only the stored snapshot"
        self._streams.send_snapshot(message, reader)

    def deliver(self, delivery: ApplyBatch) -> None:
        """Queue work for the state machine.

        A snapshot is opened now, because it may be replaced before the main loop reads it.
        """
        # `status` is normally refreshed on each tick. Refresh it now after a membership change, so that the caller who
        # requested the change sees the new membership.
        has_changed = any(entry.kind is EntryKind.CONF_CHANGE for entry in delivery.entries)
        if has_changed or delivery.leadership is not None or not delivery.entries:
            self.status = self._node.status()
        self._to_main.post(
            StateMachineWorkItem(delivery, self._node.snapshot_reader() if delivery.restore is not None else None)
        )

    # Transport callbacks

    def on_messages(self, messages: Sequence[Message]) -> None:
        self.inbox.put(PeerResponses(messages))

    def on_dropped(self, member_id: int) -> None:
        self.inbox.put(RaftNodeCommand(lambda node: node.unreachable(member_id)))

    def snapshot_sent(self, member_id: int, *, ok: bool) -> None:
        self.inbox.put(RaftNodeCommand(lambda node: node.snapshot_sent(member_id, ok=ok)))

    def on_connected(self, member_id: int) -> None:
        """Handle a new connection to a peer. Without a leader, start an election: the peer may complete a quorum."""
        self.inbox.put(RaftNodeCommand(self._campaign_if_leaderless))

    def _campaign_if_leaderless(self, node: RaftNode) -> None:
        if node.leader_id == NO_MEMBER and (rank := node.rank(NO_MEMBER)) is not None:
            self._start_early_election(rank)

    def on_disconnected(self, member_id: int) -> None:
        """Handle a lost peer. If it was the leader, start an election without waiting for the timeout."""
        self.inbox.put(RaftNodeCommand(lambda node: self._handle_disconnect(node, member_id)))

    def _handle_disconnect(self, node: RaftNode, member_id: int) -> None:
        node.unreachable(member_id)
        if node.leader_id != member_id:
            return
        rank = node.rank(member_id)
        node.leader_lost()
        if rank is not None:
            _log.info("raft_leader_lost", leader=member_id, rank=rank)
            self._start_early_election(rank)

    def _start_early_election(self, rank: int) -> None:
        self._cancel_early_election()
        self._cancel_early_election = self._spawn(self._run_early_election(rank))

    async def _run_early_election(self, rank: int) -> None:
        """Start elections repeatedly until there is a leader, letting members with lower ids go first."""
        for delay_s in campaign_delays_s(rank):
            await self._clock.sleep(delay_s + self._rng.uniform(0, EARLY_ELECTION_JITTER_S))
            if self._node.leader_id != NO_MEMBER:
                return
            self.inbox.put(RaftNodeCommand(RaftNode.campaign))


def _capture_error(step: Callable[[], None]) -> Exception | None:
    try:
        step()
    except Exception as failure:  # noqa: BLE001 - the thread's boundary: carried to the main loop whole
        return failure
    return None


async def _wait_for_streams() -> None:
    """Wait for gRPC's tasks for the cancelled streams to finish, since they need this loop."""
    rest = asyncio.all_tasks() - {asyncio.current_task()}
    if rest:
        await asyncio.wait(rest, timeout=STREAM_SHUTDOWN_TIMEOUT_S)
