"""Snapshots received from a leader, concurrent with local snapshot writers and readers."""

from __future__ import annotations

import errno
import threading
from pathlib import Path

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft.log import storage
from swarmpy.manager.raft.log.disk import OsDisk
from swarmpy.manager.raft.log.errors import LogFailedError
from swarmpy.manager.raft.log.snapshot_file import SnapshotReader, SnapshotWriter, snapshot_name
from swarmpy.manager.raft.log.storage import RaftStorage
from swarmpy.manager.raft.types import ConfState, PersistentRaftState, SnapshotMark
from tests.support.disk import FakeDisk
from tests.support.raft_member import MEMBER_DIR, METADATA, SALT, SNAP, WAL
from tests.support.wal import entry

SEGMENT_BYTES = 8 * 1024
CONF = ConfState(voters=(1, 2, 7))
OWN = SnapshotMark(4, 1, CONF)
SENT = SnapshotMark(50, 3, CONF)
BEHIND_SENT = PersistentRaftState(3, 0, 50)


def opened(disk: FakeDisk) -> RaftStorage:
    return RaftStorage.open(disk, MEMBER_DIR, METADATA, segment_bytes=SEGMENT_BYTES)[0]


def joiner() -> tuple[FakeDisk, RaftStorage]:
    """Return a log without members or entries."""
    disk = FakeDisk()
    storage.create(disk, MEMBER_DIR, METADATA, salt=SALT, segment_bytes=SEGMENT_BYTES)
    return disk, opened(disk)


def follower() -> tuple[FakeDisk, RaftStorage]:
    """Return a log of eight entries, six of them committed."""
    disk, store = joiner()
    for index in range(1, 9):
        store.reserve(1, 1200)
        store.append([entry(index, 1200)], PersistentRaftState(1, 7, min(index, 6)))
    return disk, store


def finish(writer: SnapshotWriter, content: bytes) -> None:
    writer.write(content)
    writer.finish()


def content(reader: SnapshotReader | None) -> bytes:
    assert reader is not None
    try:
        return b"".join(reader.chunks())
    finally:
        reader.close()


def test_log_of_a_joining_member_starts_empty() -> None:
    disk, store = joiner()
    store.close()
    store, state = RaftStorage.open(disk, MEMBER_DIR, METADATA, segment_bytes=SEGMENT_BYTES)
    assert (state.entries, state.hard_state, state.mark) == ([], PersistentRaftState(), SnapshotMark())
    assert store.snapshot_reader() is None
    finish(store.receive_snapshot(SENT), b"all of it")
    store.install_snapshot(SENT, BEHIND_SENT)
    store.append([entry(51, term=3)], None)
    store.close()
    store, state = RaftStorage.open(disk, MEMBER_DIR, METADATA, segment_bytes=SEGMENT_BYTES)
    assert (state.mark, state.hard_state, [e.index for e in state.entries]) == (SENT, BEHIND_SENT, [51])
    assert content(store.snapshot_reader()) == b"all of it"
    store.close()
    assert disk.open_files == 0


def test_received_snapshot_replaces_snapshot_log_and_segments() -> None:
    disk, store = follower()
    finish(store.snapshot_writer(OWN), b"own")
    store.activate_snapshot(OWN, PersistentRaftState(1, 7, 6), keep_from=1)
    assert len(disk.files(WAL)) > 1
    finish(store.receive_snapshot(SENT), b"sent")
    store.install_snapshot(SENT, BEHIND_SENT)
    assert disk.files(SNAP) == [SNAP / snapshot_name(SENT)]
    assert len(disk.files(WAL)) == 1
    store.close()


def test_local_and_received_snapshot_writers_do_not_interfere() -> None:
    """Two leaders may even send the same snapshot at once, and the first one's message may be of no effect."""
    disk, store = follower()
    own, first, second = store.snapshot_writer(OWN), store.receive_snapshot(SENT), store.receive_snapshot(SENT)
    for writer in (own, first, second):
        writer.write(b"half, ")
    finish(first, b"first")
    finish(second, b"second")
    store.discard_snapshot(SENT)
    finish(own, b"own")
    store.activate_snapshot(OWN, PersistentRaftState(1, 7, 6), keep_from=3)
    assert content(store.snapshot_reader()) == b"half, own"
    store.install_snapshot(SENT, BEHIND_SENT)
    assert content(store.snapshot_reader()) == b"half, second"
    store.discard_snapshot(SENT)
    assert disk.files(SNAP) == [SNAP / snapshot_name(SENT)], "one that counts is not discarded"
    store.close()


def test_superseded_local_snapshot_is_rejected_and_removed() -> None:
    disk, store = follower()
    own = store.snapshot_writer(OWN)
    finish(store.receive_snapshot(SENT), b"sent")
    store.install_snapshot(SENT, BEHIND_SENT)
    finish(own, b"own")
    with pytest.raises(SwarmError, match="the snapshot at entry 4 is obsolete: the current one is at 50") as caught:
        store.activate_snapshot(OWN, BEHIND_SENT, keep_from=1)
    assert caught.value.code is Code.FAILED_PRECONDITION
    assert store.mark == SENT
    store.discard_snapshot(OWN)
    assert disk.files(SNAP) == [SNAP / snapshot_name(SENT)]
    store.close()


