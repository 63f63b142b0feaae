"""Backup and restore of a volume, against restic run by hand on the same data: speed, and our processes' memory.

    python -m scripts.bench backup [--megabytes 5000] [--small-files 0]

Needs root, restic 0.18, and disk space for five copies. The data is incompressible, and the target is a directory. Both
sides start without a repository, and our restore includes stopping and starting the task.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import subprocess
import sys
import time
from collections.abc import Awaitable, Mapping
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from scripts.bench.idle import memory_mb
from scripts.bench.move import VOLUME, count_sessions, data_dir, fill
from scripts.bench.report import print_table, report
from swarmpy.client import BackupMode, BackupPolicy, BackupWork, Client
from swarmpy.model.spec import Mount
from swarmpy.model.states import MountType
from tests.support.heartbeats import fast_heartbeats
from tests.support.overlay_swarm import OverlaySwarm, service

SPEED_TARGET: Final = 0.9
_SAMPLE_INTERVAL_S: Final = 0.5


async def timed(work: Awaitable[None]) -> float:
    await asyncio.to_thread(os.sync)
    started_s = time.monotonic()
    await work
    return time.monotonic() - started_s


async def by_hand(directory: Path, script: str) -> None:
    environment = {"PATH": os.environ["PATH"], "HOME": str(directory), "RESTIC_PASSWORD": "bench"}
    environment["RESTIC_REPOSITORY"] = str(directory / "repository")
    await asyncio.to_thread(subprocess.run, ["sh", "-ec", script], cwd=directory, env=environment, check=True)


async def run_work(client: Client, ref: str, work: BackupWork) -> None:
    for status in await client.backups.wait(await client.backups.start(ref, work), work):
        if error := status.work(work).error:
            raise RuntimeError(f"the {work.label} failed: {error}")


async def restore(client: Client) -> None:
    if error := (await client.transfers.wait((await client.backups.restore([VOLUME])).id)).error:
        raise RuntimeError(f"the restore failed: {error}")


async def sample_memory(daemons: Mapping[str, int], peaks_mb: dict[str, float]) -> None:
    while True:
        for name, pid in daemons.items():
            peaks_mb[name] = max(peaks_mb.get(name, 0.0), memory_mb(pid)[0])
        await asyncio.sleep(_SAMPLE_INTERVAL_S)


async def measure(megabytes: int, small_files: int) -> None:
    async with OverlaySwarm(1) as swarm, fast_heartbeats(swarm):
        node, client, target, manual = swarm.manager, swarm.client, swarm.root / "target", swarm.root / "manual"
        target.mkdir()
        manual.mkdir()
        await client.backups.add_target("main", str(target))
        spec = service("db", mounts=(Mount(type=MountType.VOLUME, source=VOLUME, target="/d"),))
        await swarm.create(replace(spec, backup=BackupPolicy(schedule="@yearly", mode=BackupMode.LIVE)))
        await swarm.running("db", 1)
        await asyncio.to_thread(fill, data_dir(node), megabytes, 0, small_files)
        await run_work(client, "", BackupWork.BACKUP)
        await run_work(client, "", BackupWork.TRIAL)  # so that neither is due during the measurement
        theirs_s = {
            "backup": await timed(by_hand(manual, f"restic -q init; restic -q backup {data_dir(node)}")),
            "restore": await timed(by_hand(manual, "restic -q restore --sparse --target out latest; sync -f out")),
        }
        sessions, peaks_mb = count_sessions(swarm), dict[str, float]()
        async with asyncio.TaskGroup() as group:
            daemons = {name: node.pid(name) for name in ("manager", "worker")}
            sampling = group.create_task(sample_memory(daemons, peaks_mb))
            ours_s = {"backup": await timed(run_work(client, "db", BackupWork.BACKUP))}
            await run_work(client, "db", BackupWork.TRIAL)
            ours_s["restore"] = await timed(restore(client))
            sampling.cancel()
        timeouts = count_sessions(swarm) - sessions
    headers = ["work", "swarmpy s", "by hand s", "peak MB: manager", "worker"]
    print_table(headers, [(name, ours_s[name], theirs_s[name], *peaks_mb.values()) for name in ours_s])
    extra = {"megabytes": megabytes, "small_files": small_files, "heartbeat_timeouts": timeouts}
    for name, seconds in ours_s.items():
        report(f"{name}_speed", theirs_s[name] / seconds, None, "of restic by hand", target=SPEED_TARGET, **extra)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=5000)
    parser.add_argument("--small-files", type=int, default=0)
    options = parser.parse_args()
    asyncio.run(measure(options.megabytes, options.small_files))
    return 0


if __name__ == "__main__":
    sys.exit(main())
