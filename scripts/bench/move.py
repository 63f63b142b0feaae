"""`volume move` of a volume that a container keeps writing to: the downtime, lost writes, memory and heartbeats.

    python -m scripts.bench move [--megabytes 5000] [--changing-megabytes 100] [--changes scattered] [--small-files 0]

Needs root, and disk space for two copies. The data is incompressible, in files of 1 GB. Until the task is stopped, the
changing part is rewritten every ten seconds, in pages of 8 kB. They are scattered over all the data, as in a database,
or are new files. Heartbeats are sent every second.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import os
import random
import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from scripts.bench.idle import memory_mb
from scripts.bench.report import print_table, report
from scripts.cluster import Node, until
from swarmpy.model.spec import Mount
from swarmpy.model.states import Availability, MountType
from swarmpy.model.volume_transfer import TransferStep, VolumeTransfer
from tests.support.heartbeats import fast_heartbeats
from tests.support.overlay_swarm import OverlaySwarm, service

DOWNTIME_TARGET_S: Final = 15.0
VOLUME: Final = "data"
_FILE_MEGABYTES: Final = 1000
_PAGE_BYTES: Final = 8192
_REWRITE_PERIOD_S: Final = 10.0
_BATCHES: Final = 100
_FILES_PER_DIRECTORY: Final = 1000
_SAMPLE_INTERVAL_S: Final = 0.05
# Each row is acknowledged, outside the volume, after it has been written.
_WRITER: Final = """
trap 'exit 0' TERM; touch /d/rows; n=$(wc -l < /d/rows)
while :; do
    n=$((n + 1))
    echo $n >> /d/rows; echo $n >> /acknowledged/rows; sleep 0.05
done
"""


@dataclass
class Samples:
    """The longest time without an acknowledged write, and the peak resident memory of each daemon in MB."""

    downtime_s: float = 0.0
    peaks_mb: dict[str, float] = field(default_factory=dict)

    async def collect(self, acknowledged: Path, daemons: Mapping[str, int]) -> None:
        size, changed_s = 0, time.monotonic()
        while True:
            await asyncio.sleep(_SAMPLE_INTERVAL_S)
            self.downtime_s = max(self.downtime_s, time.monotonic() - changed_s)
            if (latest := (await asyncio.to_thread(acknowledged.stat)).st_size) != size:
                size, changed_s = latest, time.monotonic()
            for name, pid in daemons.items():
                self.peaks_mb[name] = max(self.peaks_mb.get(name, 0.0), memory_mb(pid)[0])


def data_dir(node: Node) -> Path:
    return node.state_dir / "volumes" / VOLUME / "_data"


def fill(directory: Path, megabytes: int, small_files: int) -> None:
    for number in range(megabytes):
        with (directory / f"large{number // _FILE_MEGABYTES}").open("ab") as file:
            file.write(os.urandom(10**6))
    for number in range(small_files):
        (parent := directory / f"small{number // _FILES_PER_DIRECTORY}").mkdir(exist_ok=True)
        (parent / str(number)).write_bytes(os.urandom(100))
    os.sync()


def changing_pages(directory: Path, megabytes: int, changing_megabytes: int, changes: str) -> list[tuple[Path, int]]:
    """Return the file and the offset of each page that changes."""
    count = changing_megabytes * 10**6 // _PAGE_BYTES
    if changes == "files":
        return [(directory / f"new{number}", 0) for number in range(count)]
    pages = random.Random(0).sample(range(megabytes * 10**6 // _PAGE_BYTES), count)
    places = (divmod(page * _PAGE_BYTES, _FILE_MEGABYTES * 10**6) for page in pages)
    return [(directory / f"large{file}", offset - offset % _PAGE_BYTES) for file, offset in places]


def write_pages(pages: Sequence[tuple[Path, int]]) -> None:
    for path, offset in pages:
        descriptor = os.open(path, os.O_WRONLY | os.O_CREAT)
        os.pwrite(descriptor, os.urandom(_PAGE_BYTES), offset)
        os.close(descriptor)


async def keep_changing(pages: Sequence[tuple[Path, int]]) -> None:
    for batch in itertools.cycle(range(_BATCHES)):
        writing = asyncio.to_thread(write_pages, pages[batch::_BATCHES])
        await asyncio.gather(writing, asyncio.sleep(_REWRITE_PERIOD_S / _BATCHES))


async def measure(megabytes: int, changing_megabytes: int, changes: str, small_files: int) -> None:
    async with OverlaySwarm(3) as swarm, fast_heartbeats(swarm):
        manager, source, target = swarm.nodes
        await swarm.client.on_node(source.name).volumes.create(VOLUME)
        await asyncio.to_thread(fill, data_dir(source), megabytes, small_files)
        pages = changing_pages(data_dir(source), megabytes, changing_megabytes, changes)
        (acknowledged := swarm.root / "acknowledged").mkdir()
        mounts = (
            Mount(type=MountType.VOLUME, source=VOLUME, target="/d"),
            Mount(type=MountType.BIND, source=str(acknowledged), target="/acknowledged"),
        )
        for node in (manager, target):
            await swarm.set_availability(node.name, Availability.PAUSE)
        await swarm.create(service("db", command=("sh", "-c", _WRITER), mounts=mounts))
        await until((acknowledged / "rows").exists, what="the task writes")
        await swarm.set_availability(target.name, Availability.ACTIVE)

        daemons = {"manager": manager.pid("manager"), "source": source.pid("worker"), "target": target.pid("worker")}
        sessions, samples = count_sessions(swarm), Samples()
        started_s = time.monotonic()
        async with asyncio.TaskGroup() as group:
            sampling = group.create_task(samples.collect(acknowledged / "rows", daemons))
            changing = group.create_task(keep_changing(pages))

            def on_change(transfer: VolumeTransfer) -> None:
                print(f"{time.monotonic() - started_s:6.1f} s  {transfer.step}  {transfer.message}", flush=True)
                if transfer.step is not TransferStep.COPYING:
                    changing.cancel()

            started = await swarm.client.transfers.move(VOLUME, to_node=target.name)
            ended = await swarm.client.transfers.wait(started.id, on_change)
            sampling.cancel()
        total_s, timeouts = time.monotonic() - started_s, count_sessions(swarm) - sessions
        if ended.error:
            raise RuntimeError(f"the move failed: {ended.error}")
        rows = (acknowledged / "rows").read_text().split()
        lost = len(rows) - len(set(rows) & set((data_dir(target) / "rows").read_text().split()))
    headers = ["MB", "total s", "downtime s", "lost writes", "peak MB: manager", "source", "target"]
    print_table(headers, [(megabytes, total_s, samples.downtime_s, lost, *samples.peaks_mb.values())])
    extra = {"megabytes": megabytes, "small_files": small_files, "lost_writes": lost, "heartbeat_timeouts": timeouts}
    report("move_downtime", samples.downtime_s, None, "s", target=DOWNTIME_TARGET_S, changes=changes, **extra)


def count_sessions(swarm: OverlaySwarm) -> int:
    return sum(node.log().count("session_opened") for node in swarm.nodes)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=5000)
    parser.add_argument("--changing-megabytes", type=int, default=100)
    parser.add_argument("--changes", choices=("scattered", "files"), default="scattered")
    parser.add_argument("--small-files", type=int, default=0)
    args = parser.parse_args()
    if not 0 < args.changing_megabytes <= args.megabytes:
        parser.error("--changing-megabytes must be between 1 and --megabytes")
    asyncio.run(measure(args.megabytes, args.changing_megabytes, args.changes, args.small_files))
    return 0


if __name__ == "__main__":
    sys.exit(main())
