"""A single Raft member whose state machine lists the applied entries."""

from __future__ import annotations

import random
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Final

from swarmpy.errors import SwarmError
from swarmpy.manager.raft.delivery import ApplyBatch, Waiter
from swarmpy.manager.raft.log import storage
from swarmpy.manager.raft.log.disk import Disk
from swarmpy.manager.raft.log.frame import SECTOR_BYTES, WalFrame, decode_frame, decode_segment_header
from swarmpy.manager.raft.log.storage import LOG_DIR, SNAPSHOT_DIR
from swarmpy.manager.raft.node import RaftNode, RaftNodeConfig
from swarmpy.manager.raft.types import ConfState, EntryKind, LeadershipStatus, LogMetadata, LogPosition, Message
from tests.support.disk import FakeDisk

MEMBER_DIR: Final = Path("/member")
WAL: Final = MEMBER_DIR / LOG_DIR
SNAP: Final = MEMBER_DIR / SNAPSHOT_DIR
METADATA: Final = LogMetadata("cluster1", 7)
SALT: Final = 0x1234_5678_9ABC_DEF0
SMALL_CONFIG: Final = RaftNodeConfig(segment_bytes=8 * 1024, keep_entries=3)


def new_log(disk: Disk, directory: Path = MEMBER_DIR, config: RaftNodeConfig = SMALL_CONFIG) -> None:
    """Create a log for the member `METADATA`."""
    conf = ConfState(voters=(METADATA.member_id,))
    storage.create(disk, directory, METADATA, conf, salt=SALT, segment_bytes=config.segment_bytes)


class SingleMember:
    """One run of the sole member of a group. Implements `swarmpy.manager.raft.delivery.RaftOutput`.

    `applied` is its state: the committed proposals in order, including those restored from a snapshot.
    """

    def __init__(self, disk: Disk, directory: Path = MEMBER_DIR, config: RaftNodeConfig = SMALL_CONFIG) -> None:
        self.node = RaftNode.open(disk, directory, METADATA, config, rng=random.Random(1))
        self.applied: list[bytes] = []
        self.leadership: list[LeadershipStatus] = []
        self._outcomes: dict[Waiter, object] = {}
        self._delivered: list[int] = []
        self._index = self.node.applied_index
        reader = self.node.snapshot_reader()
        if reader is not None:
            try:
                self.applied.extend(reader.chunks())
            finally:
                reader.close()

    def start(self) -> SingleMember:
        """Become leader and apply the whole log."""
        self.node.start(self)
        self._run()
        return self

    def propose(self, *batch: bytes) -> list[int | SwarmError]:
        """Propose a batch in one frame. Return each proposal's index if it was acknowledged, or else its error."""
        waiters = [object() for _ in batch]
        self.node.propose(list(zip(batch, waiters, strict=True)))
        self._run()
        return [_index_of(self._outcomes.pop(waiter)) for waiter in waiters]

    def tick(self) -> None:
        self.node.tick()
        self._run()

    def snapshot(self) -> None:
        """Write the state as a snapshot, a chunk for each applied proposal, and compact."""
        mark = self.node.mark_at(self.node.applied_index)
        writer = self.node.snapshot_writer(mark)
        for data in self.applied:
            writer.write(data)
        writer.finish()
        self.node.activate_snapshot(mark)

    def close(self) -> None:
        self.node.close()

    def _run(self) -> None:
        self.node.run()
        while self._delivered:
            self.node.applied(self._delivered.pop(0))
            self.node.run()

    # RaftOutput

    def send(self, messages: Sequence[Message]) -> None:
        raise AssertionError(f"an only member has nobody to send to: {messages}")

    def send_snapshot(self, message: Message) -> None:
        raise AssertionError(f"an only member has nobody to send to: {message}")

    def deliver(self, delivery: ApplyBatch) -> None:
        for entry in delivery.entries:
            assert entry.index == self._index + 1, "in order, without holes"
            self._index = entry.index
            if entry.kind is EntryKind.NORMAL:
                self.applied.append(entry.data)
        self._outcomes.update(delivery.settled)
        if delivery.leadership is not None:
            self.leadership.append(delivery.leadership)
        if delivery.last_index:
            self._delivered.append(delivery.last_index)


def _index_of(outcome: object) -> int | SwarmError:
    if isinstance(outcome, LogPosition):
        return outcome.index
    assert isinstance(outcome, SwarmError), outcome
    return outcome


def frames(disk: FakeDisk, directory: Path = WAL) -> list[tuple[Path, int, WalFrame]]:
    """Return the file, offset and frame for each complete frame of an undamaged log."""
    found: list[tuple[Path, int, WalFrame]] = []
    for path in disk.files(directory):
        if path.suffix != ".wal":
            continue
        data = memoryview(disk.read(path))
        header = decode_segment_header(bytes(data[:SECTOR_BYTES]))
        assert not isinstance(header, str), header
        offset = SECTOR_BYTES
        while isinstance(frame := decode_frame(data, offset, salt=header.salt), WalFrame):
            found.append((path, offset, replace(frame, payload=memoryview(bytes(frame.payload)))))
            offset += frame.size_bytes
    return found
