"""Encryption at rest: no plaintext reaches the disk, and key errors are distinguished from corruption."""

from __future__ import annotations

import random
import re
import zlib
from pathlib import Path

import pytest

from swarmpy.errors import Code, SwarmError
from swarmpy.manager.raft.log import storage
from swarmpy.manager.raft.log.crypt import (
    OVERHEAD_BYTES,
    AesGcmCipher,
    DecryptionError,
    LogEncryptionKey,
    PlaintextCipher,
    StorageCipher,
)
from swarmpy.manager.raft.log.storage import RaftStorage
from swarmpy.manager.raft.types import ConfState, Entry, EntryKind, PersistentRaftState, SnapshotMark
from tests.support.disk import FakeDisk
from tests.support.raft_member import MEMBER_DIR, METADATA, SALT, SNAP, WAL, frames
from tests.support.storage_model import KEY, new_sealer

KEY_FILE = Path("/raft-key")
KEY_ID = f"{KEY.key_id:016x}"
OTHER_KEY = LogEncryptionKey.from_secret(bytes(32))
CONF = ConfState(voters=(7,))
MARK = SnapshotMark(2, 1, CONF)
SECRET_WORDS = b"a password that nobody may read"
WAY_OUT = (
    "Restore its key file. If the key file is lost: with other managers up, run `swarmpy swarm leave --force`"
    " on this node and join again; if it is the only manager, restore a snapshot"
)


def opened(disk: FakeDisk, sealer: StorageCipher | None) -> RaftStorage:
    return RaftStorage.open(disk, MEMBER_DIR, METADATA, segment_bytes=8192, sealer=sealer)[0]


def entry(index: int) -> Entry:
    return Entry(1, index, EntryKind.NORMAL, SECRET_WORDS + b"%d" % index)


def written(sealer: StorageCipher | None) -> FakeDisk:
    """Return a disk with two entries in a snapshot and one behind it."""
    disk = FakeDisk()
    storage.create(disk, MEMBER_DIR, METADATA, CONF, salt=SALT, segment_bytes=8192, sealer=sealer)
    store = opened(disk, sealer)
    store.append([entry(1), entry(2)], PersistentRaftState(1, 7, 2))
    writer = store.snapshot_writer(MARK)
    writer.write(SECRET_WORDS)
    writer.write(b"")
    writer.finish()
    store.activate_snapshot(MARK, PersistentRaftState(1, 7, 2), keep_from=3)
    store.append([entry(3)], PersistentRaftState(1, 7, 2))
    store.close()
    return disk


def contents(disk: FakeDisk, sealer: StorageCipher | None) -> tuple[list[Entry], list[bytes]]:
    store, state = RaftStorage.open(disk, MEMBER_DIR, METADATA, segment_bytes=8192, sealer=sealer)
    try:
        reader = store.snapshot_reader()
        assert reader is not None
        try:
            return state.entries, list(reader.chunks())
        finally:
            reader.close()
    finally:
        store.close()


def all_bytes(disk: FakeDisk) -> bytes:
    return b"".join(disk.read(path) for folder in (WAL, SNAP) for path in disk.files(folder))


def test_sealed_data_opens_only_with_the_same_context() -> None:
    sealer = new_sealer()
    sealed = sealer.seal(b"hello", b"here")
    assert len(sealed) == 5 + sealer.overhead_bytes == 5 + OVERHEAD_BYTES
    assert sealer.open(1, memoryview(sealed), b"here") == b"hello"
    assert sealer.seal(b"hello", b"here") != sealed, "a nonce is never used twice"
    with pytest.raises(DecryptionError) as caught:
        sealer.open(1, sealed, b"there")
    assert caught.value.is_damage
    for at in range(8, len(sealed)):
        with pytest.raises(DecryptionError):
            sealer.open(1, sealed[:at] + bytes([sealed[at] ^ 1]) + sealed[at + 1 :], b"here")
    with pytest.raises(DecryptionError, match="too short"):
        sealer.open(1, sealed[:35], b"here")


def test_key_repr_hides_the_secret() -> None:
    assert "\\x00" not in repr(OTHER_KEY)
    assert "secret" not in repr(OTHER_KEY)


def test_encrypted_log_is_readable_only_with_the_key() -> None:
    disk = written(new_sealer())
    for words in (SECRET_WORDS, b"cluster1", b"voters"):
        assert words not in all_bytes(disk)
        assert words in all_bytes(written(None)) or words == b"cluster1"
    assert contents(disk, new_sealer(2)) == ([entry(1), entry(2), entry(3)], [SECRET_WORDS, b""])
    assert storage.is_encrypted(disk, MEMBER_DIR)
    assert not storage.is_encrypted(written(None), MEMBER_DIR)
    assert not storage.is_encrypted(FakeDisk(), MEMBER_DIR)


