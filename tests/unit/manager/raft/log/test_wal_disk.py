"""The write-ahead log on disks that are full, fail, or lose what was not synced."""

from __future__ import annotations

import contextlib
import errno
import random
from pathlib import Path

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft.log.disk import OsDisk
from swarmpy.manager.raft.log.errors import LogFailedError
from swarmpy.manager.raft.log.wal import WriteAheadLog
from swarmpy.manager.raft.types import PersistentRaftState, SnapshotMark
from tests.support.disk import Crash, FakeDisk
from tests.support.wal import (
    CONF,
    DIR,
    METADATA,
    PLAIN,
    SEGMENT_BYTES,
    disk_with_entries,
    entry,
    indexes,
    new_disk,
    reopen,
    replay,
)


def test_open_fails_if_the_log_cannot_be_synced() -> None:
    disk = disk_with_entries(2)
    disk.fault = lambda step, _path: errno.EIO if step == "datasync" else None
    with pytest.raises(LogFailedError, match="opening"):
        reopen(disk)
    assert disk.open_files == 0


def test_open_syncs_the_frames_it_reads() -> None:
    """A killed process leaves a whole frame that was never synced; believing it means to sync it first."""
    disk = disk_with_entries(2, 10)
    log, _ = reopen(disk)
    disk.crash_at = disk.operations + 2
    with pytest.raises(Crash):
        log.append([entry(3)], None)
    disk = disk.after_kill()
    assert indexes(disk) == [1, 2, 3]
    for seed in range(20):
        assert indexes(disk.after_power_loss(random.Random(seed))) == [1, 2, 3]


def test_full_disk_rejects_before_writing_and_recovers() -> None:
    disk = new_disk()
    log, _ = reopen(disk)
    disk.capacity_bytes = disk.used_bytes
    accepted = 0
    with pytest.raises(SwarmError, match=r"^disk full on /wal: \d+ more bytes") as caught:
        for index in range(1, 100):
            log.reserve(1, 1000)
            log.append([entry(index, 1000)], None)
            accepted = index
    assert caught.value.code is Code.RESOURCE_EXHAUSTED
    assert caught.value.retryable
    log.reserve(0, 0, control=True)
    log.append([], PersistentRaftState(1, 7, accepted))
    assert [p.name for p in disk.files(DIR) if p.suffix != ".wal"] == []
    disk.capacity_bytes = None
    log.reserve(1, 1000)
    log.append([entry(accepted + 1, 1000)], None)
    log.close()
    assert indexes(disk) == list(range(1, accepted + 2))


@pytest.mark.parametrize("what", ["pwrite", "datasync"])
def test_failed_write_or_sync_is_fatal(what: str) -> None:
    disk = new_disk()
    log, _ = reopen(disk)
    log.append([entry(1)], None)
    calls = 0

    def fail(step: str, _path: Path) -> int | None:
        nonlocal calls
        calls += step == what
        return errno.EIO if step == what else None

    disk.fault = fail
    with pytest.raises(LogFailedError, match=r"writing /wal/0.*\.wal failed \(Input/output error\)"):
        log.append([entry(2)], None)
    disk.fault = lambda _step, _path: None
    before = disk.operations
    with pytest.raises(LogFailedError):
        log.reserve(1, 10)
    with pytest.raises(LogFailedError):
        log.append([entry(2)], None)
    assert (disk.operations, calls) == (before, 1), "never tried again"
    log.close()


@pytest.mark.parametrize("what", ["pwrite", "datasync", "rename", "sync_dir", "create", "allocate"])
def test_failure_during_segment_rotation_is_fatal(what: str) -> None:
    disk = disk_with_entries(2)
    log, _ = reopen(disk)
    disk.fault = lambda step, _path: errno.EIO if step == what else None
    with pytest.raises(LogFailedError):
        log.reserve(1, SEGMENT_BYTES)
    disk.fault = lambda _step, _path: None
    with pytest.raises(LogFailedError):
        log.append([entry(3)], None)
    log.close()
    assert indexes(disk) == [1, 2]


def test_next_segment_is_preallocated() -> None:
    disk = new_disk()
    log, _ = reopen(disk)
    log.preallocate_segment()
    assert len(disk.files(DIR)) == 1
    log.append([entry(1, SEGMENT_BYTES // 2)], None)
    log.preallocate_segment()
    assert len(disk.files(DIR)) == 2
    disk.capacity_bytes = disk.used_bytes
    log.reserve(1, SEGMENT_BYTES // 2)
    log.append([entry(2, SEGMENT_BYTES // 2)], None)
    log.close()
    assert indexes(disk) == [1, 2]


def test_log_works_on_the_real_file_system(tmp_path: Path) -> None:
    disk = OsDisk()
    WriteAheadLog.create(disk, tmp_path, METADATA, SnapshotMark(conf=CONF), PLAIN, salt=1, segment_bytes=SEGMENT_BYTES)
    log = WriteAheadLog.resume(disk, tmp_path, replay(disk, tmp_path), PLAIN, segment_bytes=SEGMENT_BYTES)
    for index in range(1, 30):
        log.reserve(1, 1500)
        log.append([entry(index, 1500)], PersistentRaftState(1, 7, index - 1))
        log.preallocate_segment()
    log.close()
    state = replay(disk, tmp_path)
    assert [e.index for e in state.entries] == list(range(1, 30))
    assert all(p.stat().st_size == SEGMENT_BYTES for p in tmp_path.glob("*.wal"))
    assert state.hard_state == PersistentRaftState(1, 7, 28)


def test_each_release_and_each_restart_opens_half_of_what_is_left_of_the_reserve() -> None:
    disk, size_bytes = FakeDisk(), 1 << 20
    disk.make_dir(DIR)
    WriteAheadLog.create(disk, DIR, METADATA, SnapshotMark(conf=CONF), PLAIN, salt=42, segment_bytes=size_bytes)
    log = WriteAheadLog.resume(disk, DIR, replay(disk), PLAIN, segment_bytes=size_bytes)

    def kib_until_full() -> int:
        disk.capacity_bytes, first = disk.used_bytes, log.tail.last_index
        with contextlib.suppress(SwarmError):
            while True:
                log.reserve(1, 800)
                log.append([entry(log.tail.last_index + 1, 800)])
        return log.tail.last_index - first

    assert (kib_until_full(), kib_until_full()) == (894, 0)
    log.release_reserve()
    log.release_reserve()  # as for each service of a stack
    assert kib_until_full() == 64
    log.close()
    log = WriteAheadLog.resume(disk, DIR, replay(disk), PLAIN, segment_bytes=size_bytes)
    assert kib_until_full() == 32

    log.release_reserve()
    disk.capacity_bytes = None
    log.preallocate_segment()
    assert kib_until_full() == 895, "it moves to the next segment at once, which has a whole reserve"
