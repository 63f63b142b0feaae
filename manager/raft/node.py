"""`RaftNode`, which combines the core and the storage. It has no threads or clock, so the simulator can run it too.

Inputs only change the core. `run()`, or `prepare()` and `carry_out()` in turn, then process the core's `Ready`. Waiters
are resolved through `RaftOutput.deliver`, after the entries that must be applied first.

A new commit index alone does not justify an fsync. It is written with the next frame, or in its own frame once the log
has been idle for a tick. That frame also follows the last acknowledged one, so damage to that one is not mistaken for a
torn write.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from swarmpy.errors import SwarmError, invalid
from swarmpy.manager.raft import confchange
from swarmpy.manager.raft.backlog import Backlog
from swarmpy.manager.raft.core import RaftCore
from swarmpy.manager.raft.disk_space import DiskSpace
from swarmpy.manager.raft.entries import EntryLog
from swarmpy.manager.raft.leadership_transfer import successor
from swarmpy.manager.raft.log.crypt import Sealer
from swarmpy.manager.raft.log.disk import Disk
from swarmpy.manager.raft.log.snapshot_file import SnapshotReader, SnapshotWriter
from swarmpy.manager.raft.log.storage import Storage
from swarmpy.manager.raft.outlet import Delivery, RaftOutput, Settled, Waiter
from swarmpy.manager.raft.settings import NodeConfig
from swarmpy.manager.raft.snapshots import Snapshots
from swarmpy.manager.raft.types import (
    NOBODY,
    Commit,
    ConfChange,
    ConfState,
    Entry,
    EntryKind,
    Message,
    MessageKind,
    Metadata,
    Ready,
    Role,
    SnapshotMark,
    Status,
)
from swarmpy.manager.raft.waiting import RaftWaiters

__all__ = ["NodeConfig", "RaftNode"]


class RaftNode:
    """A Raft member with its open storage. Not thread-safe.

    Methods that take a waiter report a SwarmError through the outlet instead of raising it. Any method may raise
    `LogFailedError`, after which only `close` may be called.
    """

    def __init__(self, core: RaftCore, storage: Storage, config: NodeConfig, *, rng: random.Random) -> None:
        self._core, self._storage, self._config = core, storage, config
        patience = 2 * config.core.election_ticks
        self._room = DiskSpace(storage, config.most_log_bytes)
        self._backlog = Backlog(config.backlog_bytes, storage.mark.index)
        self._snapshots = Snapshots(core, storage, config)
        self._waiting = RaftWaiters(core.member_id, patience_ticks=patience, first_read=rng.getrandbits(64))
        self._hard = core.hard_state
        self._delivered = storage.mark.index
        self._wrote_since_tick = False
        self._ready: Ready | None = None

    @classmethod
    def open(
        cls,
        disk: Disk,
        directory: Path,
        metadata: Metadata,
        config: NodeConfig,
        *,
        rng: random.Random,
        sealer: Sealer | None = None,
    ) -> RaftNode:
        """Open a log made by `storage.create`. Raises the same errors as `Storage.open`.

        Restore the state machine from `snapshot_reader()` before calling `start()`.
        """
        storage, state = Storage.open(disk, directory, metadata, segment_bytes=config.segment_bytes, sealer=sealer)
        mark = state.mark
        entries = EntryLog.recovered(mark, state.entries)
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
    def leads(self) -> bool:
        return self._core.role is Role.LEADER

    @property
    def leader_id(self) -> int:
        """The id of the known leader, or 0 if there is none."""
        return self._core.leader_id

    @property
    def term(self) -> int:
        return self._core.term

    @property
    def is_behind(self) -> bool:
        """Whether the apply backlog is full, so that progress waits for `applied`."""
        return self._backlog.is_full

    @property
    def applied_index(self) -> int:
        """The last index that the state machine has reported as applied."""
        return self._backlog.applied_index

    def rank(self, lost_id: int) -> int | None:
        """Return this member's position among the voters sorted by id, excluding `lost_id`. None if
        it is not a voter.
        """
        conf = self._core.conf
        voters = sorted({*conf.voters, *conf.voters_outgoing} - {lost_id})
        return voters.index(self.member_id) if self.member_id in voters else None

    def status(self) -> Status:
        core, storage = self._core, self._storage
        return Status(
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
            log_full=self._room.full,
            conf=core.conf,
            peers=core.peers(),
        )

    # Events

    def start(self, outlet: RaftOutput) -> None:
        """Start the node, sending all output to `outlet`. A sole voter campaigns immediately if there is disk space."""
        self._outlet = outlet
        if self._core.conf == ConfState(voters=(self.member_id,)) and self._room.for_control():
            self._core.campaign()

    def tick(self) -> None:
        """Advance the core by one tick and do idle-time log maintenance.

        Without disk space the core does not tick, because a member that cannot persist its vote must not campaign. A
        leader without space steps down, unless it is the only voter.
        """
        if self._room.for_control() or (self._is_only_voter and self.leads):
            self._core.tick()
        elif self.leads:
            self._core.resign()
        self._settle(*self._waiting.tick(leads=self.leads, is_led=self.leader_id != NOBODY))
        if self._wrote_since_tick:
            self._wrote_since_tick = False
        else:
            self.seal()
        self._room.try_again()
        self._storage.prepare_next()

    def step(self, messages: Iterable[Message]) -> None:
        """Process messages from other members. Those that exceed the disk space or the apply backlog are dropped."""
        for message in messages:
            if message.kind is MessageKind.SNAPSHOT or (message.entries and self._backlog.is_full):
                continue
            if self._room.for_message(message, self._core.term):
                self._core.step(message)

    def snapshot_received(self, message: Message, *, stored: bool = True) -> None:
        """Process a SNAPSHOT message whose file was stored by `snapshot_receiver`. An unneeded file is removed.

        Args:
            stored: False if the file was skipped because its index is already committed here.
        """
        assert message.snapshot is not None, "a SNAPSHOT message names its snapshot"
        assert stored or message.snapshot.index <= self._core.commit_index, "the file is needed"
        if stored:
            self._snapshots.received(message.snapshot)
        if self._room.for_message(message, self._core.term):
            self._core.step(message)

    def snapshot_given_up(self, mark: SnapshotMark) -> None:
        """Remove any file left by an aborted snapshot transfer, for which `snapshot_received` will not be called."""
        self._snapshots.forget(mark)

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
        if self._core.leader_id == NOBODY and self._room.for_control():
            self._core.campaign()

    def resign(self) -> None:
        """Step down if this member is the leader and not the only voter."""
        if self.leads and not self._is_only_voter:
            self._core.resign()

    def applied(self, index: int) -> None:
        """Record that the state machine has applied all entries up to `index`."""
        self._backlog.applied(index)

    # Requests

    def propose(self, batch: Sequence[tuple[bytes, Waiter]]) -> None:
        """Append each proposal; its waiter gets its Commit once it is committed and delivered."""
        most = self._config.max_entry_bytes
        refusal = self._room.let_in(len(batch), sum(len(data) for data, _ in batch if len(data) <= most))
        if refusal is None and self._backlog.is_full:
            refusal = self._backlog.refusal()
        refused: list[Settled] = []
        for data, waiter in batch:
            try:
                if len(data) > most:
                    raise invalid(f"a change of {len(data)} bytes is too large, the limit is {most}: split it up")
                if refusal is not None and self.leader_id in (NOBODY, self.member_id):
                    raise refusal
                self._waiting.proposals.add(Commit(self._core.propose(data), self._core.term), waiter)
            except SwarmError as error:
                refused.append((waiter, error))
        self._settle(*refused)

    def change_members(self, change: ConfChange, waiter: Waiter) -> None:
        """Propose a membership change. `waiter` gets the `ConfState` once it is complete, including any joint stage."""
        refusal = self._room.let_in(1, len(confchange.encode(change)))
        try:
            if refusal is not None and self.leader_id in (NOBODY, self.member_id):
                raise refusal
            self._waiting.changes.add(Commit(self._core.propose_conf_change(change), self._core.term), waiter)
        except SwarmError as error:
            self._settle((waiter, error))

    def read(self, waiter: Waiter) -> None:
        """Resolve `waiter` with None once all writes acknowledged before this call have been delivered locally."""
        self._waiting.reads.add(waiter)

    def transfer(self, to: int, waiter: Waiter) -> None:
        """Transfer leadership to `to` (0: the most up-to-date voter). `waiter` gets None once this
        member steps down.
        """
        try:
            to = to or (successor(self._core.peers(), self.member_id) if self.leads else NOBODY)
            self._core.transfer(to)
        except SwarmError as error:
            self._settle((waiter, error))
        else:
            self._waiting.handover.add(to, waiter)

    # Processing of `Ready`

    def run(self) -> None:
        """Process `Ready`s until the core has none left."""
        while self.prepare():
            self.carry_out()

    def prepare(self) -> bool:
        """Take the next `Ready` and send the messages that need not wait for the disk. Return whether there was one.

        If so, call `carry_out()` next. Other input may be passed in between; it goes into a later `Ready`.
        """
        assert self._ready is None, "carry_out() comes before the next prepare()"
        self._waiting.reads.ask(self._core.read_index)
        self._room.begin_frame()
        self._ready = self._core.ready(hand_out=not self._backlog.is_full)
        if self._ready is None:
            self._room.end_frame()
            self._snapshots.forget_received()
            return False
        self._send(self._ready.ahead)
        return True

    @property
    def will_sync(self) -> bool:
        """Whether `carry_out()` will wait for the disk."""
        return self._ready is not None and self._ready.must_sync

    def carry_out(self) -> None:
        """Process the `Ready` from `prepare()`: store, fsync, send, then deliver."""
        ready = self._ready
        assert ready is not None, "prepare() comes first"
        self._hard = ready.hard_state or self._hard
        settled: list[Settled] = []
        if ready.snapshot is not None:
            self._snapshots.install(ready.snapshot, self._hard)
            self._wrote_since_tick = True
            self._delivered = ready.snapshot.index
            settled += self._waiting.restored(ready.snapshot.index)
        if ready.entries or (ready.must_sync and self._storage.hard_state != self._hard):
            # Installing a snapshot already stores the hard state; no space is reserved for a third frame.
            self._storage.append(ready.entries, self._hard)
            self._wrote_since_tick = True
            settled += self._waiting.stored(ready.entries)
        self._room.end_frame()
        self._send(ready.messages)
        self._deliver(ready, settled)
        self._core.advance()
        self._ready = None

    def _deliver(self, ready: Ready, settled: list[Settled]) -> None:
        if ready.snapshot is not None:
            self._outlet.deliver(Delivery(restore=ready.snapshot))
        if ready.committed:
            settled.extend(self._committed(ready.committed))
        if ready.leadership is not None:
            self._waiting.reads.again()
        if ready.reads:
            self._waiting.reads.answered(ready.reads)
        if self._waiting.handover.is_asked and not self.leads:
            settled += self._waiting.handover.stepped_down()
        settled += self._waiting.reads.served(self._delivered)
        if ready.committed or settled or ready.leadership is not None:
            self._outlet.deliver(Delivery(ready.committed, None, tuple(settled), ready.leadership))

    def _committed(self, entries: Sequence[Entry]) -> Iterator[Settled]:
        """Apply the membership changes among committed entries, and yield the results for their waiters."""
        for entry in entries:
            if entry.kind is EntryKind.CONF_CHANGE:
                conf = self._core.apply_conf_change(confchange.decode(entry.data))
                self._snapshots.note_members(entry.index, conf)
                yield from self._waiting.changes.applied(entry, conf)
        yield from self._waiting.proposals.committed(entries)
        self._delivered = entries[-1].index
        self._backlog.handed_out(entries)

    def _send(self, messages: Sequence[Message]) -> None:
        if not messages:
            return
        for message in messages:
            if message.kind is MessageKind.SNAPSHOT:
                self._outlet.send_snapshot(message)
        self._outlet.send([m for m in messages if m.kind is not MessageKind.SNAPSHOT])

    def _settle(self, *settled: Settled) -> None:
        """Deliver results that do not depend on any entry being applied."""
        if settled:
            self._outlet.deliver(Delivery(settled=settled))

    @property
    def _is_only_voter(self) -> bool:
        conf = self._core.conf
        return {*conf.voters, *conf.voters_outgoing} <= {self.member_id}

    # Snapshots

    def mark_at(self, index: int) -> SnapshotMark:
        """Return the mark for a snapshot of the state after entry `index`.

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

    def adopt_snapshot(self, mark: SnapshotMark) -> None:
        """Make a finished snapshot current and compact the log.

        Raises:
            SwarmError: FAILED_PRECONDITION if a newer snapshot arrived from the leader in the meantime.
        """
        self._snapshots.adopt(mark, self._hard)

    def close(self) -> None:
        self._storage.close()

    def seal(self) -> None:
        """Persist the commit index in its own frame if it has changed. This is skipped when the disk is full."""
        if self._hard != self._storage.hard_state and self._room.for_control():
            self._storage.append((), self._hard)