@pytest.mark.slow
@pytest.mark.parametrize("large_bytes", [1, 300_000, 1_000_000])
def test_encryption_is_detected_from_the_last_frame(large_bytes: int) -> None:
    disk = FakeDisk()
    storage.create(disk, MEMBER_DIR, METADATA, CONF, salt=SALT)
    for index, sealer in enumerate((None, None, new_sealer()), 1):
        assert not storage.is_encrypted(disk, MEMBER_DIR)
        store, _ = RaftStorage.open(disk, MEMBER_DIR, METADATA, sealer=sealer)
        store.append([Entry(1, index, EntryKind.NORMAL, bytes(large_bytes))], None)
        store.close()
    assert storage.is_encrypted(disk, MEMBER_DIR)


def test_plaintext_log_stays_readable_after_enabling_encryption() -> None:
    disk = written(None)
    store = opened(disk, new_sealer())
    store.append([entry(4)], None)
    store.close()
    assert storage.is_encrypted(disk, MEMBER_DIR)
    assert contents(disk, new_sealer(2)) == ([entry(n) for n in range(1, 5)], [SECRET_WORDS, b""])
    assert SECRET_WORDS + b"4" not in all_bytes(disk)


def test_older_key_decrypts_its_own_frames() -> None:
    disk = written(new_sealer())
    both = AesGcmCipher([OTHER_KEY, KEY], random.Random(3).randbytes, KEY_FILE)
    store = opened(disk, both)
    store.append([entry(4)], None)
    store.close()
    assert contents(disk, both)[0] == [entry(n) for n in range(1, 5)]
    with pytest.raises(SwarmError, match="is encrypted with key"):
        opened(disk, new_sealer())


def test_missing_or_wrong_key_is_reported_and_changes_nothing() -> None:
    disk = written(new_sealer())
    (path,) = disk.files(WAL)
    before = disk.operations
    with pytest.raises(SwarmError) as caught:
        opened(disk, None)
    assert caught.value.code is Code.FAILED_PRECONDITION
    assert caught.value.message == (
        f"{path} is encrypted with key {KEY_ID}, and the key file /raft-key is missing; nothing was changed. {WAY_OUT}"
    )
    with pytest.raises(SwarmError) as caught:
        opened(disk, AesGcmCipher([OTHER_KEY], random.Random(1).randbytes, KEY_FILE))
    assert caught.value.code is Code.FAILED_PRECONDITION
    assert caught.value.message == (
        f"{path} is encrypted with key {KEY_ID}, but /raft-key holds key {OTHER_KEY.key_id:016x}; nothing was"
        f" changed. {WAY_OUT}"
    )
    assert (disk.operations, disk.open_files) == (before, 0)


def test_snapshot_with_another_key_reports_the_key_id() -> None:
    disk = written(None)
    (path,) = disk.files(SNAP)
    disk.write(path, written(new_sealer()).read(path))
    store = opened(disk, None)
    with pytest.raises(SwarmError, match=re.escape(f"{path} is encrypted with key {KEY_ID}")) as caught:
        store.snapshot_reader()
    assert caught.value.code is Code.FAILED_PRECONDITION
    store.close()
    assert disk.open_files == 0


def test_tampered_frame_with_valid_checksum_is_corruption() -> None:
    disk = written(new_sealer())
    path, offset, frame = frames(disk)[1]
    data = bytearray(disk.read(path))
    data[offset + 40 + 25] ^= 1
    forged = bytes(data[offset : offset + frame.size_bytes])
    crc = zlib.crc32(forged[40:], zlib.crc32(forged[:36], frame.chain))
    data[offset + 36 : offset + 40] = crc.to_bytes(4, "little")
    disk.write(path, bytes(data))
    with pytest.raises(SwarmError) as caught:
        opened(disk, new_sealer())
    assert caught.value.code is Code.CORRUPT
    assert caught.value.message == (
        f"{path} is damaged at byte {offset}: authentication with key {KEY_ID} failed: the data was modified;"
        " nothing was changed. What to do: with other managers up, run `swarmpy swarm leave --force` on this node and"
        " join again; if it is the only manager, restore a snapshot"
    )


def test_chunks_of_two_encrypted_snapshots_cannot_be_spliced() -> None:
    """Not even of two at the same place, with the checksums made right."""
    one, two = written(new_sealer(1)), written(new_sealer(2))
    (path,) = one.files(SNAP)
    data = two.read(path)
    header = 32 + int.from_bytes(data[12:16], "little")
    mixed, crc = b"", 0
    for source, start, size in (
        (one.read(path), 0, header),
        (data, header + 4, 16 + OVERHEAD_BYTES + len(SECRET_WORDS)),
    ):
        piece = source[start : start + size]
        crc = zlib.crc32(piece, crc)
        mixed += piece + crc.to_bytes(4, "little")
    one.write(path, mixed)
    store = opened(one, new_sealer())
    reader = store.snapshot_reader()
    assert reader is not None
    with pytest.raises(SwarmError, match=re.escape(f"{path} is damaged at byte {header + 4}: authentication")):
        list(reader.chunks())
    reader.close()
    store.close()


def test_plaintext_sealer_rejects_encrypted_data() -> None:
    plain = PlaintextCipher(KEY_FILE)
    assert plain.open(0, plain.seal(b"x", b""), b"") == b"x"
    with pytest.raises(DecryptionError) as caught:
        plain.open(1, new_sealer().seal(b"x", b""), b"")
    assert not caught.value.is_damage
