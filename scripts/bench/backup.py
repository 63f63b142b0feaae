"""Backup and restore of a volume, against restic run by hand on the same data: speed, and our processes' memory.

    python -m scripts.bench backup [--megabytes 5000] [--small-files 0] [--no-comparison]

Needs root, restic 0.18, and disk space for five copies. The data is incompressible, and the target is a directory. Both
sides start without a repository, and our restore includes stopping and starting the task.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import math
import os
import subprocess
import sys
import time
from collections.abc import Awaitable
from functools import partial
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from scripts.bench.idle import memory_mb
from scripts.bench.move import VOLUME, count_sessions, data_dir, fill
from scripts.bench.report import print_table, report
from scripts.cluster import Node
from swarmpy.client import BackupMode, BackupPolicy, Client
from swarmpy.linux import proc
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


async def back_up(client: Client) -> None:
    for status in await client.backups.wait(await client.backups.start("db")):
        if status.backup.error:
            raise RuntimeError(f"the backup failed: {status.backup.error}")


async def restore(client: Client) -> None:
    if error := (await client.transfers.wait((await client.backups.restore([VOLUME])).id)).error:
        raise RuntimeError(f"the restore failed: {error}")


async def wait_for_trials(client: Client) -> None:
    """Wait for the work that follows a first backup, so that it does not run during a measurement."""
    while True:
        statuses = [one for one in await client.backups.list() if one.latest or not one.volume]
        if all(one.trial.ended_at and not one.backup.running_since for one in statuses):
            return
        await asyncio.sleep(_SAMPLE_INTERVAL_S)


async def sample_memory(node: Node, peaks_mb: dict[str, float]) -> None:
    daemons = {name: node.pid(name) for name in ("manager", "worker")}
    while True:
        children = proc.read(daemons["worker"], f"task/{daemons['worker']}/children").split()
        for name, pid in (*daemons.items(), *(("restic", int(one)) for one in children)):
            with contextlib.suppress(OSError):  # restic has ended
                peaks_mb[name] = max(peaks_mb[name], memory_mb(pid)[0])
        await asyncio.sleep(_SAMPLE_INTERVAL_S)


async def measure(megabytes: int, small_files: int, *, compare: bool) -> None:
    async with OverlaySwarm(1) as swarm, fast_heartbeats(swarm):
        node, client, target, manual = swarm.manager, swarm.client, swarm.root / "target", swarm.root / "manual"
        target.mkdir()
        manual.mkdir()
        await client.backups.add_target("main", str(target))
        spec = service("db", mounts=(Mount(type=MountType.VOLUME, source=VOLUME, target="/d"),))
        await swarm.create(replace(spec, backup=BackupPolicy(schedule="@yearly", mode=BackupMode.LIVE)))
        await swarm.running("db", 1)
        await asyncio.to_thread(fill, data_dir(node), megabytes, small_files)
        work = {
            "backup": (partial(back_up, client), f"restic -q init; restic -q backup {data_dir(node)}"),
            "restore": (partial(restore, client), "restic -q restore --sparse --target out latest; sync -f out"),
        }
        sessions, peaks_mb = count_sessions(swarm), dict.fromkeys(("manager", "worker", "restic"), 0.0)
        ours_s, theirs_s = {}, {}
        async with asyncio.TaskGroup() as group:
            sampling = group.create_task(sample_memory(node, peaks_mb))
            for name, (ours, script) in work.items():
                await wait_for_trials(client)
                theirs_s[name] = await timed(by_hand(manual, script)) if compare else math.nan
                ours_s[name] = await timed(ours())
                print(f"{name}: {ours_s[name]:.1f} s", flush=True)
            sampling.cancel()
        timeouts = count_sessions(swarm) - sessions
        headers = ["work", "swarmpy s", "by hand s", "missed heartbeats", "peak MB: manager", "worker", "restic"]
        print_table(headers, [(name, ours_s[name], theirs_s[name], timeouts, *peaks_mb.values()) for name in ours_s])
    extra = {"megabytes": megabytes, "small_files": small_files, "heartbeat_timeouts": timeouts}
    for name, seconds in ours_s.items() if compare else ():
        report(f"{name}_speed", theirs_s[name] / seconds, None, "of restic by hand", target=SPEED_TARGET, **extra)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--megabytes", type=int, default=5000)
    parser.add_argument("--small-files", type=int, default=0)
    parser.add_argument("--no-comparison", action="store_true", help="do not run restic by hand")
    options = parser.parse_args()
    asyncio.run(measure(options.megabytes, options.small_files, compare=not options.no_comparison))
    return 0


if __name__ == "__main__":
    sys.exit(main())
