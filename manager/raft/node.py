"""`RaftNode`, which combines the core and the storage. It has no threads or clock, so the simulator can run it too.

Inputs only change the core. `run()`, or `prepare()` and `process_ready()` in turn, then process the core's
`RaftWorkBatch`. Waiters are resolved through `RaftOutput.deliver`, after the entries that must be applied first.

A new commit index alone does not justify an fsync. It is written with the next frame, or in its own frame once the log
has been idle for a tick. That frame also follows the last acknowledged one, so damage to that one is not mistaken for a
torn write.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from typing import Final

import structlog

from swarmpy.errors import SwarmError, invalid
from swarmpy.manager.raft import confchange
from swarmpy.manager.raft.backlog import ApplyBacklog
from swarmpy.manager.raft.core import RaftCore
from swarmpy.manager.raft.delivery import ApplyBatch, RaftOutput, Waiter, WaiterResult
from swarmpy.manager.raft.disk_space import DiskSpaceReservations
from swarmpy.manager.raft.entries import EntryLog
from swarmpy.manager.raft.log.crypt import StorageCipher
from swarmpy.manager.raft.log.disk import Disk
from swarmpy.manager.raft.log.snapshot_file import SnapshotReader, SnapshotWriter
from swarmpy.manager.raft.log.storage import RaftStorage
from swarmpy.manager.raft.settings import RaftNodeConfig
from swarmpy.manager.raft.snapshots import SnapshotManager
from swarmpy.manager.raft.types import (
    ABSTAINS,
    NO_MEMBER,
    ConfState,
    Entry,
    EntryKind,
    LogMetadata,
    LogPosition,
    MembershipChangeEntry,
    Message,
    MessageKind,
    RaftRole,
    RaftStatus,
    RaftWorkBatch,
    SnapshotMark,
)
from swarmpy.manager.raft.waiters import PendingRaftOperations, pick_transferee

__all__ = ["RaftNode", "RaftNodeConfig"]

_log: Final = structlog.get_logger()


class RaftNode:
    """A Raft member with its open storage. Not thread-safe.

    Methods that take a waiter report a SwarmError to that waiter, through `RaftOutput`, instead of raising it. Any
    method may raise `LogFailedError`, after which only `close` may be called.
    """

    def __init__(self, core: RaftCore, storage: RaftStorage, config: RaftNodeConfig, *, rng: random.Random) -> None:
        self._core, self._storage, self._config = core, storage, config
        timeout_ticks = 2 * config.core.election_ticks
        self._disk_space = DiskSpaceReservations(storage, config.max_log_bytes)
        self._backlog = ApplyBacklog(config.backlog_bytes, storage.mark.index)
        self._snapshots = SnapshotManager(core, storage, config)
        self._waiters = PendingRaftOperations(
            core.member_id, timeout_ticks=timeout_ticks, first_read=rng.getrandbits(64)
        )
        self._hard_state = core.hard_state
        self._delivered = storage.mark.index
        self._wrote_since_tick = False
        self._ready: RaftWorkBatch | None = None

    @classmethod
    def open(
        cls,
        disk: Disk,
        directory: Path,
        metadata: LogMetadata,
        config: RaftNodeConfig,
        *,
        rng: random.Random,
        sealer: StorageCipher | None = None,
    ) -> RaftNode:
        """Open a log made by `storage.create`. Raises the same errors as `RaftStorage.open`.

        Restore the state machine from `snapshot_reader()` before calling `start()`.
        """
        storage, state = RaftStorage.open(disk, directory, metadata, segment_bytes=config.segment_bytes, sealer=sealer)
        mark = state.mark
        entries = EntryLog.from_replay(mark, state.entries)
        try:
            core = RaftCore(metadata.member_id, state.hard_state, mark.conf, entries, mark.index, config.core, rng)
        except BaseException:
            storage.close()
            raise
        return cls(core, storage, config, rng=rng)

    # State

    @property
    def member_id(self) -> int:
        return self._core.member_id

    @property
    def is_leader(self) -> bool:
        return self._core.role is RaftRole.LEADER

    @property
    def leader_id(self) -> int:
        """The id of the known leader, or 0 if there is none."""
        return self._core.leader_id

    @property
    def term(self) -> int:
        return self._core.term

    @property
    def is_backlog_full(self) -> bool:
        """Whether the apply backlog is full, so that progress waits for `applied`."""
        return self._backlog.is_full

    @property
    def applied_index(self) -> int:
        """The last index that the state machine has reported as applied."""
        return self._backlog.applied_index

    def rank(self, lost_id: int) -> int | None:
        """Return this member's position among the voters sorted by id, excluding `lost_id`; None for a non-voter."""
        conf = self._core.conf
        voters = sorted({*conf.voters, *conf.voters_outgoing} - {lost_id})
        return voters.index(self.member_id) if self.member_id in voters else None

    def status(self) -> RaftStatus:
        core, storage = self._core, self._storage
        return RaftStatus(
            member_id=core.member_id,
            role=core.role,
            term=core.term,
            leader_id=core.leader_id,
            first_index=core.log.first_index,
            last_index=core.log.last_index,
            commit_index=core.commit_index,
            applied_index=self.applied_index,
            log_bytes=storage.log_bytes,
            log_segments=storage.log_segments,
            snapshot=storage.mark,
            log_full=self._disk_space.full,
            conf=core.conf,
            peers=core.peers(),
        )

    # Events

    def start(self, output: RaftOutput) -> None:
        """Start the node, sending all output to `output`. A sole voter campaigns immediately if there is disk space."""
        self._output = output
        if self._core.conf == ConfState(voters=(self.member_id,)) and self._disk_space.reserve_control():
            self._core.campaign()

    def tick(self) -> None:
        """Advance the core by one tick and do idle-time log maintenance.

        Without disk space the core does not tick, because a member that cannot persist its vote must not campaign. A
        leader without space steps down, unless it is the only voter.
        """
        if self._disk_space.reserve_control() or (self._is_only_voter and self.is_leader):
            self._core.tick()
        elif self.is_leader:
            self._core.resign()
        has_leader, is_log_full = self.leader_id != NO_MEMBER, self._disk_space.full is not None
        self._resolve(*self._waiters.tick(leads=self.is_leader, has_leader=has_leader, is_log_full=is_log_full))
        if self._wrote_since_tick:
            self._wrote_since_tick = False
        else:
            self.persist_commit()
        self._disk_space.recheck()
        self._storage.preallocate_segment()

    def release_reserve(self) -> None:
        self._storage.release_reserve()

    def step(self, messages: Iterable[Message]) -> None:
        """Process messages from other members, except SNAPSHOT messages, which go to `snapshot_received`.

        A message is dropped if the disk has no space for it, or if it carries entries while too many earlier entries
        are waiting to be applied.
        """
        for message in messages:
            if message.kind is MessageKind.SNAPSHOT or (message.entries and self._backlog.is_full):
                continue
            if self._core.changes_abstention(message) and not self._disk_space.reserve_control():
                continue
            if self._disk_space.reserve_for_message(message, self._core.term):
                self._core.step(message)

    def snapshot_received(self, message: Message, *, stored: bool = True) -> None:
        """Process a SNAPSHOT message whose file was stored by `snapshot_receiver`. An unneeded file is removed.

        Args:
            stored: False if no file was received, because this member has already committed all that the snapshot has.
        """
        assert message.snapshot is not None, "a SNAPSHOT message names its snapshot"
        assert stored or message.snapshot.index <= self._core.commit_index, "the file is needed"
        if stored:
            self._snapshots.received(message.snapshot)
        if self._disk_space.reserve_for_message(message, self._core.term):
            self._core.step(message)

    def snapshot_aborted(self, mark: SnapshotMark) -> None:
        """Remove any file left by an aborted snapshot transfer, for which `snapshot_received` will not be called."""
        self._snapshots.discard(mark)

    def snapshot_sent(self, to: int, *, ok: bool) -> None:
        """Report the result of `RaftOutput.send_snapshot`."""
        self._core.report_snapshot(to, ok)

    def unreachable(self, member_id: int) -> None:
        """Report that messages to a member were lost."""
        self._core.report_unreachable(member_id)

    def leader_lost(self) -> None:
        """Report that the leader's connection closed, which allows voting and `campaign` immediately."""
        self._core.leader_lost()

    def campaign(self) -> None:
        """Start an election, beginning with a pre-vote, unless there is a leader."""
        if self._core.leader_id == NO_MEMBER and self._disk_space.reserve_control():
            self._core.campaign()

    def resign(self) -> None:
        """Step down if this member is the leader and not the only voter."""
        if self.is_leader and not self._is_only_voter:
            self._core.resign()

    def applied(self, index: int) -> None:
        """Record that the state machine has applied all entries up to `index`."""
        self._backlog.record_applied(index)

    # Requests

    def propose(self, batch: Sequence[tuple[bytes, Waiter]]) -> None:
        """Append each proposal. Its waiter gets the entry's log position once the entry is committed and delivered."""
        max_bytes = self._config.max_entry_bytes
        rejection = self._disk_space.reserve(len(batch), sum(len(data) for data, _ in batch if len(data) <= max_bytes))
        if rejection is None and self._backlog.is_full:
            rejection = self._backlog.full_error()
        rejected: list[WaiterResult] = []
        for data, waiter in batch:
            try:
                if len(data) > max_bytes:
                    raise invalid(f"a change of {len(data)} bytes is too large, the limit is {max_bytes}: split it up")
                if rejection is not None and self.leader_id in (NO_MEMBER, self.member_id):
                    raise rejection
                self._waiters.proposals.add(LogPosition(self._core.propose(data), self._core.term), waiter)
            except SwarmError as error:
                rejected.append((waiter, error))
        self._resolve(*rejected)

    def change_members(self, change: MembershipChangeEntry, waiter: Waiter) -> None:
        """Propose a membership change. `waiter` gets the `ConfState` once it is complete, including any joint stage."""
        rejection = self._disk_space.reserve(1, len(confchange.encode(change)))
        try:
            if rejection is not None and self.leader_id in (NO_MEMBER, self.member_id):
                raise rejection
            self._waiters.changes.add(LogPosition(self._core.propose_conf_change(change), self._core.term), waiter)
        except SwarmError as error:
            self._resolve((waiter, error))

    def read(self, waiter: Waiter) -> None:
        """Resolve `waiter` with None once all writes acknowledged before this call have been delivered locally."""
        self._waiters.reads.add(waiter)

    def transfer(self, to: int, waiter: Waiter) -> None:
        """Transfer leadership to the member `to`, or to the most up-to-date voter if `to` is 0.

        `waiter` gets None once this member steps down.
        """
        try:
            to = to or (pick_transferee(self._core.peers(), self.member_id) if self.is_leader else NO_MEMBER)
            self._core.transfer(to)
        except SwarmError as error:
            self._resolve((waiter, error))
        else:
            self._waiters.transfers.add(to, waiter)

    # Processing of `RaftWorkBatch`

    def run(self) -> None:
        """Process the Raft core's pending work (store, send, apply) until none is left."""
        while self.prepare():
            self.process_ready()

    def prepare(self) -> bool:
        """Take the core's next work batch and send the messages that need not wait for the disk.

        Return whether there was a batch. If so, call `process_ready()` next. Other input may be passed in between; it
        goes into a later batch.
        """
        assert self._ready is None, "process_ready() comes before the next prepare()"
        self._waiters.reads.send_request(self._core.read_index)
        self._disk_space.begin_frame()
        self._ready = self._core.ready(hand_out=not self._backlog.is_full)
        if self._ready is None:
            self._disk_space.end_frame()
            self._snapshots.discard_received()
            return False
        self._send(self._ready.ahead)
        return True

    @property
    def will_sync(self) -> bool:
        """Whether `process_ready()` will wait for the disk."""
        return self._ready is not None and self._ready.must_sync

    def process_ready(self) -> None:
        """Process the work batch from `prepare()`: store, fsync, send, then deliver to the state machine."""
        ready = self._ready
        assert ready is not None, "prepare() comes first"
        before, self._hard_state = self._hard_state, ready.hard_state or self._hard_state
        if self._hard_state.vote == ABSTAINS and before.vote != ABSTAINS:
            _log.warning("raft_entries_lost", last_index=self._core.log.last_index)
        settled: list[WaiterResult] = []
        if ready.snapshot is not None:
            self._snapshots.install(ready.snapshot, self._hard_state)
            self._wrote_since_tick = True
            self._delivered = ready.snapshot.index
            settled += self._waiters.on_restored(ready.snapshot.index)
        if ready.entries or (ready.must_sync and self._storage.hard_state != self._hard_state):
            # Installing a snapshot already stores the hard state, and no space is reserved for an extra WAL write.
            self._storage.append(ready.entries, self._hard_state)
            self._wrote_since_tick = True
            settled += self._waiters.on_stored(ready.entries)
        self._disk_space.end_frame()
        self._send(ready.messages)
        self._deliver(ready, settled)
        self._core.advance()
        self._ready = None

    def _deliver(self, ready: RaftWorkBatch, settled: list[WaiterResult]) -> None:
        if ready.snapshot is not None:
            self._output.deliver(ApplyBatch(restore=ready.snapshot))
        if ready.committed:
            settled.extend(self._committed(ready.committed))
        if ready.leadership is not None:
            self._waiters.reads.requeue()
        if ready.reads:
            self._waiters.reads.answered(ready.reads)
        if self._waiters.transfers.is_pending and not self.is_leader:
            settled += self._waiters.transfers.stepped_down()
        settled += self._waiters.reads.served(self._delivered)
        if ready.committed or settled or ready.leadership is not None:
            self._output.deliver(ApplyBatch(ready.committed, None, tuple(settled), ready.leadership))

    def _committed(self, entries: Sequence[Entry]) -> Iterator[WaiterResult]:
        """Apply the membership changes among committed entries, and yield the results for their waiters."""
        for entry in entries:
            if entry.kind is EntryKind.CONF_CHANGE:
                conf = self._core.apply_conf_change(confchange.decode(entry.data))
                self._snapshots.note_members(entry.index, conf)
                yield from self._waiters.changes.applied(entry, conf)
        yield from self._waiters.proposals.committed(entries)
        self._delivered = entries[-1].index
        self._backlog.record_delivered(entries)

    def _send(self, messages: Sequence[Message]) -> None:
        if not messages:
            return
        for message in messages:
            if message.kind is MessageKind.SNAPSHOT:
                self._output.send_snapshot(message)
        self._output.send([m for m in messages if m.kind is not MessageKind.SNAPSHOT])

    def _resolve(self, *settled: WaiterResult) -> None:
        """Deliver results that do not depend on any entry being applied."""
        if settled:
            self._output.deliver(ApplyBatch(settled=settled))

    @property
    def _is_only_voter(self) -> bool:
        conf = self._core.conf
        return {*conf.voters, *conf.voters_outgoing} <= {self.member_id}

    # Snapshots

    def mark_at(self, index: int) -> SnapshotMark:
        """Return the metadata for a snapshot of the state after entry `index`.

        Raises:
            SwarmError: FAILED_PRECONDITION if `index` is not applied or not newer than the last snapshot.
        """
        return self._snapshots.mark_at(index, applied=self.applied_index)

    def snapshot_writer(self, mark: SnapshotMark) -> SnapshotWriter:
        """Return a writer for a local snapshot. It may be created and used on any one thread at a time."""
        return self._snapshots.writer(mark)

    def snapshot_receiver(self, mark: SnapshotMark) -> SnapshotWriter:
        """Return a writer for a snapshot from the leader. It may be used on another thread."""
        return self._snapshots.receiver(mark)

    def snapshot_reader(self) -> SnapshotReader | None:
        """Open the latest snapshot, or return None if there is none. It stays readable even if it is replaced."""
        return self._snapshots.reader()

    def activate_snapshot(self, mark: SnapshotMark) -> None:
        """Make a finished snapshot current and compact the log.

        Raises:
            SwarmError: FAILED_PRECONDITION if a newer snapshot arrived from the leader in the meantime.
        """
        self._snapshots.activate(mark, self._hard_state)

    def close(self) -> None:
        self._storage.close()

    def persist_commit(self) -> None:
        """Persist a changed commit index with a WAL write of its own, unless the disk is full."""
        if self._hard_state != self._storage.hard_state and self._disk_space.reserve_control():
            self._storage.append((), self._hard_state)