def test_pending_local_snapshot_is_not_discarded() -> None:
    _, store = follower()
    finish(store.snapshot_writer(OWN), b"own")
    store.discard_snapshot(OWN)
    store.activate_snapshot(OWN, PersistentRaftState(1, 7, 6), keep_from=1)
    assert content(store.snapshot_reader()) == b"own"
    store.close()


def test_inactive_received_snapshot_is_removed_on_restart() -> None:
    disk, store = follower()
    finish(store.receive_snapshot(SENT), b"sent")
    store.receive_snapshot(SENT).write(b"half")
    store.close()
    opened(disk.after_kill()).close()
    image = disk.after_kill()
    opened(image).close()
    assert image.files(SNAP) == []


@pytest.mark.parametrize(
    ("mark", "what"),
    [
        (SnapshotMark(50, 4), r"/member/snap refuses a snapshot at entry 50: it was not received"),
        (SnapshotMark(6, 3), r"/member/snap refuses to restart at entry 6: entries up to 6 are committed"),
    ],
)
def test_invalid_snapshot_install_changes_nothing(mark: SnapshotMark, what: str) -> None:
    disk, store = follower()
    if mark.index == 6:
        finish(store.receive_snapshot(mark), b"")
    before = disk.operations
    with pytest.raises(SwarmError, match=what) as caught:
        store.install_snapshot(mark, PersistentRaftState(4, 0, mark.index))
    assert (caught.value.code, disk.operations) == (Code.INTERNAL, before)
    store.close()


def test_open_readers_continue_after_their_snapshot_is_replaced() -> None:
    disk, store = follower()
    finish(store.snapshot_writer(OWN), b"own")
    store.activate_snapshot(OWN, PersistentRaftState(1, 7, 6), keep_from=1)
    first, second = store.snapshot_reader(), store.snapshot_reader()
    finish(store.receive_snapshot(SENT), b"sent")
    store.install_snapshot(SENT, BEHIND_SENT)
    third = store.snapshot_reader()
    assert [content(reader) for reader in (second, third, first)] == [b"own", b"sent", b"own"]
    store.close()
    assert disk.open_files == 0


def test_reader_can_open_while_newer_snapshots_arrive(tmp_path: Path) -> None:
    disk, directory = OsDisk(), tmp_path / "member"
    storage.create(disk, directory, METADATA, salt=SALT, segment_bytes=SEGMENT_BYTES)
    store, _ = RaftStorage.open(disk, directory, METADATA, segment_bytes=SEGMENT_BYTES)
    read: list[bytes] = []
    ended = threading.Event()

    def keep_reading() -> None:
        while not ended.is_set():
            reader = store.snapshot_reader()
            if reader is not None:
                read.append(b"%d" % reader.mark.index)
                assert content(reader) == read[-1]
        ended.clear()

    thread = threading.Thread(target=keep_reading)
    thread.start()
    for index in range(1, 60):
        mark = SnapshotMark(index, 1, CONF)
        finish(store.receive_snapshot(mark), b"%d" % index)
        store.install_snapshot(mark, PersistentRaftState(1, 0, index))
    ended.set()
    thread.join()
    store.close()
    assert not ended.is_set(), "it never failed"
    assert read


@pytest.mark.parametrize("what", ["rename", "sync_dir", "pwrite", "datasync", "unlink"])
def test_disk_failure_during_install_is_fatal(what: str) -> None:
    disk, store = follower()
    finish(store.receive_snapshot(SENT), b"sent")
    disk.fault = lambda step, _path: errno.EIO if step == what else None
    with pytest.raises(LogFailedError):
        store.install_snapshot(SENT, BEHIND_SENT)
    disk.fault = lambda _step, _path: None
    with pytest.raises(LogFailedError):
        store.append((), BEHIND_SENT)
    store.close()


def test_full_disk_fits_the_snapshot_mark_or_rejects_it_early() -> None:
    disk, store = follower()
    finish(store.receive_snapshot(SENT), b"sent")
    disk.capacity_bytes = disk.used_bytes
    votes = 0
    with pytest.raises(SwarmError, match="disk full on /member/wal"):
        for term in range(2, 100):
            store.reserve(0, 0, control=True)
            store.append((), PersistentRaftState(term, 2, 6))
            votes += 1
    assert votes > 1, "a vote may be given on a full disk"
    store.reserve_for_snapshot(SENT)
    with pytest.raises(SwarmError, match="disk full on /member/wal"):
        store.reserve_for_snapshot(SnapshotMark(50, 3, ConfState(voters=tuple(range(2000)))))
    store.install_snapshot(SENT, PersistentRaftState(votes + 1, 2, 50))
    store.reserve(0, 0, control=True)
    store.close()


def test_follower_with_full_disk_rejects_entries_before_writing() -> None:
    disk, store = follower()
    store.reserve(0, 0, control=True)
    disk.capacity_bytes = disk.used_bytes
    before = disk.operations, disk.files(WAL)
    with pytest.raises(SwarmError, match="disk full on /member/wal") as caught:
        store.reserve(3, 20_000)
    assert caught.value.code is Code.RESOURCE_EXHAUSTED
    assert disk.files(WAL) == before[1]
    store.close()
    _, state = RaftStorage.open(disk, MEMBER_DIR, METADATA, segment_bytes=SEGMENT_BYTES)
    assert len(state.entries) == 8
