"""The write-ahead log: round trips, and the handling of corruption that DESIGN.md specifies."""

from __future__ import annotations

import random
import re
from collections.abc import Iterator

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft.log.frame import SECTOR_BYTES, WalSegmentHeader, decode_segment_header, encode_segment_header
from swarmpy.manager.raft.types import ConfState, Entry, EntryKind, PersistentRaftState, SnapshotMark
from tests.support.raft_member import frames
from tests.support.sampling import sample_cases
from tests.support.wal import (
    CONF,
    DIR,
    METADATA,
    SEGMENT_BYTES,
    disk_with_entries,
    entry,
    indexes,
    new_disk,
    reopen,
    replay,
)


def test_all_record_types_round_trip() -> None:
    disk = new_disk()
    log, state = reopen(disk)
    assert (state.metadata, state.hard_state, state.mark) == (METADATA, PersistentRaftState(), SnapshotMark(conf=CONF))
    entries = [Entry(1, 1, EntryKind.NOOP, b""), entry(2, 700), Entry(2, 3, EntryKind.CONF_CHANGE, b"joint")]
    log.append(entries[:2], PersistentRaftState(1, 7, 0))
    log.append(entries[2:], PersistentRaftState(2, 7, 2))
    mark = SnapshotMark(2, 1, ConfState((7,), (8,), (9,), (10,), True))
    log.append([], None, mark)
    log.close()
    _, state = reopen(disk)
    assert (state.entries, state.hard_state, state.mark) == (entries, PersistentRaftState(2, 7, 2), mark)


def test_new_log_survives_power_loss() -> None:
    for seed in range(10):
        assert indexes(new_disk().after_power_loss(random.Random(seed))) == []


def test_segments_are_rotated_and_compacted() -> None:
    disk = disk_with_entries(40)
    assert len(disk.files(DIR)) > 3
    assert indexes(disk) == list(range(1, 41))
    log, _ = reopen(disk)
    log.append([], None, SnapshotMark(30, 1, CONF))
    log.append([], PersistentRaftState(1, 7, 40))
    removed = log.compact(25)
    assert removed > 0
    log.append([entry(41)], None)
    log.close()
    held = indexes(disk)
    assert held == list(range(held[0], 42))
    assert 1 < held[0] <= 26, "nothing above the limit is gone"


def test_oversized_entry_gets_its_own_segment() -> None:
    disk = new_disk()
    log, _ = reopen(disk)
    log.reserve(1, 5 * SEGMENT_BYTES)
    log.append([entry(1, 5 * SEGMENT_BYTES)], None)
    log.append([entry(2)], None)
    log.close()
    _, state = reopen(disk)
    assert [len(e.data) for e in state.entries] == [5 * SEGMENT_BYTES, 20]


def broken(data: bytes, offset: int, size: int) -> Iterator[bytes]:
    """Yield a file whose last frame, of `size` bytes at `offset`, is broken in every way a crash may."""
    rng = random.Random(1)
    for cut in sample_cases(range(offset, offset + size)):
        yield data[:cut]
    for at in sample_cases(range(offset, offset + size)):
        flipped = bytearray(data)
        flipped[at] ^= 1 << rng.randrange(8)
        yield bytes(flipped)
    for start in sample_cases(range(offset, offset + size, 7)):
        yield data[:start] + bytes(offset + size - start) + data[offset + size :]
    for start in range(offset, offset + size, SECTOR_BYTES):
        yield data[:start] + bytes(SECTOR_BYTES) + data[start + SECTOR_BYTES :]
        yield data[:start] + rng.randbytes(len(data) - start)


@pytest.mark.slow
@pytest.mark.parametrize("count", [1, 4, 9, 10, 11, 12])
def test_torn_last_frame_is_dropped_and_writing_continues(count: int) -> None:
    """Some of the counts leave the frame first in its segment, last in it, or the segment's own."""
    sound = disk_with_entries(count, 1000)
    path, offset, last = frames(sound, DIR)[-1]
    data = sound.read(path)
    for variant in broken(data, offset, last.size_bytes):
        if variant == data:
            continue
        disk = sound.after_kill()
        disk.write(path, variant)
        log, state = reopen(disk)
        assert [e.index for e in state.entries] == list(range(1, count))
        log.append([entry(count, 50)], None)
        log.close()
        assert indexes(disk) == list(range(1, count + 1))


def test_garbage_after_the_last_frame_is_durably_cleared() -> None:
    disk = disk_with_entries(2, 100)
    path, offset, last = frames(disk, DIR)[-1]
    end = offset + last.size_bytes
    data = disk.read(path)
    disk.write(path, data[:end] + random.Random(2).randbytes(len(data) - end))
    assert indexes(disk) == [1, 2]
    lost_power = disk.after_power_loss(random.Random(0))
    assert lost_power.read(path) == data


