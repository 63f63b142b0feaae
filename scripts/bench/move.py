"""`volume move` of a volume that a container keeps writing to: the downtime, lost writes, memory and heartbeats.

    python -m scripts.bench move [--megabytes 5000] [--changing-megabytes 100] [--changes scattered] [--small-files 0]
    python -m scripts.bench move --first-pass --megabytes 2000 [--rounds 3] [--round-trip-ms 0]

Needs root, and disk space for two copies. The data is incompressible, in files of 1 GB. Until the task is stopped, the
changing part is rewritten every ten seconds, in pages of 8 kB. They are scattered over all the data, as in a database,
or are new files. Heartbeats are sent every second.

`--first-pass` needs sshd, and compares the rate of the first copy with that of `rsync -a` over ssh, straight between
the same two hosts. Neither is the leader. Both times include flushing the copy to the disk. Ours runs from the request
until the check of the copy begins. The rounds of the two alternate, and the result compares their medians.
`--round-trip-ms` applies between any two hosts.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import itertools
import os
import random
import shutil
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from scripts.bench.idle import memory_mb
from scripts.bench.leader_probe import LeaderProbe
from scripts.bench.processes import require
from scripts.bench.report import median, print_table, report
from scripts.cluster import Node, until
from scripts.cluster.slow_switch import delayed
from swarmpy.linux import proc
from swarmpy.model.spec.service_spec import Mount
from swarmpy.model.states import Availability, MountType
from swarmpy.model.storage.volume_transfer import TransferStep, VolumeTransfer
from tests.support.heartbeats import fast_heartbeats
from tests.support.overlay_swarm import OverlaySwarm, service
from tests.support.sshd import Laptop, SshServer

DOWNTIME_TARGET_S: Final = 15.0
RATE_TARGET: Final = 0.9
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
    """The longest time without an acknowledged write, and the peak resident memory of each process in MB."""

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
                for key, size_mb in ((name, memory_mb(pid)[0]), ("rsync", largest_rsync_mb(pid))):
                    self.peaks_mb[key] = max(self.peaks_mb.get(key, 0.0), size_mb)


def largest_rsync_mb(pid: int) -> float:
    """Return the resident memory of the largest rsync below a process."""
    sizes_mb = [0.0]
    with contextlib.suppress(OSError):  # a process has ended
        for child in map(int, proc.read(pid, f"task/{pid}/children").split()):
            if Path(f"/proc/{child}/comm").read_text() == "rsync\n":
                sizes_mb += (memory_mb(child)[0], largest_rsync_mb(child))
    return max(sizes_mb)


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
    headers = ["MB", "total s", "downtime s", "lost writes", *(f"peak MB: {name}" for name in samples.peaks_mb)]
    print_table(headers, [(megabytes, total_s, samples.downtime_s, lost, *samples.peaks_mb.values())])
    extra = {"megabytes": megabytes, "small_files": small_files, "lost_writes": lost, "heartbeat_timeouts": timeouts}
    report("move_downtime", samples.downtime_s, None, "s", target=DOWNTIME_TARGET_S, changes=changes, **extra)


async def time_first_pass(swarm: OverlaySwarm, probe: LeaderProbe) -> float:
    """Start a move, and cancel it when the receiver is called for the second time, which is for the check."""
    _, source, target = swarm.nodes
    logged, steps = len(target.log()), swarm.manager.log().count("volume_transfer_step")
    async with probe.watching(swarm):
        started_s = time.monotonic()
        started = await swarm.client.transfers.move(VOLUME, from_node=source.name, to_node=target.name)
        while target.log()[logged:].count("VolumeData/Receive") <= 1:
            if swarm.manager.log().count("volume_transfer_step") > steps + 1:
                raise RuntimeError(f"the move failed: {(await swarm.client.transfers.wait(started.id)).error}")
            await asyncio.sleep(_SAMPLE_INTERVAL_S)
        took_s = time.monotonic() - started_s
    await swarm.client.transfers.cancel(VOLUME)
    await swarm.client.transfers.wait(started.id)
    return took_s


def time_rsync(source: Node, target: Node, laptop: Laptop, server: SshServer) -> float:
    copy = server.directory / "copy"
    options = ("--archive", f"--rsh=ssh -p {server.port}", f"--rsync-path={shutil.which('rsync')}")
    command = (*source.location.nsenter, "rsync", *options, f"{data_dir(source)}/", f"root@{target.address}:{copy}")
    started_s = time.monotonic()
    subprocess.run(command, env=laptop.environ, check=True)
    os.sync()
    took_s = time.monotonic() - started_s
    shutil.rmtree(copy)
    return took_s


async def measure_first_pass(megabytes: int, rounds: int, round_trip_ms: float) -> None:
    require({"sshd": "openssh-server"})
    probe, ours, theirs = LeaderProbe(), list[float](), list[float]()
    async with OverlaySwarm(3) as swarm, fast_heartbeats(swarm), contextlib.AsyncExitStack() as undo:
        _, source, target = swarm.nodes
        await swarm.client.on_node(source.name).volumes.create(VOLUME)
        await asyncio.to_thread(fill, data_dir(source), megabytes, 0)
        laptop = Laptop(swarm.root / "ssh")
        server = SshServer(swarm.root / "sshd", laptop, {}, target.location)
        undo.callback(server.stop)
        server.start()
        if round_trip_ms:
            undo.enter_context(delayed(swarm.hosts, (1, 2, 3), round_trip_ms / 1000))
        for _ in range(rounds):
            await asyncio.to_thread(os.sync)
            ours.append(megabytes / await time_first_pass(swarm, probe))
            await asyncio.to_thread(os.sync)
            theirs.append(megabytes / await asyncio.to_thread(time_rsync, source, target, laptop, server))
        relayed = target.log().count("volume_relayed_by_leader")
    print_table(["swarmpy MB/s", "rsync over ssh MB/s"], list(zip(ours, theirs, strict=True)))
    extra = {"megabytes": megabytes, "round_trip_ms": round_trip_ms, "relayed_rounds": relayed, **probe.results()}
    report("move_first_pass", median(ours), round(median(theirs), 1), "MB/s", target=RATE_TARGET, **extra)


def count_sessions(swarm: OverlaySwarm) -> int:
    return sum(node.log().count("session_opened") for node in swarm.nodes)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=5000)
    parser.add_argument("--changing-megabytes", type=int, default=100)
    parser.add_argument("--changes", choices=("scattered", "files"), default="scattered")
    parser.add_argument("--small-files", type=int, default=0)
    parser.add_argument("--first-pass", action="store_true", help="measure the rate of the first copy instead")
    parser.add_argument("--rounds", type=int, default=3, help="for --first-pass")
    parser.add_argument("--round-trip-ms", type=float, default=0.0, help="for --first-pass")
    args = parser.parse_args()
    if args.first_pass:
        asyncio.run(measure_first_pass(args.megabytes, args.rounds, args.round_trip_ms))
        return 0
    if not 0 < args.changing_megabytes <= args.megabytes:
        parser.error("--changing-megabytes must be between 1 and --megabytes")
    asyncio.run(measure(args.megabytes, args.changing_megabytes, args.changes, args.small_files))
    return 0


if __name__ == "__main__":
    sys.exit(main())
