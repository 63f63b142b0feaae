"""Loads the state to recover from: the manager's own snapshot and log, or a snapshot file. Changes nothing on disk."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from pathlib import Path

from swarmpy.backup.snapshot.format import SnapshotHeader
from swarmpy.backup.snapshot.reader import SnapshotFile
from swarmpy.errors import Code, SwarmError, precondition
from swarmpy.manager.raft.log.crypt import StorageCipher
from swarmpy.manager.raft.log.disk import Disk
from swarmpy.manager.raft.log.errors import corrupt_file_error
from swarmpy.manager.raft.log.replay import replay
from swarmpy.manager.raft.log.snapshot_file import SnapshotReader, snapshot_name
from swarmpy.manager.raft.log.storage import LOG_DIR, SNAPSHOT_DIR
from swarmpy.manager.raft.types import EntryKind, SnapshotMark
from swarmpy.manager.store.snapshot import SnapshotReader as StateReader
from swarmpy.manager.store.state import StoreState


@dataclass(frozen=True)
class RecoverySource:
    """A loaded state and its position in the Raft log.

    Attributes:
        index: the index of the last entry, counting entries without data.
        committed: the index of the last entry known to be committed.
        saved: the header of the snapshot file; None if the state is from this manager's own log.
    """

    state: StoreState
    index: int
    term: int
    committed: int
    saved: SnapshotHeader | None = None


def read_log(disk: Disk, directory: Path, sealer: StorageCipher, cluster_id: str) -> RecoverySource:
    """Return the state after replaying every entry in `directory`, including those not known to be committed.

    Raises:
        SwarmError: NOT_FOUND, CORRUPT, FAILED_PRECONDITION: there is no log, it is damaged, or its key is missing.
    """
    log = replay(disk, directory / LOG_DIR, sealer)
    if log.metadata.cluster_id != cluster_id:
        raise precondition(f"{directory} belongs to cluster {log.metadata.cluster_id}, not to {cluster_id}")
    state = _read_snapshot(disk, directory / SNAPSHOT_DIR, log.mark, sealer) if log.mark.index else StoreState()
    for entry in log.entries:
        if entry.index > log.mark.index and entry.kind is EntryKind.NORMAL:
            state.apply(entry.index, entry.data)
    last_term = log.entries[-1].term if log.entries else log.mark.term
    return RecoverySource(state, log.tail.last_index, max(log.hard_state.term, last_term), log.tail.committed)


def read_file(path: Path, cluster_id: str) -> RecoverySource:
    """Load a snapshot file. Raises CORRUPT if it is damaged, or FAILED_PRECONDITION if it is from another cluster."""
    with SnapshotFile(path) as file:
        state, header = _restore(file.chunks()), file.header
    if header.cluster.id != cluster_id:
        raise precondition(f"{path} is a snapshot of cluster {header.cluster.id}, not of {cluster_id}")
    if (state.revision, state.index) != (header.revision, header.index):
        raise SwarmError(
            Code.CORRUPT,
            f"{path} declares revision {header.revision}, but contains revision {state.revision}: use another snapshot",
        )
    return RecoverySource(state, header.index, header.term, header.index, header)


def _read_snapshot(disk: Disk, directory: Path, mark: SnapshotMark, sealer: StorageCipher) -> StoreState:
    path = directory / snapshot_name(mark)
    try:
        reader = SnapshotReader(disk, path, sealer)
    except FileNotFoundError as error:
        raise corrupt_file_error(path, 0, "the file is missing") from error
    try:
        return _restore(reader.chunks())
    finally:
        reader.close()


def _restore(chunks: Iterable[bytes]) -> StoreState:
    reader = StateReader()
    for chunk in chunks:
        for _ in reader.feed(chunk):
            pass
    return reader.finish()
