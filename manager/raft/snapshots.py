"""Snapshot management for a member: the current snapshot, log compaction and the membership at each snapshot."""

from __future__ import annotations

from swarmpy.errors import precondition
from swarmpy.manager.raft.changes import MembershipHistory
from swarmpy.manager.raft.core import RaftCore
from swarmpy.manager.raft.log.snapshot_file import SnapshotReader, SnapshotWriter
from swarmpy.manager.raft.log.storage import RaftStorage
from swarmpy.manager.raft.settings import RaftNodeConfig
from swarmpy.manager.raft.types import ConfState, PersistentRaftState, SnapshotMark


class SnapshotManager:
    """Manages a member's stored snapshots, both local ones and those received from a leader."""

    def __init__(self, core: RaftCore, storage: RaftStorage, config: RaftNodeConfig) -> None:
        self._core, self._storage, self._config = core, storage, config
        self._history = MembershipHistory(storage.mark)
        self._received: list[SnapshotMark] = []
        core.snapshot = storage.mark

    def note_members(self, index: int, conf: ConfState) -> None:
        """Record that `conf` is in effect from entry `index` on."""
        self._history.add(index, conf)

    def mark_at(self, index: int, *, applied: int) -> SnapshotMark:
        """Return the metadata for a snapshot of the state after entry `index`."""
        pending = self._core.pending_snapshot
        last = max(self._storage.mark.index, pending.index if pending is not None else 0)
        if not last < index <= applied:
            raise precondition(
                f"cannot take a snapshot at entry {index}: the last one is at {last}, and the applied index is "
                f"{applied}"
            )
        return SnapshotMark(index, self._core.log.term(index), self._history.at(index))

    def writer(self, mark: SnapshotMark) -> SnapshotWriter:
        """Return a writer for a local snapshot."""
        return self._storage.snapshot_writer(mark)

    def receiver(self, mark: SnapshotMark) -> SnapshotWriter:
        """Return a writer for a snapshot from the leader."""
        return self._storage.receive_snapshot(mark)

    def reader(self) -> SnapshotReader | None:
        """Open the newest snapshot; None if there is none."""
        return self._storage.snapshot_reader()

    def activate(self, mark: SnapshotMark, hard_state: PersistentRaftState) -> None:
        """Make a finished local snapshot current and compact the log; see `RaftNode.activate_snapshot`."""
        last = self._storage.mark.index
        if mark.index <= last:
            self.discard(mark)
            raise precondition(f"the snapshot at entry {mark.index} is obsolete: a newer one at {last} has arrived")
        config = self._config
        keep_from = self._core.log.tail_start(mark.index, config.keep_entries, config.keep_bytes)
        self._storage.activate_snapshot(mark, hard_state, keep_from=keep_from)
        self._core.log.compact(keep_from - 1)
        self._core.snapshot = mark
        self._history.compact(mark)

    def received(self, mark: SnapshotMark) -> None:
        """Record a stored snapshot from the leader. `discard_received` removes it unless `install` is called first."""
        self._received.append(mark)

    def install(self, mark: SnapshotMark, hard_state: PersistentRaftState) -> None:
        """Replace the log with a snapshot from the leader."""
        self._storage.install_snapshot(mark, PersistentRaftState(hard_state.term, hard_state.vote, mark.index))
        self._core.snapshot = mark
        self._history = MembershipHistory(mark)

    def discard_received(self) -> None:
        """Remove the received snapshots that the core did not install."""
        while self._received:
            self.discard(self._received.pop())

    def discard(self, mark: SnapshotMark) -> None:
        """Remove the file, if any, of a snapshot that will never become current."""
        self._storage.discard_snapshot(mark)