def test_torn_head_of_the_last_segment_drops_the_segment() -> None:
    disk = disk_with_entries(9)
    log, _ = reopen(disk)
    log.reserve(1, SEGMENT_BYTES // 2)
    log.close()
    path, offset, last = frames(disk, DIR)[-1]
    assert (offset, last.records) == (SECTOR_BYTES, 3)
    for at in range(offset, offset + last.size_bytes):
        image = disk.after_kill()
        data = bytearray(image.read(path))
        data[at] ^= 4
        image.write(path, bytes(data))
        assert indexes(image) == list(range(1, 10))
        assert path not in image.files(DIR)


def test_corrupt_head_followed_by_frames_is_not_a_torn_tail() -> None:
    disk = disk_with_entries(12)
    path = disk.files(DIR)[-1]
    data = bytearray(disk.read(path))
    inside = [offset for its_path, offset, _ in frames(disk, DIR) if its_path == path]
    assert len(inside) > 1
    for offset in inside:
        data[offset] ^= 1
    disk.write(path, bytes(data))
    with pytest.raises(SwarmError, match=f"{path} is damaged at byte {SECTOR_BYTES}: .* frames were written after it"):
        reopen(disk)


@pytest.mark.slow
def test_bit_flip_before_the_last_frame_reports_file_and_offset() -> None:
    sound = disk_with_entries(36, 400)
    assert len(sound.files(DIR)) == 2
    disk, rng = sound.after_kill(), random.Random(3)
    for path, offset, frame in frames(sound, DIR)[:-1]:
        data = sound.read(path)
        expected = re.compile(rf"{path} is damaged at byte {offset}: ")
        for at in sample_cases(range(offset, offset + frame.size_bytes)):
            changed = data[:at] + bytes([data[at] ^ 1 << rng.randrange(8)]) + data[at + 1 :]
            disk.write(path, changed)
            with pytest.raises(SwarmError, match=expected) as caught:
                replay(disk, DIR)
            assert caught.value.code is Code.CORRUPT
        disk.write(path, data)


def test_opening_a_corrupt_log_changes_nothing() -> None:
    disk = disk_with_entries(12)
    path, offset, _ = frames(disk, DIR)[2]
    disk.create(DIR / "next.tmp").close()
    data = disk.read(path)
    disk.write(path, data[:offset] + b"?" + data[offset + 1 :])
    before = disk.operations
    with pytest.raises(SwarmError):
        reopen(disk)
    assert (disk.operations, disk.open_files) == (before, 0)


@pytest.mark.parametrize("spoil", ["zeros", "cut", "swap"])
def test_multi_byte_corruption_is_rejected(spoil: str) -> None:
    disk = disk_with_entries(12)
    found = frames(disk, DIR)
    path, offset, frame = found[3]
    data = disk.read(path)
    end = offset + frame.size_bytes
    following = data[end : end + found[4][2].size_bytes]
    changed = {
        "zeros": data[:offset] + bytes(frame.size_bytes) + data[end:],
        "cut": data[:offset],
        "swap": data[:offset] + following + data[offset:end] + data[end + len(following) :],
    }[spoil]
    disk.write(path, changed)
    with pytest.raises(SwarmError, match=f"{path} is damaged at byte {offset}"):
        reopen(disk)


def test_every_byte_of_a_segment_header_is_checked() -> None:
    sound = disk_with_entries(12)
    for path in sound.files(DIR):
        for at in range(0, SECTOR_BYTES, 3):
            disk = sound.after_kill()
            data = bytearray(disk.read(path))
            data[at] ^= 1
            disk.write(path, bytes(data))
            with pytest.raises(SwarmError, match=f"{path} is damaged at byte 0: "):
                reopen(disk)


def test_a_missing_segment_is_refused() -> None:
    sound = disk_with_entries(24)
    names = sound.files(DIR)
    disk = sound.after_kill()
    disk.unlink(names[1])
    with pytest.raises(SwarmError, match=r"segments 2 to 2 are missing before it"):
        reopen(disk)
    disk = sound.after_kill()
    disk.unlink(names[0])
    with pytest.raises(SwarmError, match=r"entries 1 to \d+ are missing"):
        reopen(disk)


def test_frames_embedded_in_entry_data_are_not_parsed() -> None:
    """A user may well store a copy of this very log in the cluster, aligned as it may be."""
    disk = disk_with_entries(6, 600)
    path, _, _ = frames(disk, DIR)[-1]
    copy = disk.read(path)
    log, _ = reopen(disk)
    payload = bytes(SECTOR_BYTES - 40 - 24) + copy
    log.append([Entry(1, 7, EntryKind.NORMAL, payload)], None)
    log.close()
    path, offset, _ = frames(disk, DIR)[-1]
    data = bytearray(disk.read(path))
    data[offset + 9] ^= 1
    disk.write(path, bytes(data))
    assert indexes(disk) == [1, 2, 3, 4, 5, 6]


def test_newer_format_and_unknown_codec_have_specific_errors() -> None:
    for change, sentence in (
        (
            {"version": 2},
            "has format version 2, written by a newer swarmpy; this release reads up to version 1: start the newer "
            "version again",
        ),
        (
            {"codec": 2},
            "is written with codec 2, which this swarmpy does not know: start the version that wrote it",
        ),
    ):
        disk = disk_with_entries(1)
        (path,) = disk.files(DIR)
        data = disk.read(path)
        header = decode_segment_header(data[:SECTOR_BYTES])
        assert isinstance(header, WalSegmentHeader)
        fields = {name: getattr(header, name) for name in header.__slots__}
        disk.write(path, encode_segment_header(WalSegmentHeader(**{**fields, **change})) + data[SECTOR_BYTES:])
        with pytest.raises(SwarmError) as caught:
            reopen(disk)
        assert (caught.value.code, caught.value.message) == (Code.FAILED_PRECONDITION, f"{path} {sentence}")
