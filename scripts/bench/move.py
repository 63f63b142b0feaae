"""`volume move` of a volume that a container keeps writing to: the downtime, lost writes, memory and heartbeats.

    python -m scripts.bench move [--megabytes 5000] [--changing-megabytes 100] [--small-files 0]

Needs root, and disk space for two copies. The data is incompressible, in files of 100 MB. The changing part is one more
file, which is overwritten again and again. Heartbeats are sent every second.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import sys
import time
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from scripts.bench.idle import memory_mb
from scripts.bench.report import print_table, report
from scripts.cluster import Node, until
from swarmpy.model.spec import Mount
from swarmpy.model.states import Availability, MountType
from tests.support.heartbeats import fast_heartbeats
from tests.support.overlay_swarm import OverlaySwarm, service

DOWNTIME_TARGET_S: Final = 15.0
VOLUME: Final = "data"
_FILE_MEGABYTES: Final = 100
_FILES_PER_DIRECTORY: Final = 1000
_SAMPLE_INTERVAL_S: Final = 0.05
# Each row is acknowledged, outside the volume, after it has been written.
_WRITER: Final = """
trap 'exit 0' TERM; touch /d/rows; n=$(wc -l < /d/rows)
while :; do
    n=$((n + 1))
    dd if=/dev/urandom of=/d/changing bs=1000000 count=1 seek=$((n % {megabytes})) conv=notrunc 2>/dev/null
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


def fill(directory: Path, megabytes: int, changing_megabytes: int, small_files: int) -> None:
    for number in range(megabytes):
        name = "changing" if number < changing_megabytes else f"large{number // _FILE_MEGABYTES}"
        with (directory / name).open("ab") as file:
            file.write(os.urandom(10**6))
    for number in range(small_files):
        (parent := directory / f"small{number // _FILES_PER_DIRECTORY}").mkdir(exist_ok=True)
        (parent / str(number)).write_bytes(os.urandom(100))


async def measure(megabytes: int, changing_megabytes: int, small_files: int) -> None:
    async with OverlaySwarm(3) as swarm, fast_heartbeats(swarm):
        manager, source, target = swarm.nodes
        await swarm.client.on_node(source.name).volumes.create(VOLUME)
        await asyncio.to_thread(fill, data_dir(source), megabytes, changing_megabytes, small_files)
        (acknowledged := swarm.root / "acknowledged").mkdir()
        mounts = (
            Mount(type=MountType.VOLUME, source=VOLUME, target="/d"),
            Mount(type=MountType.BIND, source=str(acknowledged), target="/acknowledged"),
        )
        for node in (manager, target):
            await swarm.set_availability(node.name, Availability.PAUSE)
        command = ("sh", "-c", _WRITER.format(megabytes=changing_megabytes))
        await swarm.create(service("db", command=command, mounts=mounts))
        await until((acknowledged / "rows").exists, what="the task writes")
        await swarm.set_availability(target.name, Availability.ACTIVE)

        daemons = {"manager": manager.pid("manager"), "source": source.pid("worker"), "target": target.pid("worker")}
        sessions, samples = count_sessions(swarm), Samples()
        started_s = time.monotonic()
        async with asyncio.TaskGroup() as group:
            sampling = group.create_task(samples.collect(acknowledged / "rows", daemons))
            started = await swarm.client.transfers.move(VOLUME, to_node=target.name)
            ended = await swarm.client.transfers.wait(
                started.id, lambda one: print(f"{time.monotonic() - started_s:6.1f} s  {one.step}  {one.message}")
            )
            sampling.cancel()
        total_s, timeouts = time.monotonic() - started_s, count_sessions(swarm) - sessions
        if ended.error:
            raise RuntimeError(f"the move failed: {ended.error}")
        rows = (acknowledged / "rows").read_text().split()
        lost = len(rows) - len(set(rows) & set((data_dir(target) / "rows").read_text().split()))
    headers = ["MB", "total s", "downtime s", "lost writes", "peak MB: manager", "source", "target"]
    print_table(headers, [(megabytes, total_s, samples.downtime_s, lost, *samples.peaks_mb.values())])
    extra = {"megabytes": megabytes, "small_files": small_files, "lost_writes": lost, "heartbeat_timeouts": timeouts}
    report("move_downtime", samples.downtime_s, None, "s", target=DOWNTIME_TARGET_S, **extra)


def count_sessions(swarm: OverlaySwarm) -> int:
    return sum(node.log().count("session_opened") for node in swarm.nodes)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=5000)
    parser.add_argument("--changing-megabytes", type=int, default=100)
    parser.add_argument("--small-files", type=int, default=0)
    args = parser.parse_args()
    if not 0 < args.changing_megabytes <= args.megabytes:
        parser.error("--changing-megabytes must be between 1 and --megabytes")
    asyncio.run(measure(args.megabytes, args.changing_megabytes, args.small_files))
    return 0


if __name__ == "__main__":
    sys.exit(main())
