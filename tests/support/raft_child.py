"""A Raft member that proposes entries until it is killed: `python -m tests.support.raft_child DIR ROUND`.

Once it is leader, it prints `state SERIAL...` with the applied entries in order. It then prints `ack SERIAL` for each
successful proposal, and `refused CODE` for each rejected one. Logs go to standard error, so that they cannot interleave
with these lines.
"""

from __future__ import annotations

import asyncio
import itertools
import os
import random
import sys
from collections.abc import AsyncIterator, Iterator, Sequence
from pathlib import Path

from swarmpy.errors import SwarmError
from swarmpy.manager.raft.api import StateMachine
from swarmpy.manager.raft.driver import RaftThread, RaftThreadConfig, bootstrap
from swarmpy.manager.raft.log import storage
from swarmpy.manager.raft.log.disk import OsDisk
from swarmpy.manager.raft.node import RaftNodeConfig
from swarmpy.manager.raft.types import Entry, EntryKind, LeadershipStatus, LogMetadata, SnapshotMark
from swarmpy.util import log as logging

METADATA = LogMetadata("killed", 3)
CONFIG = RaftThreadConfig(tick_s=0.005, node=RaftNodeConfig(segment_bytes=256 * 1024, keep_entries=20))
SNAPSHOT_EVERY = 150


def print_line(line: str) -> None:
    os.write(1, f"{line}\n".encode())


def payload(serial: int) -> bytes:
    """Return a proposal's data, derived from its serial so that corruption can be detected."""
    size = random.Random(serial).choice((1, 50, 400, 5000))
    return f"{serial}:".encode() + random.Random(serial).randbytes(size)


def parse_serial(data: bytes) -> int:
    serial = int(data.partition(b":")[0])
    assert data == payload(serial), f"proposal {serial} was changed"
    return serial


class SerialStateMachine:
    def __init__(self) -> None:
        self.serials: list[int] = []
        self.index = 0
        self.is_leader = asyncio.Event()

    def apply(self, entries: Sequence[Entry]) -> None:
        self.serials += [parse_serial(e.data) for e in entries if e.kind is EntryKind.NORMAL]
        self.index = entries[-1].index

    async def restore(self, mark: SnapshotMark, chunks: AsyncIterator[bytes]) -> None:
        async for chunk in chunks:
            self.serials += [int(word) for word in chunk.split()]
        self.index = mark.index

    def leadership(self, leadership: LeadershipStatus) -> None:
        self.is_leader.set()


async def propose_forever(log: RaftThread, serials: Iterator[int]) -> None:
    for serial in serials:
        try:
            await log.propose(payload(serial))
        except SwarmError as error:
            print_line(f"refused {error.code}")
            await asyncio.sleep(0.01)
        else:
            print_line(f"ack {serial}")


async def snapshot_forever(log: RaftThread, machine: SerialStateMachine) -> None:
    while True:
        if machine.index - log.status().snapshot.index >= SNAPSHOT_EVERY:
            serials = list(machine.serials)
            pieces = [" ".join(map(str, serials[i : i + 100])).encode() for i in range(0, len(serials), 100)]
            try:
                await log.snapshot(machine.index, pieces)
            except SwarmError as error:
                print_line(f"refused {error.code}")
        await asyncio.sleep(0.005)


async def main(directory: Path, round_number: int) -> None:
    disk = OsDisk()
    if not storage.exists(disk, directory):
        bootstrap(directory, METADATA, salt=random.Random(round_number).getrandbits(64), config=CONFIG.node)
    machine = SerialStateMachine()
    callbacks = StateMachine(machine.apply, machine.restore, machine.leadership)
    log = RaftThread(directory, METADATA, callbacks, config=CONFIG)
    await log.start()
    await machine.is_leader.wait()
    print_line("state " + " ".join(map(str, machine.serials)))
    serials = itertools.count(round_number * 1_000_000)
    async with asyncio.TaskGroup() as group:
        for _ in range(8):
            group.create_task(propose_forever(log, serials))
        group.create_task(snapshot_forever(log, machine))


if __name__ == "__main__":
    logging.configure("raft_child")
    asyncio.run(main(Path(sys.argv[1]), int(sys.argv[2])))
