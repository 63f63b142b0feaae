"""The main loop's interface to Raft: it passes proposals to the Raft thread and applies committed entries."""

from __future__ import annotations

import asyncio
import functools
import random
import sys
import threading
from collections.abc import AsyncIterable, Callable, Iterable, Mapping, Set
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing
from pathlib import Path
from typing import Any, Final, TypeVar

import msgspec
import structlog

from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.manager.chunks import iter_chunks
from swarmpy.manager.raft import files
from swarmpy.manager.raft.api import RaftPeer, StateMachine
from swarmpy.manager.raft.delivery import ApplyBatch, Waiter
from swarmpy.manager.raft.engine import RaftEngine
from swarmpy.manager.raft.inbound_handler import InboundPeerHandler
from swarmpy.manager.raft.log import storage
from swarmpy.manager.raft.log.crypt import StorageCipher
from swarmpy.manager.raft.log.disk import Disk, OsDisk
from swarmpy.manager.raft.log.errors import LogFailedError
from swarmpy.manager.raft.log.snapshot_file import SnapshotReader
from swarmpy.manager.raft.node import RaftNode
from swarmpy.manager.raft.pending import Future, InflightRaftRequests, ReadBarrierBatcher
from swarmpy.manager.raft.progress import with_silent_time
from swarmpy.manager.raft.settings import RaftNodeConfig, RaftThreadConfig
from swarmpy.manager.raft.thread_messages import (
    MainLoopItem,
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
from swarmpy.manager.raft.transport.router import QueuedResponse
from swarmpy.manager.raft.types import (
    ConfState,
    LogMetadata,
    LogPosition,
    MembershipChangeEntry,
    RaftStatus,
    SnapshotMark,
)
from swarmpy.util.clock import Clock, SystemClock

_log: Final = structlog.get_logger()
# While more than this many batches wait to be applied, the main loop pauses between them for a busy Raft thread.
BACKLOG_THRESHOLD, BACKLOG_PAUSE_S = 16, 0.001
T = TypeVar("T")

__all__ = ["RaftThread", "RaftThreadConfig", "bootstrap"]


def bootstrap(
    directory: Path,
    metadata: LogMetadata,
    *,
    salt: int,
    joins: bool = False,
    config: RaftNodeConfig | None = None,
    disk: Disk | None = None,
    sealer: StorageCipher | None = None,
) -> None:
    """Create a member's log, either as the sole voter of a new cluster or as a joining member with no membership yet.

    Args:
        directory: the member's directory; its parent must exist.
        salt: a random number below 2**64, unique to this log.
        joins: the member will be added by the cluster's leader.
        sealer: encrypts stored data; None stores plaintext.

    Raises:
        SwarmError: ALREADY_EXISTS, RESOURCE_EXHAUSTED (disk full).
    """
    segment_bytes = (config or RaftNodeConfig()).segment_bytes
    conf = ConfState() if joins else ConfState(voters=(metadata.member_id,))
    storage.create(disk or OsDisk(), directory, metadata, conf, salt=salt, segment_bytes=segment_bytes, sealer=sealer)


class RaftThread:
    """The replicated log. It runs its `RaftNode` on a dedicated thread. Use it from one loop and start it only once.

    Args:
        network: the settings for reaching other members; without it, this member runs alone.
        rng: randomizes timeouts and backoff.
        sealer: holds the log's encryption key; see `RaftStorage.open`.
    """

    def __init__(
        self,
        directory: Path,
        metadata: LogMetadata,
        machine: StateMachine,
        *,
        config: RaftThreadConfig | None = None,
        clock: Clock | None = None,
        disk: Disk | None = None,
        network: TransportConfig | None = None,
        rng: random.Random | None = None,
        sealer: StorageCipher | None = None,
    ) -> None:
        self._dir, self._metadata, self._machine, self._network = directory, metadata, machine, network
        self._config, self._clock, self._disk = config or RaftThreadConfig(), clock or SystemClock(), disk or OsDisk()
        self._rng, self._sealer = rng or random.Random(), sealer
        self._pending = InflightRaftRequests(
            max_count=self._config.max_pending, max_bytes=self._config.max_pending_bytes
        )
        self._barriers = ReadBarrierBatcher(self._start_barrier)
        self._closed_error: SwarmError | None = precondition("the log is not started: wait for start()")
        self._peers: Mapping[int, RaftPeer] = {}
        self._next_member_id: int | None = None
        self._removed_nodes: Set[str] = frozenset()
        self._snapshot_lock = asyncio.Lock()
        self._restoring: asyncio.Task[None] | None = None
        self._is_stale = False  # a stop aborted a restore, so nothing more can be applied
        self._started = False

    # Lifecycle

    async def start(self) -> None:
        """Restore the latest snapshot and start running. Entries and leadership changes arrive through the callbacks.

        Raises:
            SwarmError: CORRUPT, NOT_FOUND, FAILED_PRECONDITION or NOT_SUPPORTED if the directory cannot be used.
        """
        loop = asyncio.get_running_loop()
        self._failed: asyncio.Future[SwarmError] = loop.create_future()
        self._ended: asyncio.Future[None] = loop.create_future()
        self._files = ThreadPoolExecutor(1, thread_name_prefix="raft-files")
        try:
            self._node = await files.run(self._files, self._open)
            try:
                reader = await files.run(self._files, self._node.snapshot_reader)
                if reader is not None:
                    try:
                        await self._restore(reader)
                    finally:
                        await asyncio.shield(files.run(self._files, reader.close))
            except BaseException:
                self._node.close()
                raise
        except BaseException:
            self._files.shutdown(wait=False)
            raise
        self._run_thread(loop)

    def _open(self) -> RaftNode:
        return RaftNode.open(
            self._disk, self._dir, self._metadata, self._config.node, rng=self._rng, sealer=self._sealer
        )

    def _run_thread(self, loop: asyncio.AbstractEventLoop) -> None:
        self._applied_index = self._node.applied_index
        self._to_main: ThreadQueue[MainLoopItem] = ThreadQueue(loop, self._receive)
        self._responses: ThreadQueue[QueuedResponse] = ThreadQueue(loop, self._send_responses)
        self._engine = RaftEngine(
            self._node,
            self._metadata,
            self._to_main,
            self._responses,
            network=self._network,
            clock=self._clock,
            rng=self._rng,
            file_thread=self._files,
            tick_s=self._config.current_tick_s,
            max_frame_bytes=self._config.max_frame_bytes,
        )
        self.inbound = InboundPeerHandler(
            self._metadata,
            self._engine,
            self._node,
            check=self._check_running,
            fail=self._fail,
            order=self._call,
            file_thread=self._files,
        )
        self._switch_interval_s = sys.getswitchinterval()
        if self._config.switch_interval_s is not None:
            sys.setswitchinterval(self._config.switch_interval_s)
        # A daemon thread, so that exiting without stop() does not hang. Nothing acknowledged is lost.
        self._thread = threading.Thread(target=self._engine.run, name="raft", daemon=True)
        self._closed_error = None
        self._started = True
        self._thread.start()
        self.set_peers(self._peers, self._next_member_id, self._removed_nodes)

    async def failed(self) -> SwarmError:
        """Wait until the log has failed permanently, and return the error. The manager must then stop."""
        return await asyncio.shield(self._failed)

    async def stop(self) -> None:
        """Finish the current write, stop the Raft thread and release all resources.

        Uncommitted proposals fail with UNAVAILABLE, and any snapshot in progress is aborted. Idempotent, and safe after
        a failure.
        """
        if not self._started:
            return
        self._closed_error = self._closed_error or _stopped_error()
        await self.inbound.close()
        if not self._ended.done():
            if self._restoring is not None:
                self._restoring.cancel()
            self._engine.inbox.post(StopRequest())
            await asyncio.shield(self._ended)
        sys.setswitchinterval(self._switch_interval_s)
        async with self._snapshot_lock:
            self._files.shutdown()

    # Requests

    async def propose(self, data: bytes) -> LogPosition:
        """Propose `data` and wait until it is committed and applied. Concurrent calls keep their order.

        Cancelling the call does not withdraw the entry; it may still be committed.

        Raises:
            SwarmError: NOT_LEADER or RESOURCE_EXHAUSTED (disk full, too much in flight) if nothing was appended.
                INTERNAL or UNAVAILABLE (log failed or stopped, leadership lost) if the outcome is unknown.
        """
        self._check_running()
        self._pending.check(len(data))
        waiter = self._pending.new(len(data))
        self._engine.inbox.post(Proposal(data, waiter))
        commit: LogPosition = await waiter
        return commit

    async def read_barrier(self) -> None:
        """Wait until every write acknowledged by any member before this call has been applied locally.

        Raises:
            SwarmError: UNAVAILABLE if no leader responded, or the log failed or was stopped.
        """
        self._check_running()
        await self._barriers.wait()

    async def change_members(self, change: MembershipChangeEntry) -> ConfState:
        """Change the membership, as leader. Return the new membership once it is applied and any joint stage has ended.

        Raises:
            SwarmError: NOT_LEADER; FAILED_PRECONDITION if the change is invalid or another is in progress;
                RESOURCE_EXHAUSTED; UNAVAILABLE or INTERNAL if the outcome is unknown.
        """
        conf: ConfState = await self._submit(lambda node, waiter: node.change_members(change, waiter))
        return conf

    async def transfer(self, to: int = 0) -> None:
        """Transfer leadership to a member (0: the most up-to-date one), and wait until the local member steps down.

        Raises:
            SwarmError: NOT_LEADER; FAILED_PRECONDITION if there is no such voter; UNAVAILABLE if it did not take over.
        """
        await self._submit(lambda node, waiter: node.transfer(to, waiter))

    async def resign(self) -> None:
        """Step down if this member is the leader and not the only voter. The others then hold an election."""
        await self._call(RaftNode.resign)

    def release_reserve(self) -> None:
        """Let later proposals use part of the log's emergency space, which is set aside in case the disk fills up."""
        if self._closed_error is None:
            self._engine.inbox.post(RaftNodeCommand(RaftNode.release_reserve))

    def set_peers(
        self, peers: Mapping[int, RaftPeer], next_member_id: int | None = None, removed_nodes: Set[str] = frozenset()
    ) -> None:
        """Replace the addresses of the other Raft members. May be called before `start`.

        The other arguments decide which incoming connections are accepted. `next_member_id` is the lowest unused member
        id, and `removed_nodes` has the node ids of former managers that were removed from the swarm.
        """
        self._peers, self._next_member_id, self._removed_nodes = dict(peers), next_member_id, removed_nodes
        if self._started and not self._ended.done():
            self.inbound.peers, self.inbound.next_member_id = self._peers, next_member_id
            self.inbound.removed_nodes = removed_nodes
            self._engine.inbox.post(PeerRouterCommand(lambda streams: streams.set_peers(self.inbound.peers)))

    async def snapshot(self, index: int, chunks: Iterable[bytes] | AsyncIterable[bytes]) -> SnapshotMark:
        """Store a snapshot of the state at `index` and compact the log. The file is written on the file I/O thread.

        `index` must be applied and newer than the last snapshot. `chunks` is consumed incrementally between other work,
        so it may be lazy.

        Raises:
            SwarmError: FAILED_PRECONDITION if nothing is new or a snapshot is being written; RESOURCE_EXHAUSTED if the
                disk is full. The previous snapshot remains.
        """
        if self._snapshot_lock.locked():
            raise precondition("a snapshot is already being written: wait for it")
        async with self._snapshot_lock:
            try:
                mark = await self._call(lambda node: node.mark_at(index))
                open_writer = functools.partial(self._node.snapshot_writer, mark)
                async with files.open_writer(self._files, open_writer, self._check_running) as sink:
                    async for chunk in iter_chunks(chunks):
                        await sink.write(chunk)
                    await sink.finish()
                async with files.keep_open(self._files, self._node.snapshot_reader):
                    await self._call(lambda node: node.activate_snapshot(mark))
            except LogFailedError as failure:
                self._fail(failure)
                raise
        return mark

    def status(self) -> RaftStatus:
        """Return the member's most recently published status."""
        found, applied = self._engine.status, self._applied_index
        return msgspec.structs.replace(
            found,
            last_index=max(found.last_index, applied),
            commit_index=max(found.commit_index, applied),
            applied_index=applied,
            peers=tuple(with_silent_time(peer, self._config.current_tick_s()) for peer in found.peers),
        )

    @property
    def ticks(self) -> int:
        """The Raft thread's tick count. It stops while the thread is blocked on disk, or is an idle sole member."""
        return self._engine.ticks

    def _check_running(self) -> None:
        if self._closed_error is not None:
            raise self._closed_error

    def _start_barrier(self) -> Future:
        self._check_running()
        waiter = self._pending.new()
        self._engine.inbox.post(RaftNodeCommand(lambda node: node.read(waiter)))
        return waiter

    async def _submit(self, action: Callable[[RaftNode, Waiter], None]) -> Any:
        """Run an action on the Raft thread and wait until the node resolves the action's waiter."""
        self._check_running()
        waiter = self._pending.new()
        self._engine.inbox.post(RaftNodeCommand(lambda node: action(node, waiter)))
        return await waiter

    async def _call(self, action: Callable[[RaftNode], T]) -> T:
        """Run an action on the Raft thread and return its result."""
        self._check_running()
        waiter = self._pending.new()
        self._engine.inbox.post(RaftNodeCall(action, waiter))
        result: T = await waiter
        return result

    # Deliveries from the Raft thread

    def _receive(self) -> None:
        """Process one batch of output from the Raft thread, then yield to the event loop.

        Nothing is processed while a snapshot is being restored.
        """
        if self._restoring is not None:
            return
        item = self._to_main.pop()
        if isinstance(item, StateMachineWorkItem) and item.reader is not None:
            self._start_restore(item.delivery, item.reader)
        elif isinstance(item, StateMachineWorkItem):
            self._deliver(item.delivery)
        elif isinstance(item, RaftThreadExit):
            self._on_thread_exit(item)
        if len(self._to_main) > BACKLOG_THRESHOLD and self._engine.has_work:
            # Pause briefly. Otherwise this event loop would hold the GIL almost constantly and starve the Raft thread.
            self._to_main.pause(BACKLOG_PAUSE_S)
        else:
            self._to_main.reschedule()

    def _send_responses(self) -> None:
        while (item := self._responses.pop()) is not None:
            inbound, data = item
            if data is None:
                inbound.notify_consumed()
            else:
                inbound.queue_response(data)

    def _deliver(self, delivery: ApplyBatch) -> None:
        if self._failed.done() or self._is_stale:
            return
        if delivery.entries:
            try:
                self._machine.apply(delivery.entries)
            except Exception as error:  # noqa: BLE001 - a boundary: what is applied is not known now, so the log fails
                first, last = delivery.entries[0].index, delivery.entries[-1].index
                self._fail(_internal_error(f"entries {first} to {last} could not be applied", error))
                return
        if delivery.last_index:
            self._applied_index = delivery.last_index
            self._engine.applied(delivery.last_index)
        for waiter, value in delivery.settled:
            self._pending.resolve(waiter, value)
        if delivery.leadership is not None:
            try:
                self._machine.leadership(delivery.leadership)
            except Exception as error:  # noqa: BLE001 - a boundary: a member that half leads must not go on
                self._fail(_internal_error("the leadership change could not be applied", error))

    def _start_restore(self, delivery: ApplyBatch, reader: SnapshotReader) -> None:
        """Restore the leader's snapshot into the state machine, then resume the queued deliveries."""

        def done(task: asyncio.Task[None]) -> None:
            self._restoring = None
            self._files.submit(reader.close)  # queued after any read in progress
            if task.cancelled() or (self._closed_error is not None and task.exception() is not None):
                self._is_stale = True  # aborted by a stop, whichever error the state machine raised
            elif isinstance(error := task.exception(), SwarmError):
                self._fail(error)
            elif error is not None:
                self._fail(_internal_error(f"the snapshot at entry {reader.mark.index} could not be restored", error))
            else:
                self._deliver(delivery)
            self._to_main.reschedule()

        if self._failed.done() or self._is_stale:
            self._files.submit(reader.close)
            return
        _log.info("raft_snapshot_restoring", index=reader.mark.index)
        self._restoring = asyncio.get_running_loop().create_task(self._restore(reader))
        self._restoring.add_done_callback(done)

    async def _restore(self, reader: SnapshotReader) -> None:
        async with aclosing(files.read(self._files, reader)) as chunks:
            await self._machine.restore(reader.mark, chunks)

    def _on_thread_exit(self, ended: RaftThreadExit) -> None:
        if isinstance(ended.error, SwarmError):
            self._fail(ended.error)
        elif ended.error is not None:
            self._fail(_internal_error("the Raft thread ended", ended.error))
        self._closed_error = self._closed_error or _stopped_error()
        self._pending.fail_all(self._closed_error)
        self._thread.join()
        self._engine.close()
        self._ended.set_result(None)

    def _fail(self, error: SwarmError) -> None:
        """Fail the log: fail all waiters and stop the thread. Only the first call has an effect."""
        if self._failed.done():
            return
        is_disks_fault = isinstance(error, LogFailedError)  # a traceback would suggest a bug
        _log.error("raft_failed", reason=error.message, exc_info=False if is_disks_fault else error)
        self._closed_error = error
        self._failed.set_result(error)
        self._pending.fail_all(error)
        if not self._ended.done():
            self._engine.inbox.post(StopRequest())


def _stopped_error() -> SwarmError:
    return SwarmError(
        Code.UNAVAILABLE,
        "this manager is stopping, and the change may or may not have been applied: try again, or use another manager",
    )


def _internal_error(problem: str, cause: BaseException) -> SwarmError:
    error = SwarmError(
        Code.INTERNAL,
        f"{problem} ({type(cause).__name__}: {cause}): the manager is stopping; see its log, then restart it",
    )
    error.__cause__ = cause
    return error
