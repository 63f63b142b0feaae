"""A model-based test harness for the crash safety of Raft storage.

`StorageModel` runs steps and checks the recovered state. `now` is the state guaranteed by the completed steps. During a
step, `allowed` lists every state that a crash may leave.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from typing import Final

from swarmpy.manager.raft.log import storage
from swarmpy.manager.raft.log.crypt import AesGcmCipher, LogEncryptionKey, StorageCipher
from swarmpy.manager.raft.log.key_file import key_file_path
from swarmpy.manager.raft.log.snapshot_file import SnapshotWriter
from swarmpy.manager.raft.log.storage import RaftStorage
from swarmpy.manager.raft.types import ConfState, Entry, EntryKind, PersistentRaftState, SnapshotMark
from tests.support.disk import FakeDisk
from tests.support.raft_member import MEMBER_DIR, METADATA, SALT, SNAP

SEGMENT_BYTES: Final = 6 * 1024
Step = tuple[str, int]
STEPS: Final = (
    "append",
    "append",
    "replace",
    "commit",
    "snapshot",
    "install",
    "begin",
    "end",
    "discard",
    "room",
    "reopen",
)


KEY: Final = LogEncryptionKey.from_secret(random.Random(0).randbytes(32))


def new_sealer(seed: int = 1) -> AesGcmCipher:
    """Return a sealer with `KEY` whose nonces come from `seed`."""
    return AesGcmCipher([KEY], random.Random(seed).randbytes, key_file_path(MEMBER_DIR))


@dataclass(frozen=True)
class ExpectedLog:
    """A log's expected contents. `entries` has all since its creation or reset; those below `first`
    may be compacted.
    """

    hard: PersistentRaftState = field(default_factory=PersistentRaftState)
    mark: SnapshotMark = field(default_factory=SnapshotMark)
    entries: tuple[Entry, ...] = ()
    first: int = 1

    @property
    def last(self) -> int:
        return self.entries[-1].index if self.entries else self.mark.index

    @property
    def committed(self) -> int:
        return max(self.hard.commit, self.mark.index)

    def with_entries(self, first: int, terms: Iterable[int], size: int) -> ExpectedLog:
        new = (Entry(t, first + n, EntryKind.NORMAL, f"{t}/{first + n}".encode() * size) for n, t in enumerate(terms))
        return replace(self, entries=(*(e for e in self.entries if e.index < first), *new))

    def mark_at(self, index: int) -> SnapshotMark:
        terms = (e.term for e in self.entries if e.index == index)
        return SnapshotMark(index, next(terms, self.mark.term), ConfState(voters=(7, index)))

    def matches(self, hard: PersistentRaftState, mark: SnapshotMark, entries: list[Entry]) -> bool:
        """Return whether a recovered log is consistent with this one."""
        first = entries[0].index if entries else mark.index + 1
        expected = [e for e in self.entries if e.index >= first]
        return (hard, mark, entries) == (self.hard, self.mark, expected) and first <= self.first


@dataclass
class StorageModel:
    """Runs steps given as a name and a number that selects a size or position. Inapplicable steps do nothing."""

    sealer: StorageCipher | None
    disk: FakeDisk = field(default_factory=FakeDisk)
    now: ExpectedLog = field(default_factory=ExpectedLog)
    allowed: list[ExpectedLog] = field(default_factory=lambda: [ExpectedLog()])

    def run(self, steps: Iterable[Step], after: Callable[[], None] = lambda: None) -> None:
        """Create the log if needed, open and check it, then run the steps."""
        if not storage.exists(self.disk, MEMBER_DIR):
            storage.create(self.disk, MEMBER_DIR, METADATA, salt=SALT, segment_bytes=SEGMENT_BYTES, sealer=self.sealer)
        self._open()
        for name, number in steps:
            getattr(self, f"_{name}")(number)
            after()
        self._storage.close()

    def crash(self, rng: random.Random, *, power: bool) -> None:
        self.disk = self.disk.after_power_loss(rng) if power else self.disk.after_kill()

    def _open(self) -> None:
        self._storage, state = RaftStorage.open(
            self.disk, MEMBER_DIR, METADATA, segment_bytes=SEGMENT_BYTES, sealer=self.sealer
        )
        self._writer: tuple[SnapshotMark, SnapshotWriter] | None = None
        found = [expected for expected in self.allowed if expected.matches(state.hard_state, state.mark, state.entries)]
        assert found, f"{state.hard_state} {state.mark} {state.entries} is none of {self.allowed}"
        self._set_expected(found[-1])
        assert len(self.disk.files(SNAP)) == (self.now.mark.index > 0), "only the snapshot that counts is there"
        self._read_snapshot()

    def _read_snapshot(self) -> None:
        reader = self._storage.snapshot_reader()
        assert (reader is not None) == (self.now.mark.index > 0)
        if reader is not None:
            try:
                assert (reader.mark, b"".join(reader.chunks())) == (self.now.mark, state_at(self.now.mark))
            finally:
                reader.close()

    def _allow_states(self, *stages: ExpectedLog) -> None:
        self.allowed = [self.now, *stages]

    def _set_expected(self, expected: ExpectedLog) -> None:
        self.now, self.allowed = expected, [expected]

    # Steps

    def _store(self, expected: ExpectedLog, entries: tuple[Entry, ...]) -> None:
        self._allow_states(expected)
        self._storage.reserve(len(entries), sum(len(e.data) for e in entries))
        self._storage.append(entries, expected.hard)
        self._set_expected(expected)

    def _append(self, number: int) -> None:
        first = self.now.last + 1
        expected = self.now.with_entries(first, [max(1, self.now.hard.term)] * (1 + number % 3), 1 + number % 500)
        self._store(replace(expected, hard=replace_hard(self.now.hard)), expected.entries[-(1 + number % 3) :])

    def _replace(self, number: int) -> None:
        """Replace uncommitted entries with those of a new leader."""
        room = self.now.last - self.now.committed
        if room == 0:
            return
        first, count = self.now.last - number % room, 1 + number % 2
        hard = PersistentRaftState(self.now.hard.term + 1, number % 3, self.now.hard.commit)
        expected = self.now.with_entries(first, [hard.term] * count, 1 + number % 300)
        self._store(replace(expected, hard=hard, first=min(expected.first, first)), expected.entries[-count:])

    def _commit(self, number: int) -> None:
        commit = self.now.committed + number % (self.now.last - self.now.committed + 1)
        self._store(replace(self.now, hard=PersistentRaftState(self.now.hard.term, self.now.hard.vote, commit)), ())

    def _write(self, mark: SnapshotMark, writer: SnapshotWriter) -> None:
        for byte in state_at(mark):
            writer.write(bytes([byte]))
        writer.finish()

    def _snapshot(self, number: int) -> None:
        if self.now.hard.commit <= self.now.mark.index:
            return
        mark = self.now.mark_at(self.now.hard.commit)
        self._write(mark, self._storage.snapshot_writer(mark))
        self._activate(mark, keep=number % 4)

    def _activate(self, mark: SnapshotMark, keep: int) -> None:
        keep_from = max(self.now.first, mark.index - keep + 1)
        marked = replace(self.now, mark=mark)
        compacted = replace(marked, first=keep_from)
        self._allow_states(marked, compacted)
        self._storage.activate_snapshot(mark, self.now.hard, keep_from=keep_from)
        self._set_expected(compacted)
        self._read_snapshot()

    def _install(self, number: int) -> None:
        """Install a leader's snapshot past the commit index, either conflicting with the log or beyond its end."""
        term = self.now.hard.term + 1
        mark = SnapshotMark(self.now.committed + 1 + number % 12, term, ConfState(voters=(1, 2, 7)))
        self._write(mark, self._storage.receive_snapshot(mark))
        expected = ExpectedLog(PersistentRaftState(term, 0, mark.index), mark, (), mark.index + 1)
        self._allow_states(expected)
        self._storage.install_snapshot(mark, expected.hard)
        self._set_expected(expected)
        self._storage.discard_snapshot(mark)
        self._read_snapshot()

    def _begin(self, _number: int) -> None:
        """Start a local snapshot, which later snapshots may overtake."""
        if self._writer is None and self.now.hard.commit > self.now.mark.index:
            mark = self.now.mark_at(self.now.hard.commit)
            self._writer = mark, self._storage.snapshot_writer(mark)

    def _end(self, number: int) -> None:
        if self._writer is None:
            return
        (mark, writer), self._writer = self._writer, None
        self._write(mark, writer)
        if mark.index > self.now.mark.index:
            self._activate(mark, keep=number % 4)
        else:
            self._storage.discard_snapshot(mark)

    def _discard(self, number: int) -> None:
        """Receive and discard a stale snapshot from a leader."""
        mark = SnapshotMark(1 + number % (self.now.committed + 1), 1)
        self._write(mark, self._storage.receive_snapshot(mark))
        self._storage.discard_snapshot(mark)
        self._read_snapshot()

    def _room(self, number: int) -> None:
        self._storage.reserve(1, number * 5)
        self._storage.preallocate_segment()

    def _reopen(self, _number: int) -> None:
        if self._writer is not None:
            self._writer[1].abort()
        self._storage.close()
        self._open()


def replace_hard(hard: PersistentRaftState) -> PersistentRaftState:
    """Return the hard state after an append, which implies a term of at least 1."""
    return PersistentRaftState(max(1, hard.term), hard.vote, hard.commit)


def state_at(mark: SnapshotMark) -> bytes:
    """Return the expected contents of a snapshot at `mark`."""
    return f"{mark.index}/{mark.term}/{mark.conf.voters}".encode()
