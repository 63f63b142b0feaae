"""Maximum write latency while a large store is being snapshotted.

    python -m scripts.bench snapshot_pause [--tasks 1000000] [--rounds 5]

Uses one Raft member with an encrypted log on disk. A writer updates tasks sequentially, and each update is synced
before it returns. Each round reports the maximum latency while a snapshot is copied, encoded, written and installed,
and the maximum over an equally long period without a snapshot.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

from scripts.bench.report import Row, format_cell, median, print_table, report
from scripts.bench.store import BATCH, MEMBER, make_tasks, open_store
from scripts.bench.trio import make_sealer
from swarmpy.manager import gc_tuning
from swarmpy.manager.raft.driver import RaftThread, bootstrap
from swarmpy.manager.store.snapshot import Snapshot
from swarmpy.manager.store.state import StoreState
from swarmpy.manager.store.store import Store
from swarmpy.manager.store.tables import TASKS
from swarmpy.manager.store.transaction import Transaction

TARGET_MS: Final = 50.0
SETTLE_S: Final = 1.0


@dataclass(frozen=True)
class RoundResult:
    """The durations of the snapshot and of its copy step, and the maximum write latency with and without it."""

    took_s: float
    copy_ms: float
    longest_ms: float
    quiet_ms: float


class TaskUpdater:
    """Updates tasks sequentially. `longest_ms` is the maximum latency since `reset`."""

    def __init__(self, store: Store, ids: list[str]) -> None:
        self._store, self._ids = store, ids
        self.longest_ms = 0.0

    def reset(self) -> None:
        self.longest_ms = 0.0

    async def run(self) -> None:
        while True:
            for row_id in self._ids:

                def change(tx: Transaction, row_id: str = row_id) -> None:
                    task = tx.get(TASKS, row_id)
                    assert task is not None, "it was stored"
                    tx.update(TASKS, msgspec.structs.replace(task, status_at=time.time()))

                started_s = time.perf_counter()
                await self._store.update(change)
                self.longest_ms = max(self.longest_ms, (time.perf_counter() - started_s) * 1000)


async def run_round(store: Store, raft: RaftThread, changes: TaskUpdater) -> RoundResult:
    await asyncio.sleep(SETTLE_S)
    changes.reset()
    started_s = time.perf_counter()
    snapshot = store.snapshot()
    copied_s = time.perf_counter()
    await raft.snapshot(snapshot.index, snapshot)
    took_s = time.perf_counter() - started_s
    await asyncio.sleep(0.1)  # include the update in flight
    longest_ms = changes.longest_ms
    changes.reset()
    await asyncio.sleep(took_s)
    return RoundResult(took_s, (copied_s - started_s) * 1000, longest_ms, changes.longest_ms)


async def run_rounds(directory: Path, count: int, rounds: int) -> list[RoundResult]:
    sealer = make_sealer(directory)
    bootstrap(directory, MEMBER, salt=1, sealer=sealer)
    state = StoreState()
    for task in make_tasks(count):
        state.rows(TASKS).put(task)
    state.revision, state.index = count // BATCH, 1
    async with open_store(directory, sealer) as (store, raft):
        await store.restore(Snapshot(state))
        del state
        ids = list(store.view().all(TASKS))[:: max(1, count // 1000)]
        gc_tuning.freeze_objects()
        changes = TaskUpdater(store, [task.id for task in ids])
        async with asyncio.TaskGroup() as group:
            writing = group.create_task(changes.run())
            found = [await run_round(store, raft, changes) for _ in range(rounds)]
            writing.cancel()
        return found


def measure(count: int, rounds: int) -> None:
    with tempfile.TemporaryDirectory(prefix="bench-snapshot-") as name:
        found = asyncio.run(run_rounds(Path(name) / "raft", count, rounds))
    longest = [result.longest_ms for result in found]
    rows: list[Row] = [
        ("max write latency during snapshot, ms", max(longest), " ".join(map(format_cell, longest)), TARGET_MS),
        (
            "max write latency without snapshot, ms",
            max(r.quiet_ms for r in found),
            " ".join(format_cell(r.quiet_ms) for r in found),
            None,
        ),
        ("copy, ms", median([r.copy_ms for r in found]), " ".join(format_cell(r.copy_ms) for r in found), None),
        ("whole snapshot, s", median([r.took_s for r in found]), " ".join(format_cell(r.took_s) for r in found), None),
    ]
    print_table([f"{count} tasks", "figure", "rounds", "target"], rows)
    report("snapshot_pause", max(longest), None, "ms", tasks=count, median=round(median(longest), 2))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--tasks", type=int, default=1_000_000)
    parser.add_argument("--rounds", type=int, default=5)
    args = parser.parse_args()
    measure(args.tasks, args.rounds)
    return 0


if __name__ == "__main__":
    sys.exit(main())
