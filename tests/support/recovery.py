"""Helpers for recovery tests: a manager directory left by a former Raft group, and a disk that crashes on demand."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Final

from swarmpy.manager.raft.log import storage
from swarmpy.manager.raft.log.crypt import AesGcmCipher, StorageCipher
from swarmpy.manager.raft.log.disk import File, OsDisk, OsFile
from swarmpy.manager.raft.log.key_file import key_file_path, load_or_create_key
from swarmpy.manager.raft.log.storage import RaftStorage
from swarmpy.manager.raft.types import ConfState, Entry, EntryKind, LogMetadata, PersistentRaftState, SnapshotMark
from swarmpy.manager.store.snapshot import Snapshot
from swarmpy.manager.store.state import StoreState

SEGMENT_BYTES: Final = 64 * 1024


def counting_bytes(size: int) -> bytes:
    return bytes(n % 256 for n in range(size))


def make_sealer(directory: Path) -> StorageCipher:
    """Return the sealer for a manager's log, creating its key if needed."""
    path = key_file_path(directory / "raft")
    return AesGcmCipher((load_or_create_key(path, counting_bytes),), counting_bytes, path)


def write_log(
    directory: Path, metadata: LogMetadata, entries: Sequence[bytes], *, committed: int, snapshot: int = 0
) -> None:
    """Write entries 1 to n of term 2 as a member of a group of three, with a snapshot at index `snapshot` if set."""
    sealer, raft = make_sealer(directory), directory / "raft"
    conf = ConfState(voters=(1, 2, 3))
    storage.create(OsDisk(), raft, metadata, conf, salt=5, segment_bytes=SEGMENT_BYTES, sealer=sealer)
    log, _ = RaftStorage.open(OsDisk(), raft, metadata, segment_bytes=SEGMENT_BYTES, sealer=sealer)
    try:
        stored = [Entry(2, index, EntryKind.NORMAL, data) for index, data in enumerate(entries, 1)]
        hard = PersistentRaftState(2, 1, committed)
        log.append(stored, hard)
        if snapshot:
            state = StoreState()
            for entry in stored[:snapshot]:
                state.apply(entry.index, entry.data)
            mark = SnapshotMark(snapshot, 2, conf)
            writer = log.snapshot_writer(mark)
            for chunk in Snapshot(state):
                writer.write(chunk)
            writer.finish()
            log.activate_snapshot(mark, hard, keep_from=snapshot + 1)
    finally:
        log.close()


class SimulatedCrash(BaseException):
    """A simulated process crash. It is not an `Exception`, so the code under test cannot catch it."""


class CrashingDisk(OsDisk):
    """The real file system, with a crash at operation `crash_at`. `unsynced` tracks what a power failure could lose."""

    def __init__(self, crash_at: int = 0) -> None:
        self.crash_at, self.operations = crash_at, 0
        self.unsynced: set[Path] = set()

    def step(self) -> None:
        self.operations += 1
        if self.operations == self.crash_at:
            raise SimulatedCrash

    def make_dir(self, path: Path) -> None:
        self.step()
        super().make_dir(path)

    def create(self, path: Path) -> File:
        self.step()
        self.unsynced.add(path.parent)
        return _CrashingFile(self, path, super().create(path))

    def rename(self, old: Path, new: Path) -> None:
        self.step()
        if old.is_dir():
            below = [path for path in self.unsynced if path.is_relative_to(old) or path == old.parent]
            assert not below, f"{old} is renamed, and these are not safe yet: {below}"
        super().rename(old, new)
        self.unsynced.add(new.parent)
        if old in self.unsynced:
            self.unsynced.remove(old)
            self.unsynced.add(new)

    def unlink(self, path: Path) -> None:
        self.step()
        super().unlink(path)
        self.unsynced.add(path.parent)

    def sync_dir(self, path: Path) -> None:
        self.step()
        super().sync_dir(path)
        self.unsynced.discard(path)


class _CrashingFile(OsFile):
    def __init__(self, disk: CrashingDisk, path: Path, file: File) -> None:
        assert isinstance(file, OsFile)
        super().__init__(file._fd)
        self._disk, self._path = disk, path

    def pwrite(self, data: bytes, offset: int) -> None:
        self._disk.step()
        super().pwrite(data, offset)
        self._disk.unsynced.add(self._path)

    def allocate(self, size_bytes: int) -> None:
        self._disk.step()
        # Allocating the default 64 MiB for every crash point would dominate the test's run time.
        super().allocate(min(size_bytes, SEGMENT_BYTES))
        self._disk.unsynced.add(self._path)

    def datasync(self) -> None:
        self._disk.step()
        super().datasync()
        self._disk.unsynced.discard(self._path)
